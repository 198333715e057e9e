"""What users can change on the pages. Each change has a dry run, whose result the confirmation shows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.specs.domains import parse_domain
from swarm.specs.modes import is_job, set_mode, set_replicas
from swarm.specs.quantities import count
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.client.objects import (
    RESOLVE_TIMEOUT,
    Changed,
    change_node,
    change_service,
    get_service,
    promote_canary,
    restart_service,
    roll_back,
)
from orchestrator.console.paths import node_path, number_in, service_path, stack_path
from orchestrator.wording.objects import name_of
from orchestrator.wording.releases import images_of
from orchestrator.wording.spec_diff import differences, effects

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

Form = Mapping[str, str]


@dataclass(frozen=True)
class Effect:
    """What a change does, or would do."""

    question: str
    lines: Sequence[str]
    back: str  # the page to show afterwards


# Makes a change. If the last argument is true, it only finds out what would happen.
Change = Callable[["Caller[ControlStub]", Form, bool], Effect]


def effect_of(managers: Caller[ControlStub], form: Form, *, dry_run: bool) -> Effect:
    """Makes the change that the form describes. Raises InvalidArgument if the form is malformed, and the managers' errors."""
    change = CHANGES.get(form.get("change", ""))
    if change is None or not form.get("of"):
        raise InvalidArgument("this form is incomplete; go back and try again")
    return change(managers, form, dry_run)


def _scale(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    name, replicas = form["of"], count(form.get("replicas", ""), "replicas")
    request = control.UpdateServiceRequest(reference=name, dry_run=dry_run)
    set_mode(request.spec, "replicated")
    set_replicas(request.spec, replicas)
    before = managers.call(lambda stub: stub.GetService, control.GetRequest(reference=name)).summary.service
    response = managers.call(lambda stub: stub.UpdateService, request)
    return _of_service(Changed(before, response), f"Scale {name} to {replicas}?")


def _update_image(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    name, image = form["of"], form.get("image", "").strip()

    def change(spec: types.ServiceSpec) -> types.ServiceSpec:
        spec.task.container.image = image
        spec.task.container.image_digest = ""  # the tag may mean a newer image by now
        return spec

    return _of_service(change_service(managers, name, change, dry_run=dry_run), f"Update {name} to {image}?")


def _roll_back(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    service = _as_seen(managers, form)
    name, changed = service.spec.name, roll_back(managers, service.id, dry_run=dry_run)
    if not service.HasField("canary"):
        return _of_service(changed, f"Return {name} to its previous version?")
    lines = [f"Stops the canary's tasks of {service.canary.image}", "The other tasks stay as they are"]
    return Effect(f"End the canary of {name}?", lines, service_path(name))


def _restart(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    before, response = restart_service(managers, form["of"], dry_run=dry_run)
    if before.stopped or is_job(before.spec):
        lines = ["Starts the stopped service" if before.stopped else "Runs the job again"]
    else:
        lines = list(effects(response.preview))
    name = before.spec.name
    return Effect(f"Restart {name}?", [*lines, "The image stays the same", *response.warnings], service_path(name))


def _promote(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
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
    lines = []
    for title, old, new, hidden in differences(before.spec, response.service.spec, {}):
        if old or new:
            lines.append(f"{title}: {', '.join(old) or 'none'} → {', '.join(new) or 'none'}")
        if hidden:
            lines.append(f"{title} changes: {', '.join(hidden)}")
    return Effect(
        question, [*lines, *response.warnings, *effects(response.preview)], service_path(response.service.spec.name)
    )


def _roll_back_stack(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    name, number = form["of"], number_in(form, "number")
    stack = managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))
    target = next((release for release in stack.releases if release.number == number), None)
    if target is None:
        raise NotFound(f'stack "{name}" has no release {number}; choose one on the page of the stack')
    if not dry_run:
        request = control.RollBackStackRequest(name=name, number=number)
        managers.call(lambda stub: stub.RollBackStack, request, timeout=RESOLVE_TIMEOUT)
    since = {change for release in stack.releases if release.number > number for change in release.changes}
    lines = [
        f"Images: {images_of(target) or 'none'}",
        f"Changed since then: {', '.join(sorted({*since, *stack.drift})) or 'nothing'}",
        "Services, configs and secrets return to that release, and later ones are removed",
        "No job runs again and no volume changes, so migrations stay applied",
    ]
    return Effect(f"Roll back {name} to release {number}?", lines, stack_path(name))


def _renew(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    domain = parse_domain(form["of"])
    if not dry_run:
        managers.call(lambda stub: stub.RenewSiteCertificate, control.RenewSiteCertificateRequest(domain=domain))
    lines = ["Orders a certificate now. The present one is served until the new one arrives"]
    return Effect(f"Renew the certificate of {domain}?", lines, "domains")


def _drain(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    node = _make_available(managers, form["of"], types.AVAILABILITY_DRAIN, dry_run)
    lines = ["Its tasks move to other nodes, and it gets no new ones"]
    return Effect(f"Drain {name_of(node)}?", lines, node_path(node.id))


def _activate(managers: Caller[ControlStub], form: Form, dry_run: bool) -> Effect:
    node = _make_available(managers, form["of"], types.AVAILABILITY_ACTIVE, dry_run)
    lines = ["It gets tasks again. Those that run elsewhere stay there"]
    return Effect(f"Make {name_of(node)} active?", lines, node_path(node.id))


def _make_available(
    managers: Caller[ControlStub], reference: str, availability: types.Availability.ValueType, dry_run: bool
) -> types.Node:
    def change(spec: types.NodeSpec) -> None:
        spec.availability = availability

    if dry_run:
        return managers.call(lambda stub: stub.GetNode, control.GetRequest(reference=reference)).node
    return change_node(managers, reference, change)


CHANGES: Mapping[str, Change] = {
    "scale": _scale,
    "image": _update_image,
    "rollback": _roll_back,
    "restart": _restart,
    "promote": _promote,
    "release": _roll_back_stack,
    "renew": _renew,
    "drain": _drain,
    "activate": _activate,
}
