"""Creates and changes the networks, volumes, secrets, configs and services of a stack."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from swarm.rpc.messages import packed, unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import output
from orchestrator.cli.commands.stack_checks import examined
from orchestrator.cli.commands.stack_images import BUILT
from orchestrator.cli.commands.stack_removal import files_of, remove_services
from orchestrator.cli.service_changes import change_service
from orchestrator.cli.waiting import RESOLVE_TIMEOUT, show_warnings
from orchestrator.compose.converting import Stack
from orchestrator.compose.handover import in_turn

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.cli.caller import Caller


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
    for network in found.missing_networks:
        managers.call(lambda stub: stub.CreateNetwork, control.CreateNetworkRequest(spec=network))
        output.line(f"Creating network {network.name}")
    for kind, files in (("volume", stack.volumes), ("secret", stack.secrets), ("config", stack.configs)):
        present_files = {one.spec.name: one for one in files_of(managers, kind)}
        for file in files:
            _put_object(managers, kind, file, present_files.get(file.name))
    remove_services(managers, [service for service in found.services if service.spec.name in found.leftovers])
    return {
        spec.name: _put_service(managers, spec, present.get(spec.name), resolving[spec.name], logins.get(spec.name))
        for spec in in_turn(stack.services, [service.spec for service in found.services])
    }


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
