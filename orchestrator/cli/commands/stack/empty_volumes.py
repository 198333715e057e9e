"""Asks before a path with data gets a new, empty volume. That is usually a typing error, and no rollback undoes it."""

from __future__ import annotations

import sys

import typer
from swarm.text.escaping import visible
from swarm.v1 import control_pb2 as control

from orchestrator.cli.invocation import Managers
from orchestrator.stacks.checks import replaced_volumes
from orchestrator.stacks.model import CurrentObjects, Stack

LIST_TIMEOUT = 60.0  # seconds; the managers ask the nodes


def confirm_empty_volumes(managers: Managers, stack: Stack, current: CurrentObjects, *, prune: bool) -> bool:
    """Asks only on a terminal. Returns whether the user has agreed. Raises typer.Abort."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    lines = [
        f"{service} would get a new, empty volume at {old.target}. Its data is in {old.source}."
        for service, old, new in replaced_volumes(stack, current, prune=prune)
        if not (new.source and _exists(managers, new.source))
    ]
    return bool(lines) and typer.confirm(visible("\n".join([*lines, "Deploy anyway?"])), abort=True, err=True)


def _exists(managers: Managers, name: str) -> bool:
    """For a name with placeholders: whether any volume begins as it does."""
    start, has_placeholder, _ = name.partition("{{")
    request = control.ListVolumesRequest(filters=[control.Filter(key="name", value=start)])
    volumes = managers.call(lambda stub: stub.ListVolumes, request, timeout=LIST_TIMEOUT).volumes
    return any((has_placeholder or each.spec.name == name) and (each.nodes or each.down_nodes) for each in volumes)
