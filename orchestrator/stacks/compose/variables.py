"""Converts the key `environment`."""

from collections.abc import Mapping

from swarm.specs.containers.secret_variables import SCHEME, secret_named

from orchestrator.stacks.compose.loading import Project


def variable_words(environment: Mapping[str, str | None], project: Project) -> list[str]:
    """The variables as NAME=VALUE. They name a secret by its key in the files, or else by its name in the swarm."""
    secrets, words = project.model.get("secrets") or {}, []
    for name, written in environment.items():
        value = project.variables.get(name) if written is None else written
        if value is not None:
            declared = secrets.get(secret_named(value))
            words.append(f"{name}={SCHEME + declared['name'] if declared else value}")
    return words
