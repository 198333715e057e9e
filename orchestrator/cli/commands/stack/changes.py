"""Creates and changes the networks, volumes, secrets, configs and services of a stack."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from swarm.clock import seconds_of
from swarm.errors import InUse, NotFound
from swarm.packing import packed, unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.service.changes import change_service
from orchestrator.cli.commands.stack.checks import Found, examined
from orchestrator.cli.commands.stack.images import BUILT
from orchestrator.cli.commands.stack.removal import files_of, remove_services
from orchestrator.cli.formatting import output
from orchestrator.cli.progress.flags import RESOLVE_TIMEOUT, show_warnings
from orchestrator.stacks.compose.converting import Stack
from orchestrator.stacks.handover import in_turn, interim, interims, uses

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

LEAVING_TIMEOUT = 60.0  # seconds for tasks to leave a network, besides draining and their stop grace period
LEAVING_PERIOD = 0.25  # seconds between attempts to remove it


def put_all(
    managers: Caller[ControlStub],
    stack: Stack,
    resolving: Mapping[str, str],
    logins: Mapping[str, types.LoginSpec | None],
    *,
    prune: bool,
) -> dict[str, types.Service]:
    """Creates and changes what differs from the files. Raises AlreadyExists or Conflict if somebody else was quicker."""
    found = examined(managers, stack, prune=prune)
    present = {service.spec.name: service for service in found.services}
    ordered = in_turn(stack.services, [service.spec for service in found.services])
    if found.replaced_networks:
        _make_room(managers, found, ordered)
    for network in found.missing_networks:
        managers.call(lambda stub: stub.CreateNetwork, control.CreateNetworkRequest(spec=network))
        output.line(f"Creating network {network.name}")
    for kind, files in (("volume", stack.volumes), ("secret", stack.secrets), ("config", stack.configs)):
        present_files = {one.spec.name: one for one in files_of(managers, kind)}
        for file in files:
            _put_object(managers, kind, file, present_files.get(file.name))
    if not found.replaced_networks:  # as late as possible, so that ports are closed only briefly
        _make_room(managers, found, ordered)
    return {
        spec.name: _put_service(managers, spec, present.get(spec.name), resolving[spec.name], logins.get(spec.name))
        for spec in ordered
    }


def _make_room(managers: Caller[ControlStub], found: Found, ordered: Sequence[types.ServiceSpec]) -> None:
    """Frees the ports and subnets that the stack's old objects hold."""
    remove_services(managers, [service for service in found.services if service.spec.name in found.leftovers])
    networks = {network.id for network in found.replaced_networks}
    for stored, earlier in interims(ordered, [service.spec for service in found.services], networks):
        change_service(
            managers, stored.name, partial(interim, earlier=earlier, networks=networks), no_resolve_image=True
        )
        if uses(stored, networks):
            output.line(f"Stopping the tasks of service {stored.name}")
    grace = max((seconds_of(one.spec.task.container.stop_grace_period) for one in found.services), default=0.0)
    for network in found.replaced_networks:
        _remove_when_left(managers, network, time.monotonic() + 2 * grace + LEAVING_TIMEOUT)


def _remove_when_left(managers: Caller[ControlStub], network: types.Network, deadline: float) -> None:
    while True:
        try:
            with suppress(NotFound):  # another command was quicker
                managers.call(lambda stub: stub.RemoveNetwork, control.RemoveRequest(reference=network.id))
        except InUse as error:
            if time.monotonic() >= deadline:
                raise InUse(f"{error}\nThe services of this network have no tasks until you deploy again.") from error
            time.sleep(LEAVING_PERIOD)
        else:
            output.line(f"Removing network {network.spec.name}")
            return


def _put_object(managers: Caller[ControlStub], kind: str, spec: Any, present: Any) -> None:
    """Creates or changes a volume, secret or config. The managers make a new version if the content of a file is new."""
    if present is None:
        request = control.CreateObjectRequest(kind=kind, spec=packed(spec))
        managers.call(lambda stub: stub.CreateObject, request)
        output.line(f"Creating {kind} {spec.name}")
        return
    if kind == "volume" and present.spec.backups.target and not spec.backups.target:
        spec.backups.CopyFrom(present.spec.backups)  # backups end only if somebody says so
    update = control.UpdateObjectRequest(
        kind=kind, reference=present.id, spec=packed(spec), version=present.meta.version
    )
    changed: Any = unpacked(managers.call(lambda stub: stub.UpdateObject, update).object)
    if (changed.id, changed.meta.version) != (present.id, present.meta.version):
        output.line(f"Updating {kind} {spec.name}")


def _put_service(
    managers: Caller[ControlStub],
    spec: types.ServiceSpec,
    present: types.Service | None,
    resolve: str,
    login: types.LoginSpec | None,
) -> types.Service:
    """Creates a service, or changes it if it differs. `resolve`: see the flag. `login`: for the image's registry."""
    if present is None:
        request = control.CreateServiceRequest(spec=spec, no_resolve_image=resolve == "never", login=login)
        created = managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
        output.line(f"Creating service {spec.name}")
        show_warnings(created.warnings)
        return created.service

    def change(stored: types.ServiceSpec) -> types.ServiceSpec:
        return as_stored(spec, stored, same_digest=resolve != "always")

    before, answer = change_service(managers, present.id, change, no_resolve_image=resolve == "never", login=login)
    is_changed = answer.service.meta.version != before.meta.version
    output.line(f"Updating service {spec.name}" if is_changed else f"Service {spec.name} is up to date")
    return answer.service


def as_stored(spec: types.ServiceSpec, stored: types.ServiceSpec, *, same_digest: bool = True) -> types.ServiceSpec:
    """Completes a spec with settings that Compose files lack. `same_digest`: the same tag still means the same image."""
    made = types.ServiceSpec()
    made.CopyFrom(spec)
    made.task.force_update = stored.task.force_update
    old, new = stored.task.container, made.task.container
    if new.image == old.image and same_digest:
        new.image_digest = old.image_digest
        made.task.placement.platforms.extend(stored.task.placement.platforms)
    if new.image == old.image and BUILT in old.labels and BUILT not in new.labels:
        new.labels[BUILT] = old.labels[BUILT]  # it was not built this time
    return made
