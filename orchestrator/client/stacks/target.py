"""The client's `PlanTarget`: executes each step of a plan with a call."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from swarm.basics.errors import InUse, NotFound
from swarm.basics.packing import packed, unpacked
from swarm.concurrency.retry import Backoff, retry_blocking
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.client.objects import RESOLVE_TIMEOUT, change_service
from orchestrator.stacks.plan import Create, Remove, Update, merged

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller


@dataclass
class RemoteTarget:
    """Carries out the steps of a plan through calls to the managers.

    Its methods raise AlreadyExists or Conflict if another client wrote an object first."""

    managers: Caller[ControlStub]
    warn: Callable[[Iterable[str]], object]  # gets the managers' warnings
    resolving: Mapping[str, str] = field(default_factory=dict)  # by service; see --resolve-image
    logins: Mapping[str, types.LoginSpec | None] = field(default_factory=dict)  # by service
    leave_timeout: float = 0.0  # seconds for tasks to leave a network that is removed
    needs_registry: bool = False  # as in `UpdateServiceRequest`
    services: dict[str, types.Service] = field(default_factory=dict)  # those that were written, by name

    def create(self, step: Create) -> None:
        if step.kind == "service":
            request = control.CreateServiceRequest(spec=step.spec, **self._options(step))
            created = self.managers.call(lambda stub: stub.CreateService, request, timeout=RESOLVE_TIMEOUT)
            self.warn(created.warnings)
            self.services[step.spec.name] = created.service
        elif step.kind == "network":
            self.managers.call(lambda stub: stub.CreateNetwork, control.CreateNetworkRequest(spec=step.spec))
        else:
            plain = control.CreateObjectRequest(kind=step.kind, spec=packed(step.spec))
            self.managers.call(lambda stub: stub.CreateObject, plain)

    def update(self, step: Update) -> bool:
        if step.kind == "service":
            return self._update_service(step)
        stored = step.stored
        request = control.UpdateObjectRequest(
            kind=step.kind, reference=stored.id, spec=packed(step.spec), version=stored.meta.version
        )
        written: Any = unpacked(self.managers.call(lambda stub: stub.UpdateObject, request).object)
        return (written.id, written.meta.version) != (stored.id, stored.meta.version)

    def edit_service(self, name: str, edit: Callable[[types.ServiceSpec], types.ServiceSpec]) -> None:
        with suppress(NotFound):
            self.warn(change_service(self.managers, name, edit, no_resolve_image=True).response.warnings)

    def remove(self, step: Remove) -> None:
        request = control.RemoveRequest(reference=step.stored.id)
        with suppress(NotFound):  # another client removed it first
            if step.kind == "service":
                self.managers.call(lambda stub: stub.RemoveService, request)
            elif step.kind == "network":
                self._remove_network(request)
            else:
                request.kind = step.kind
                self.managers.call(lambda stub: stub.RemoveObject, request)

    def _remove_network(self, request: control.RemoveRequest) -> None:
        remove = partial(self.managers.call, lambda stub: stub.RemoveNetwork, request)
        try:
            retry_blocking(remove, backoff=Backoff(maximum=0.3, timeout=self.leave_timeout), on=(InUse,))
        except InUse as error:
            if not self.leave_timeout:
                raise
            raise InUse(f"{error}\nThe services of this network have no tasks until you deploy again.") from error

    def _update_service(self, step: Update) -> bool:
        def change(stored: types.ServiceSpec) -> types.ServiceSpec:
            return merged(step.spec, stored, keep_digest=self.resolving[step.spec.name] != "always")

        before, response = change_service(
            self.managers, step.stored.id, change, needs_registry=self.needs_registry, **self._options(step)
        )
        self.warn(response.warnings)
        is_changed = response.service.meta.version != before.meta.version
        if not is_changed and response.service.update_status.state == types.UPDATE_STATE_PAUSED:
            # The tasks do not run what the files say. Without this, waiting would take the pause for that of an earlier change.
            response.service.ClearField("update_status")
        self.services[step.spec.name] = response.service
        return is_changed

    def _options(self, step: Create | Update) -> dict[str, Any]:
        name = step.spec.name
        return {
            "no_resolve_image": self.resolving[name] == "never",
            "login": self.logins.get(name),
            "take_routes": bool(step.taken),
        }
