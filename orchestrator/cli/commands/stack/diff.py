"""`swarmctl stack diff`: what `deploy` would change."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import typer
from swarm.errors import PermissionDenied
from swarm.escaping import visible
from swarm.names import STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.service.listing import network_names
from orchestrator.cli.commands.stack.changes import as_stored
from orchestrator.cli.commands.stack.checks import checked_stack, network_difference
from orchestrator.cli.commands.stack.listing import LOCAL_FILES, FileFlags, StackName, read_project, services_of, tell
from orchestrator.cli.commands.stack.removal import files_of, networks_of
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.spec_diff import shown_differences
from orchestrator.cli.invocation import session
from orchestrator.cli.lazy import takes
from orchestrator.stacks.compose.converting import Stack, converted
from orchestrator.stacks.compose.nodes import Problems

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


@takes(FileFlags)
def diff(context: typer.Context, name: StackName, *, options: FileFlags) -> None:
    """Show what `deploy` would change, and change nothing.

    Images are neither built nor looked up.
    """
    problems = Problems()
    try:
        stack = converted(read_project(options, problems, name), os.environ, LOCAL_FILES, problems)
    finally:
        tell(problems)
    managers = session(context).control()
    taken = {spec.name for spec in stack.networks}  # perhaps by networks that the stack did not make
    configs = {config.spec.name: config for config in files_of(managers, "config", name, content=True)}
    changed = {
        f"config {spec.name}"
        for spec in stack.configs
        if spec.name in configs and spec.data != configs[spec.name].spec.data
    } | _changed_secrets(managers, stack)
    newest = {
        (kind, one.spec.name): one.id
        for kind in ("secret", "config")
        for one in files_of(managers, kind)
        if f"{kind} {one.spec.name}" not in changed
    }
    names = network_names(managers)

    def change(kind: str, spec: Any, present: Any) -> Iterator[str]:
        if kind == "network" and (difference := network_difference(spec, present.spec)):
            yield visible(f"Refused: {difference}")
        elif f"{kind} {spec.name}" in changed:
            yield f"Changed {kind} {spec.name}: it has new content, and the tasks that use it are replaced"
        elif kind == "service":
            lines = list(shown_differences(present.spec, _as_deployed(spec, present.spec, newest), names))
            if lines:
                yield f"Changed service {spec.name}"
                yield from (f"  {line}" for line in lines)

    lines = [
        *_differences("network", stack.networks, [
            network for network in networks_of(managers)
            if network.spec.name in taken or network.spec.labels.get(STACK_LABEL) == name
        ], change),
        *_differences("secret", stack.secrets, files_of(managers, "secret", name), change),
        *_differences("config", stack.configs, configs.values(), change),
        *_differences("service", stack.services, services_of(managers, name), change),
    ]  # fmt: skip
    for line in lines or ("No difference",):
        output.finished_line(line)


def _changed_secrets(managers: Caller[ControlStub], stack: Stack) -> set[str]:
    """Those with new content. The managers compare them, because they never show the content."""
    if not stack.secrets:
        return set()
    try:
        answer = checked_stack(managers, stack, ())
        reason = "the managers are too old for that"
    except PermissionDenied:
        answer, reason = None, "only administrators may ask for that"
    if answer is None:
        output.note(f"Warning: the contents of secrets were not compared: {reason}")
        return set()
    return set(answer.changed)


def _differences(
    kind: str, wanted: Iterable[Any], present: Iterable[Any], change: Callable[[str, Any, Any], Iterator[str]]
) -> Iterator[str]:
    """What is new, changed, or no longer in the files. `change` says how an object differs from its new spec."""
    left = {one.spec.name: one for one in present}
    for spec in wanted:
        if spec.name in left:
            yield from change(kind, spec, left.pop(spec.name))
        else:
            yield f"New {kind} {spec.name}"
    for name in sorted(left):
        yield f"Not in the files: {kind} {name} (`stack deploy --prune` removes it)"


def _as_deployed(
    spec: types.ServiceSpec, stored: types.ServiceSpec, newest: Mapping[tuple[str, str], str]
) -> types.ServiceSpec:
    """The spec as the managers would store it. `newest`: the ids of secrets and configs, which a service gets in their newest
    version."""
    made = as_stored(spec, stored)
    container = made.task.container
    for kind, references in (("secret", container.secrets), ("config", container.configs)):
        for reference in references:
            reference.id = newest.get((kind, reference.name), "")
    return made
