"""Changes of services."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import STACK_LABEL, some_of
from swarm.specs.scheduling.modes import is_job, set_mode, set_replicas
from swarm.specs.syntax.quantities import count
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.client.objects import Changed, change_service, get_service, promote_canary, restart_service, roll_back
from orchestrator.console.changes.effect import Change, Effect, Form, Report
from orchestrator.console.paths import FRONT, number_in, service_path
from orchestrator.wording.spec_diff import difference_lines, differences, effects

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session


def _scale(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    name, replicas = form["of"], count(form.get("replicas", ""), "replicas")
    request = control.UpdateServiceRequest(reference=name, dry_run=dry_run)
    set_mode(request.spec, "replicated")
    set_replicas(request.spec, replicas)
    before = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=name)).summary.service
    response = managers.call(lambda stub: stub.UpdateService, request)
    return _of_service(Changed(before, response), f"Scale {name} to {replicas}?")


def _update_image(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    name, image = form["of"], form.get("image", "").strip()

    def change(spec: types.ServiceSpec) -> types.ServiceSpec:
        spec.task.container.image = image
        spec.task.container.image_digest = ""  # the tag may mean a newer image by now
        return spec

    return _of_service(change_service(managers, name, change, dry_run=dry_run), f"Update {name} to {image}?")


def _roll_back(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    service = _as_seen(managers, form)
    name, changed = service.spec.name, roll_back(managers, service.id, dry_run=dry_run)
    if not service.HasField("canary"):
        return _of_service(changed, f"Return {name} to its previous version?")
    lines = [f"Stops the canary's tasks of {service.canary.image}", "The other tasks stay as they are"]
    return Effect(f"End the canary of {name}?", lines, service_path(name))


def _restart(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    before, response = restart_service(managers, form["of"], dry_run=dry_run)
    if before.stopped or is_job(before.spec):
        lines = ["Starts the stopped service" if before.stopped else "Runs the job again"]
    else:
        lines = list(effects(response.preview))
    name = before.spec.name
    return Effect(f"Restart {name}?", [*lines, "The image stays the same", *response.warnings], service_path(name))


def _promote(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    service = _as_seen(managers, form)
    changed = promote_canary(managers, service.id, dry_run=dry_run)
    return _of_service(changed, f"Promote the canary of {service.spec.name}?")


def _as_seen(managers: Caller[ControlStub], form: Form) -> types.Service:
    """The form's service. Raises FailedPrecondition if its canary has changed since the form was shown."""
    service = get_service(managers, form["of"])
    if service.canary.revision != number_in(form, "canary"):
        raise FailedPrecondition(
            f'the canary of service "{service.spec.name}" has changed meanwhile; look at the service again'
        )
    return service


def _of_service(changed: Changed, question: str) -> Effect:
    before, response = changed
    lines = difference_lines(differences(before.spec, response.service.spec, {}))
    return Effect(
        question, [*lines, *response.warnings, *effects(response.preview)], service_path(response.service.spec.name)
    )


def _stop(session: Session, form: Form, dry_run: bool) -> Effect:
    name = _set_stopped(session.control(), form["of"], dry_run, stopped=True)
    lines = [
        "All its tasks stop, so it answers no requests",
        "It keeps its settings and volumes, and can be started again",
    ]
    return Effect(f"Stop {name}?", lines, service_path(name))


def _start(session: Session, form: Form, dry_run: bool) -> Effect:
    name = _set_stopped(session.control(), form["of"], dry_run, stopped=False)
    return Effect(f"Start {name}?", ["Its tasks start with the current settings"], service_path(name))


def _set_stopped(managers: Caller[ControlStub], reference: str, dry_run: bool, *, stopped: bool) -> str:
    """Returns the service's name."""
    service = get_service(managers, reference)
    if not dry_run:
        request = control.SetServiceStoppedRequest(reference=service.id, stopped=stopped)
        managers.call(lambda stub: stub.SetServiceStopped, request)
    return service.spec.name


def _remove(session: Session, form: Form, dry_run: bool) -> Effect:
    managers = session.control()
    service = get_service(managers, form["of"])
    name, stack = service.spec.name, service.spec.labels.get(STACK_LABEL)
    lines = ["Its tasks stop, and its settings and revisions are lost", "Its volumes, secrets and configs stay"]
    if domains := sorted({route.domain for route in service.spec.routes}):
        lines.append(f"It no longer serves {some_of(domains)}")
    if stack:
        lines.append(f"The next deployment of stack {stack} creates it again, if the files still name it")
    report = None
    if not dry_run:
        removed = managers.call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=service.id))
        report = Report(f"Service {name} is being removed", removed.warnings, FRONT)
    return Effect(f"Remove {name}?", lines, service_path(name), is_final=True, report=report)


CHANGES: Mapping[str, Change] = {
    "scale": _scale,
    "image": _update_image,
    "rollback": _roll_back,
    "restart": _restart,
    "promote": _promote,
    "stop": _stop,
    "start": _start,
    "remove": _remove,
}
