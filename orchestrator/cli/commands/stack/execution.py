"""Executes the steps of a plan, and prints a line for each."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from swarm.clock import seconds_of
from swarm.errors import InUse, NotFound
from swarm.packing import packed, unpacked
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.cli.objects import change_service
from orchestrator.cli.progress.flags import RESOLVE_TIMEOUT, show_warnings
from orchestrator.stacks.plan import Create, DropRoutes, Release, Remove, Step, Update, merged

LEAVE_TIMEOUT = 60.0  # seconds for tasks to leave a network, in addition to draining and their stop grace period
RETRY_DELAY = 0.25  # seconds between attempts to remove the network


def execute(
    managers: Managers,
    steps: Sequence[Step],
    resolving: Mapping[str, str],
    logins: Mapping[str, types.LoginSpec | None],
) -> dict[str, types.Service]:
    """Returns the services by name. `resolving` (see --resolve-image) and `logins` are by service too.

    Raises AlreadyExists or Conflict if another client wrote an object first."""
    services = {}
    grace = 0.0  # the longest stop grace period of the services that were stopped so far
    for step in steps:
        if isinstance(step, Release | Remove) and step.kind == "service":
            grace = max(grace, seconds_of(step.stored.spec.task.container.stop_grace_period))
        match step:
            case Remove(kind="network"):
                _remove_when_unused(managers, step, time.monotonic() + 2 * grace + LEAVE_TIMEOUT)
            case Remove():
                remove(managers, step)
            case Release():
                change_service(managers, step.stored.spec.name, step.applied_to, no_resolve_image=True)
                if step.stops_tasks:
                    output.line(f"Stopping the tasks of service {step.stored.spec.name}")
            case DropRoutes():
                drop_routes(managers, step)
            case Create(kind="service") | Update(kind="service"):
                name = step.spec.name
                services[name] = _write_service(managers, step, resolving[name], logins.get(name))
            case Create():
                _create(managers, step)
            case Update():
                _update(managers, step)
    return services


def drop_routes(managers: Managers, step: DropRoutes) -> None:
    with suppress(NotFound):  # another client removed the service
        change_service(managers, step.name, step.applied_to, no_resolve_image=True)


def remove(managers: Managers, step: Remove) -> None:
    """Does not wait for the tasks of a service to stop."""
    if step.kind == "service" and step.stored.removing:
        return
    request = control.RemoveRequest(reference=step.stored.id)
    with suppress(NotFound):  # another client removed it first
        if step.kind == "service":
            managers.call(lambda stub: stub.RemoveService, request)
        elif step.kind == "network":
            managers.call(lambda stub: stub.RemoveNetwork, request)
        else:
            request.kind = step.kind
            managers.call(lambda stub: stub.RemoveObject, request)
    output.line(f"Removing {step.kind} {step.stored.spec.name}")


def _remove_when_unused(managers: Managers, step: Remove, deadline: float) -> None:
    while True:
        try:
            return remove(managers, step)
        except InUse as error:
            if time.monotonic() >= deadline:
                raise InUse(f"{error}\nThe services of this network have no tasks until you deploy again.") from error
            time.sleep(RETRY_DELAY)


def _create(managers: Managers, step: Create) -> None:
    if step.kind == "network":
        managers.call(lambda stub: stub.CreateNetwork, control.CreateNetworkRequest(spec=step.spec))
    else:
        managers.call(
            lambda stub: stub.CreateObject, control.CreateObjectRequest(kind=step.kind, spec=packed(step.spec))
        )
    output.line(f"Creating {step.kind} {step.spec.name}")


def _update(managers: Managers, step: Update) -> None:
    """Prints nothing if the managers find that the content of a secret or config is unchanged."""
    stored = step.stored
    request = control.UpdateObjectRequest(
        kind=step.kind, reference=stored.id, spec=packed(step.spec), version=stored.meta.version
    )
    written: Any = unpacked(managers.call(lambda stub: stub.UpdateObject, request).object)
    if (written.id, written.meta.version) != (stored.id, stored.meta.version):
        output.line(f"Updating {step.kind} {step.spec.name}")


def _write_service(
    managers: Managers, step: Create | Update, resolve: str, login: types.LoginSpec | None
) -> types.Service:
    spec = step.spec
    if isinstance(step, Create):
        request = control.CreateServiceRequest(
            spec=spec, no_resolve_image=resolve == "never", login=login, take_routes=bool(step.taken)
        )
        created = managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
        output.line(f"Creating service {spec.name}")
        show_warnings(created.warnings)
        return created.service

    def change(stored: types.ServiceSpec) -> types.ServiceSpec:
        return merged(spec, stored, keep_digest=resolve != "always")

    before, response = change_service(
        managers, step.stored.id, change, no_resolve_image=resolve == "never", login=login, take_routes=bool(step.taken)
    )
    is_changed = response.service.meta.version != before.meta.version
    output.line(f"Updating service {spec.name}" if is_changed else f"Service {spec.name} is up to date")
    if not is_changed and response.service.update_status.state == types.UPDATE_STATE_PAUSED:
        # The tasks do not run what the files say. Without this, waiting would take the pause for that of an earlier change.
        response.service.ClearField("update_status")
    return response.service
