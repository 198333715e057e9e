"""Reads and writes Compose files on the user's machine."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Annotated, Any

import typer
import yaml
from swarm.basics.errors import InvalidArgument, SwarmError

from orchestrator.cli import completion
from orchestrator.cli.commands.stack.age_keys import DataKeys
from orchestrator.cli.commands.stack.mounted import read_deployed, user_files
from orchestrator.cli.flags.text_files import list_directory, read_text_if_there
from orchestrator.cli.invocation import session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.client import contexts
from orchestrator.client.stacks.installed import read_installed
from orchestrator.client.target import Target
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.gaps import gap_entries
from orchestrator.stacks.compose.installed import Installed
from orchestrator.stacks.compose.keys import GAPS
from orchestrator.stacks.compose.loading import Project, Workspace, load
from orchestrator.stacks.compose.nodes import Gap, Problems
from orchestrator.stacks.compose.printing import escaped, printed
from orchestrator.stacks.execution import refuse
from orchestrator.stacks.model import Stack
from orchestrator.stacks.offline import offline_refusals, offline_warnings

_ANY_NAME = "stack"
_PROFILES = "if their services have profiles, choose one with --profile"
_EMPTY = f"the files name nothing to deploy; {_PROFILES}"

StackName = Annotated[
    str, typer.Argument(metavar="STACK", help="Name of the stack", autocompletion=completion.names_of("stack"))
]
ProjectName = Annotated[
    str, typer.Argument(metavar="[STACK]", help="Name of the stack (default: `name:` in the files)", show_default=False)
]


@dataclass
class FileFlags:
    """Which files describe a stack."""

    compose_file: Annotated[
        list[str] | None,
        typer.Option(
            "--compose-file",
            "-c",
            metavar="FILE",
            help="Compose file, Kubernetes file or directory, - for standard input; later files override",
        ),
    ] = None
    profile: Annotated[
        list[str] | None,
        typer.Option("--profile", metavar="NAME", help="Include the services of this profile; * for all"),
    ] = None


def as_compose_file(document: Any) -> str:
    """The model as the text of a Compose file."""
    dumper = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
    return yaml.dump(escaped(document), Dumper=dumper, sort_keys=False, allow_unicode=True, width=120)


def read_stack(
    context: typer.Context,
    options: FileFlags,
    name: str,
    *,
    builds: bool = True,
    compares: bool = False,
    on_name: Callable[[str], None] = lambda _: None,
) -> Stack:
    """Prints the warnings. Raises InvalidArgument with all errors in the files.

    If the caller only `compares`, files stay encrypted for a user who may not decrypt them, and the stack may be empty."""
    with reported_problems() as problems:
        workspace = _workspace(partial(read_installed, lambda: session(context).control()))
        project = _load(options, name, workspace, problems)
        if not project.has_own_name:
            problems.check()
            raise InvalidArgument(
                "the stack needs a name; give it as an argument, or write `name:` in the Compose file"
            )
        on_name(project.name)
        _check_context(project, context.find_root().obj, problems)
        deployed = cache(lambda: read_deployed(session(context).control(), project.name))
        keys = DataKeys(lambda: session(context).control(), project.name, is_optional=compares)
        stack = converted(project, os.environ, user_files(), problems, builds=builds, deployed=deployed, data_key=keys)
        if _is_empty(stack) and not compares:
            raise InvalidArgument(_EMPTY)
        problems.warnings += _without_services(stack)
    return stack


def read_without_swarm(options: FileFlags, name: str) -> dict[str, Any]:
    """The files as one document. Prints the warnings.

    Raises what `deploy` would raise in every swarm and on every machine. `deploy` never names a stack after its
    directory, so that name must cause no error."""
    workspace = _workspace(lambda stack: Installed())
    # Whether the directory's name fits depends on the files: it becomes a part of the names of objects and images.
    with suppress(SwarmError):
        document = _checked(options, name, workspace, problems := Problems(needs_inputs=False))
        show_warnings(problems.shown_warnings())
        return document
    with reported_problems(needs_inputs=False) as problems:
        return _checked(options, name, replace(workspace, default_name=_ANY_NAME), problems)


def _checked(options: FileFlags, name: str, workspace: Workspace, problems: Problems) -> dict[str, Any]:
    project = _load(options, name, workspace, problems)
    of_manifests = list(problems.gaps)  # `converted` finds the others, and will find them in the output too
    stack = converted(project, os.environ, user_files(), problems)
    refuse(offline_refusals(stack))
    problems.warnings += [*_without_services(stack), *(() if _is_empty(stack) else offline_warnings(stack))]
    document = printed(project, workspace, partial(_load, options, name), problems)
    by_name = {spec.name: spec for spec in stack.services}
    specs = {key: by_name[project.service_name(key)] for key in document["services"]}
    for entry in gap_entries(of_manifests, specs):
        document.setdefault(GAPS, []).append(entry)
    return document


def _workspace(installed: Callable[[str], Installed]) -> Workspace:
    """The user's directory, variables and files, as the Compose reader sees them.

    It reads each file only once, because a pipe would be empty the second time."""
    return Workspace(Path.cwd(), os.environ, cache(read_text_if_there), list_directory, installed)


def _load(options: FileFlags, name: str, workspace: Workspace, problems: Problems) -> Project:
    return load(options.compose_file or (), workspace, problems, name=name, profiles=options.profile or ())


def _without_services(stack: Stack) -> list[str]:
    """A warning if no service is active."""
    return [] if stack.services else [_EMPTY if _is_empty(stack) else f"the files have no active service; {_PROFILES}"]


def _is_empty(stack: Stack) -> bool:
    return not (stack.services or stack.networks or stack.secrets or stack.configs)


def stack_of_text(text: str) -> Stack:
    """The stack of a Compose file that needs no other file and no variable. Raises InvalidArgument."""
    with reported_problems() as problems:
        project = load(["compose.yaml"], Workspace(Path(), {}, {"compose.yaml": text}.get), problems)
        return converted(project, {}, user_files(), problems)


def _check_context(project: Project, target: Target, problems: Problems) -> None:
    """Reports an error if `x-context` does not name the context to which this command deploys."""
    node, value = project.model.value.get("x-context"), project.model.get("x-context")
    if node is None or target.unattended:  # the swarm does not know what its users call it
        return
    names = value if isinstance(value, list) else [value or ""]
    if not any(names):
        problems.error(node, "is empty; write the name of a context")
    elif not all(isinstance(name, str) and contexts.is_name(name) for name in names):
        if not node.has_anchor:
            problems.gaps.append(Gap(node, "this would have no effect; write the name of a context, or a list", None))
    elif target.context_name not in names:
        used = target.host or (f"the lab {target.lab}" if target.lab else f"the context {target.context_name}")
        problems.error(
            node,
            f"the stack belongs in the context {' or '.join(names)}, but this command talks to {used}; "
            f"run it with `swarmctl --context {names[0]}`",
        )


@contextmanager
def reported_problems(*, needs_inputs: bool = True) -> Iterator[Problems]:
    """Prints the collected warnings at the end, also if there are errors."""
    problems = Problems(needs_inputs=needs_inputs)
    try:
        yield problems
    finally:
        show_warnings(problems.shown_warnings())
