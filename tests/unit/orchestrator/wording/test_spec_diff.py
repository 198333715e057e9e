"""Diffs say what has changed, and print no value that may be a password."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.wording.spec_diff import HIDDEN, difference_lines, differences


def container(**settings: Any) -> ServiceSpec:
    return ServiceSpec(task={"container": settings})


def share(options: str) -> ServiceSpec:
    return container(mounts=[{"source": "files", "target": "/files", "volume": {"spec": {"options": {"o": options}}}}])


def lines(old: ServiceSpec, new: ServiceSpec) -> list[str]:
    return list(difference_lines(differences(old, new, {})))


@pytest.mark.parametrize(
    ("spec_with", "line"),
    [
        (lambda word: container(args=["mysqldump", f"-p{word}"]), f"Args changes: {HIDDEN}"),
        (lambda word: container(command=["redis-cli", "-a", word]), f"Entrypoint changes: {HIDDEN}"),
        (lambda word: container(health={"test": ["CMD", "ping", word]}), f"Health check changes: {HIDDEN}"),
        (
            lambda word: container(readiness={"url": f"http://localhost/?t={word}"}),
            f"Readiness: Readiness check changes: {HIDDEN}",
        ),
        (lambda word: container(pre_stop={"command": ["flush", word]}), f"Pre-stop changes: {HIDDEN}"),
        (lambda word: container(pre_stop={"url": f"http://localhost/{word}"}), f"Pre-stop URL changes: {HIDDEN}"),
        (lambda word: ServiceSpec(task={"pre_start": [{"args": [word]}]}), f"Pre-start step changes: {HIDDEN}"),
        (lambda word: container(env=[f"PW={word}"]), "Env changes: PW"),
        (lambda word: container(labels={"users": f"ann:{word}", "team": "a"}), "Labels changes: users"),
        (lambda word: ServiceSpec(labels={"users": f"ann:{word}"}), "Label changes: users"),
        (
            lambda word: ServiceSpec(task={"log": {"name": "syslog", "options": {"tag": f"a {word}"}}}),
            "Log driver changes: syslog tag=…",
        ),
        (lambda word: share(f"user=ann%{word}"), "Mount changes: volume files on /files o=…"),
    ],
)
def test_a_value_that_is_added_changed_or_removed_is_hidden(spec_with: Callable[[str], ServiceSpec], line: str) -> None:
    old, new = spec_with("Hunter22"), spec_with("Hunter33")
    assert lines(old, new) == [line]
    assert lines(old, old) == []
    for shown in (lines(ServiceSpec(), new), lines(old, ServiceSpec())):
        assert shown and "Hunter" not in str(shown)


def test_other_settings_show_their_values() -> None:
    assert lines(container(image="auth:1"), container(image="auth:2")) == ["Image: auth:1 → auth:2"]
