"""What users can change in the dashboard. Each change has a dry run, whose result the confirmation shows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.errors import InvalidArgument
from swarm.specs.modes import set_mode, set_replicas
from swarm.specs.quantities import count
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.client.objects import Changed, change_node, change_service, roll_back
from orchestrator.console.paths import node_path, service_path
from orchestrator.wording.objects import name_of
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
    name = form["of"]
    return _of_service(roll_back(managers, name, dry_run=dry_run), f"Return {name} to its previous version?")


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
    "drain": _drain,
    "activate": _activate,
}
