"""Changes of services."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import STACK_LABEL, some_of
from swarm.specs.scheduling.modes import is_job, set_mode, set_replicas
from swarm.specs.syntax.quantities import count
from swarm.v1 import control_pb2 as control
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.client.objects import (
    Changed,
    change_service,
    get_service,
    network_names,
    promote_canary,
    restart_service,
    roll_back,
)
from orchestrator.console.changes.plan import ConsoleChange, Form, Plan, Report, Subject
from orchestrator.console.paths import FRONT, service_path
from orchestrator.wording import words
from orchestrator.wording.spec_diff import difference_lines, differences, effects

if TYPE_CHECKING:
    from orchestrator.client.session import Session


def _read(session: Session, reference: str) -> Subject[Service]:
    """Reads the service and the facts that a confirmation compares.

    They leave out its version, which also changes while an update advances or a job runs."""
    service = get_service(session.control(), reference)
    edit = service.edits[-1] if service.edits else None
    facts = {
        "ID": words.short_id(service.id),
        "Revision": str(_revision(session, service)),
        "Image": words.short_image(service.spec.task.container.image),
        "Canary": f"revision {service.canary.revision}" if service.HasField("canary") else "",
        "State": "being removed" if service.removing else "stopped" if service.stopped else "started",
        "Last change": f"#{edit.index} by {edit.user or 'the swarm'}" if edit else "",
    }
    return Subject("service", service.spec.name, service, facts, service_path(service.spec.name))


def _revision(session: Session, service: Service) -> int:
    """The number of the service's revision. 0 if only a dry run has made it."""
    listed = session.control().call(lambda stub: stub.ListRevisions, control.GetRequest(reference=service.id))
    return next((each.number for each in listed.revisions if each.id == service.revision_id), 0)


def _planned(session: Session, question: str, tried: Changed, carry_out: Callable[[], object]) -> Plan:
    """Shows the dry run `tried`, as the command does."""
    before, response = tried
    found = differences(before.spec, response.service.spec, network_names(session.control()))
    lines, preview = list(difference_lines(found)), response.preview
    if response.service.spec == before.spec:
        lines.append("Its settings stay as they are")
    gist = ["Replaces or stops tasks"] if preview.replaced or preview.removed else []
    return Plan(question, lines, carry_out, warnings=response.warnings, outlook=list(effects(preview)), gist=gist)


def _scale(session: Session, service: Service, form: Form) -> Plan:
    replicas = count(form.get("replicas", ""), "replicas")

    def scale(*, dry_run: bool = False) -> Changed:
        request = control.UpdateServiceRequest(reference=service.id, dry_run=dry_run)
        set_mode(request.spec, "replicated")
        set_replicas(request.spec, replicas)
        return Changed(service, session.control().call(lambda stub: stub.UpdateService, request))

    return _planned(session, f"Scale {service.spec.name} to {replicas}?", scale(dry_run=True), scale)


def _update_image(session: Session, service: Service, form: Form) -> Plan:
    image = form.get("image", "").strip()

    def change(spec: ServiceSpec) -> ServiceSpec:
        spec.task.container.image = image
        spec.task.container.image_digest = ""  # the tag may mean a newer image by now
        return spec

    update = partial(change_service, session.control(), service.id, change, version=service.meta.version)
    return _planned(session, f"Update {service.spec.name} to {image}?", update(dry_run=True), update)


def _roll_back(session: Session, service: Service, form: Form) -> Plan:
    name, back = service.spec.name, partial(roll_back, session.control(), service.id, version=service.meta.version)
    tried = back(dry_run=True)
    after = tried.response.service
    if after.revision_id != service.revision_id:
        target = f" to revision {number}" if (number := _revision(session, after)) else ""
        return _planned(session, f"Roll back {name}{target}?", tried, back)
    if service.HasField("canary") and not after.HasField("canary"):
        lines = [f"Stops the canary's tasks of {service.canary.image}", "The other tasks stay as they are"]
        return Plan(f"End the canary of {name}?", lines, back, warnings=tried.response.warnings)
    return _planned(session, f"Roll back {name}?", tried, back)


def _end_canary(session: Session, service: Service, form: Form) -> Plan:
    if not service.HasField("canary"):
        raise FailedPrecondition(f'service "{service.spec.name}" has no canary any more; look at the service again')
    return _roll_back(session, service, form)


def _promote(session: Session, service: Service, _: Form) -> Plan:
    promote = partial(promote_canary, session.control(), service.id, version=service.meta.version)
    return _planned(session, f"Promote the canary of {service.spec.name}?", promote(dry_run=True), promote)


def _restart(session: Session, service: Service, _: Form) -> Plan:
    restart = partial(restart_service, session.control(), service.spec.name, version=service.meta.version)
    plan = _planned(session, f"Restart {service.spec.name}?", restart(dry_run=True), restart)
    if service.stopped or is_job(service.spec):
        plan = replace(plan, outlook=["Starts the stopped service" if service.stopped else "Runs the job again"])
    return replace(plan, lines=["The image stays the same"])


def _stop(session: Session, service: Service, _: Form) -> Plan:
    lines = [
        "All its tasks stop, so it answers no requests",
        "It keeps its settings and volumes, and can be started again",
    ]
    return Plan(f"Stop {service.spec.name}?", lines, partial(_set_stopped, session, service, stopped=True))


def _start(session: Session, service: Service, _: Form) -> Plan:
    lines = ["Its tasks start with the current settings"]
    return Plan(f"Start {service.spec.name}?", lines, partial(_set_stopped, session, service, stopped=False))


def _set_stopped(session: Session, service: Service, *, stopped: bool) -> None:
    request = control.SetServiceStoppedRequest(reference=service.id, stopped=stopped)
    session.control().call(lambda stub: stub.SetServiceStopped, request)


def _remove(session: Session, service: Service, _: Form) -> Plan:
    name, stack = service.spec.name, service.spec.labels.get(STACK_LABEL)
    lines = ["Its tasks stop, and its settings and revisions are lost", "Its volumes, secrets and configs stay"]
    if domains := sorted({route.domain for route in service.spec.routes}):
        lines.append(f"It no longer serves {some_of(domains)}")
    if stack:
        lines.append(f"The next deployment of stack {stack} creates it again, if the files still name it")

    def remove() -> Report:
        removed = session.control().call(lambda stub: stub.RemoveService, control.RemoveRequest(reference=service.id))
        return Report(f"Service {name} is being removed", removed.warnings, FRONT)

    return Plan(f"Remove {name}?", lines, remove, is_final=True)


CHANGES: Mapping[str, ConsoleChange[Service]] = {
    "scale": ConsoleChange(_read, _scale),
    "image": ConsoleChange(_read, _update_image),
    "rollback": ConsoleChange(_read, _roll_back),
    "end-canary": ConsoleChange(_read, _end_canary),
    "promote": ConsoleChange(_read, _promote),
    "restart": ConsoleChange(_read, _restart),
    "stop": ConsoleChange(_read, _stop),
    "start": ConsoleChange(_read, _start),
    "remove": ConsoleChange(_read, _remove),
}
