"""Nodes and services as table rows. Commands and `swarmctl watch` share them."""

from swarm.specs.networking import ports
from swarm.specs.scheduling.modes import is_autoscaled, is_job, mode_name
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting.tables import Cell
from orchestrator.client import lab_ports
from orchestrator.wording import words
from orchestrator.wording.health import expected_of
from orchestrator.wording.objects import name_of

_STATUS_STYLES = {types.NODE_STATE_READY: "green", types.NODE_STATE_DOWN: "red"}
_PAUSED = {types.UPDATE_STATE_PAUSED: "update", types.UPDATE_STATE_ROLLBACK_PAUSED: "rollback"}


def node_row(node: types.Node, manager_status: str, here: str) -> list[str | Cell]:
    """A line of `node ls`; `here` is the id of the node that responded."""
    state = words.enum_word(types.NodeState.DESCRIPTOR, node.status.state).capitalize() or "Unknown"
    availability = words.enum_word(types.Availability.DESCRIPTOR, node.spec.availability).capitalize() or "Active"
    mark = "*" if node.id == here else " "
    return [
        Cell(f"{node.id} {mark}", short=f"{words.short_id(node.id)} {mark}", value=node.id),
        Cell(name_of(node), "bold"),
        Cell(state, _STATUS_STYLES.get(node.status.state, "yellow")),
        Cell(availability, "" if availability == "Active" else "yellow"),
        Cell(manager_status, {"Leader": "bold green", "Unreachable": "red"}.get(manager_status, "")),
        node.description.engine_version,
        Cell("behind NAT", value=node.description.address) if node.behind_nat else node.description.address,
    ]


def service_row(summary: control.ServiceSummary, whole: bool) -> list[str | Cell]:
    """A line of `service ls`."""
    service = summary.service
    all_run = summary.running >= expected_of(summary) and summary.healthy >= summary.running
    style = "green" if all_run else "yellow" if summary.running else "red"
    return [
        words.short_id(service.id, whole),
        Cell(service.spec.name, "bold"),
        mode_name(service.spec),
        Cell(_replicas(summary), style if summary.desired or summary.expected else ""),
        Cell(service.spec.task.container.image, short=words.short_image(service.spec.task.container.image)),
        ", ".join(filter(None, (_domains(service.spec), ports.describe(_ports(service))))),
    ]


def _domains(spec: types.ServiceSpec) -> str:
    """Shows the service's first URL and the number of its other routes: `https://shop.example.com (+2)`."""
    if not spec.routes:
        return ""
    first = min(spec.routes, key=lambda route: bool(route.redirect))
    others = f" (+{len(spec.routes) - 1})" if len(spec.routes) > 1 else ""
    return f"https://{lab_ports.with_port(first.domain)}{first.path}{others}"


def _replicas(summary: control.ServiceSummary) -> str:
    """The text of the column REPLICAS.

    `3/3`; `3/3 (2 healthy)` while a running task's health is not certain; `1/2 (3/5 completed)` for a job that runs two
    tasks at a time."""
    spec, desired = summary.service.spec, summary.desired
    if is_job(spec):
        at_once = min(spec.mode.replicated_job.max_concurrent or desired, desired - summary.completed)
        text = f"{summary.running}/{at_once} ({summary.completed}/{desired} completed)"
    else:
        text = f"{summary.running}/{desired}" + (f" ({summary.completed} completed)" if summary.completed else "")
    if summary.healthy < summary.running:
        text += f" ({summary.healthy} healthy)"
    if is_autoscaled(spec):
        text += f" (auto {spec.mode.replicated.replicas}-{spec.autoscale.max_replicas})"
    most = summary.service.spec.task.placement.max_replicas_per_node
    if most:
        text += f" (max {most} per node)"
    if (canary := summary.service.canary).tasks:
        text += f" (+{summary.canary_running}/{canary.tasks} canary{', paused' if canary.failure else ''})"
    if summary.service.removing:
        text += " (removing)"
    elif summary.service.stopped:
        text += " (stopped)"
    elif summary.service.waiting:
        text += " (waiting for other services)"
    elif summary.service.update_status.state in _PAUSED:
        text += f" ({_PAUSED[summary.service.update_status.state]} paused)"
    return text


def _ports(service: types.Service) -> list[types.PortConfig]:
    """The service's ingress ports, with the numbers that the swarm has chosen.

    Ports in host mode are shown with the tasks."""
    found = service.published_ports or service.spec.ports
    return [port for port in found if port.mode != types.PUBLISH_MODE_HOST]
