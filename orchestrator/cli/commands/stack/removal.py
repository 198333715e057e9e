"""`swarmctl stack rm`, and what `deploy --prune` removes."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer
from swarm.errors import NotFound, SwarmError
from swarm.packing import unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.service.listing import wait_until_gone
from orchestrator.cli.commands.stack.listing import of_stack
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import for_each, listed, session

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


def rm(
    context: typer.Context,
    names: Annotated[list[str], typer.Argument(metavar="STACK…", help="Names of stacks")],
    _detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Accepted for compatibility: the command always waits for the tasks")
    ] = False,
) -> None:
    """Remove stacks: services, networks, secrets and configs. Their volumes stay."""
    managers = session(context).control()
    ending = {name: begin_removal(managers, name, ()) for name in names}

    def remove(name: str) -> None:
        if not remove_rest(managers, name, (), ending[name]):
            output.note(f"Nothing found in stack: {name}")

    for_each(ending, remove)


def begin_removal(managers: Caller[ControlStub], stack: str, kept: Collection[str]) -> list[types.Service]:
    """Begins to remove the services of a stack that are not kept. Returns them, and those that were being removed already."""
    pages = listed(managers, lambda stub: stub.ListServices, [of_stack(stack)])
    services = [summary.service for page in pages for summary in page.services if summary.service.spec.name not in kept]
    remove_services(managers, services)
    return services


def remove_services(managers: Caller[ControlStub], services: Iterable[types.Service]) -> None:
    for service in services:
        if not service.removing:
            with suppress(NotFound):  # another command was quicker
                managers.call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=service.id))
            output.line(f"Removing service {service.spec.name}")


def remove_rest(
    managers: Caller[ControlStub], stack: str, kept: Collection[str], services: Sequence[types.Service]
) -> bool:
    """Waits until the services are gone, and removes what they needed. Says whether there was anything to remove.

    Removes what it can. Then raises the errors of the rest, as one."""
    for service in services:
        wait_until_gone(managers, service.id)
    objects = [("network", one) for one in networks_of(managers, stack)]
    objects += [(kind, one) for kind in ("secret", "config") for one in files_of(managers, kind, stack)]
    unneeded = [(kind, one) for kind, one in objects if one.spec.name not in kept]
    failures: list[SwarmError] = []
    for kind, one in unneeded:
        try:
            with suppress(NotFound):  # as above
                _remove(managers, kind, one.id)
            output.line(f"Removing {kind} {one.spec.name}")
        except SwarmError as error:
            failures.append(error)
    if failures:
        raise type(failures[0])("\n".join(map(str, failures)))
    return bool(services or unneeded)


def _remove(managers: Caller[ControlStub], kind: str, id_: str) -> None:
    if kind == "network":
        managers.call(lambda stub: stub.RemoveNetwork, control.RemoveRequest(reference=id_))
    else:
        managers.call(lambda stub: stub.RemoveObject, control.RemoveRequest(kind=kind, reference=id_))


def networks_of(managers: Caller[ControlStub], stack: str = "") -> list[types.Network]:
    """The networks of a stack, or all."""
    pages = listed(managers, lambda stub: stub.ListNetworks, [of_stack(stack)] if stack else [])
    return [network for page in pages for network in page.networks]


def files_of(managers: Caller[ControlStub], kind: str, stack: str = "", *, content: bool = False) -> list[Any]:
    """The secrets or configs of a stack, or all. Lists have no content, so that is asked for one by one."""
    wanted = [of_stack(stack)] if stack else []
    pages = listed(managers, lambda stub: stub.ListObjects, wanted, kind=kind)
    found: list[Any] = [unpacked(one) for page in pages for one in page.objects]
    if not content:
        return found
    requests = [control.GetRequest(kind=kind, reference=one.id) for one in found]
    return [unpacked(managers.call(lambda stub: stub.GetObject, request).object) for request in requests]
