"""Formats objects for `inspect --pretty`. Each function returns lines."""

from collections.abc import Iterator, Mapping, Sequence

from swarm.basics.clock import rfc3339, seconds_of
from swarm.rules.earlier_roles import describe_record
from swarm.rules.task_causes import why_unfit
from swarm.specs.effective import effective_spec
from swarm.specs.scheduling.modes import canary_percent, is_job
from swarm.specs.services import SECTIONS
from swarm.specs.storage.roles import record_in_force
from swarm.specs.syntax import wording
from swarm.specs.syntax.setting import Section
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.wording import words
from orchestrator.wording.encryption import connection_fields
from orchestrator.wording.settings import sections_of

_WIDTH = 20


def field_line(name: str, value: str, indent: int = 0) -> str:
    value = value.replace("\n", f"\n{' ' * (_WIDTH + 1)}")  # further lines must not look like other fields
    return f"{' ' * indent}{name + ':':<{max(1, _WIDTH - indent)}} {value}".rstrip()


def label_lines(labels: Mapping[str, str], name: str = "Labels") -> Iterator[str]:
    if labels:
        yield f"{name}:"
        for key in sorted(labels):
            yield f" {key}={labels[key]}".replace("\n", "\n  ")


def service_lines(summary: control.ServiceSummary, names: Mapping[str, str]) -> Iterator[str]:
    """All settings of a service that are set. `names` maps the ids of the objects that it uses to their names."""
    service, spec = summary.service, effective_spec(summary)
    yield field_line("ID", service.id)
    yield from _section(SECTIONS[0], spec, names)
    if is_job(spec):
        yield field_line("Completed", f"{summary.completed} of {summary.desired}, {summary.running} running")
        yield from _runs(service)
    else:
        yield field_line("Running", f"{summary.running} of {summary.desired}, {summary.healthy} healthy")
    if kept := describe_record(record_in_force(service.earlier_role, service.spec)):
        yield field_line("Kept by an upgrade", kept)
    if service.scaling.reason:
        yield field_line("Last scaled for", service.scaling.reason)
    if service.update_status.state:
        yield from _update_status(service.update_status)
    if service.HasField("canary"):
        yield from _canary(summary)
    for section in sections_of(spec)[1:]:
        yield from _section(section, spec, names)
    for address in service.virtual_ips:
        yield field_line("Virtual IP", f"{address.address} ({names.get(address.network_id, address.network_id)})")


def _section(section: Section, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterator[str]:
    lines = [field_line(title, text, 1 if section.title else 0) for title, text in section.lines(spec, names)]
    if lines and section.title:
        yield f"{section.title}:"
    yield from lines


def _runs(service: types.Service) -> Iterator[str]:
    if service.runs:
        yield "Runs:"
    for run in service.runs:
        yield field_line(
            str(run.number), "skipped by a rollback of its stack" if run.skipped else ", ".join(_run(run)), 1
        )
    if service.schedule_status.HasField("missed"):
        yield field_line("Missed", f"runs planned from {moment(service.schedule_status.missed)} on came too late")


def _run(run: types.JobRun) -> Iterator[str]:
    late = seconds_of(run.started_at) - seconds_of(run.planned_at)
    if not run.HasField("planned_at"):
        yield f"started {moment(run.started_at)}"
    else:
        yield f"planned {moment(run.planned_at)}"
        if late >= 1:
            yield f"started {wording.duration(round(late))} late"
    if not run.HasField("ended_at"):
        yield "running"
        return
    failure = "timed out" if run.timed_out else "failed"
    end = "replaced by a later run" if run.replaced else failure if run.failed else "complete"
    yield f"{end} after {wording.duration(round(seconds_of(run.ended_at) - seconds_of(run.started_at)))}"


def _update_status(status: types.UpdateStatus) -> Iterator[str]:
    yield "Update status:"
    yield field_line("State", words.enum_word(types.UpdateState.DESCRIPTOR, status.state), 1)
    if status.HasField("started_at"):
        yield field_line("Started", moment(status.started_at), 1)
    if status.HasField("completed_at"):
        yield field_line("Completed", moment(status.completed_at), 1)
    if status.message:
        yield field_line("Message", status.message, 1)


def _canary(summary: control.ServiceSummary) -> Iterator[str]:
    canary = summary.service.canary
    yield "Canary:"
    yield field_line("Revision", f"{canary.revision} ({canary.image})", 1)
    yield field_line("Running", f"{summary.canary_running} of {canary.tasks}", 1)
    if summary.service.spec.routes:
        yield field_line("Share", f"{canary_percent(summary.service)} % of the requests", 1)
    yield field_line("Started", moment(canary.started_at), 1)
    if canary.failure:
        yield field_line("Paused", canary.failure, 1)


def moment(value: object) -> str:
    return rfc3339(value.seconds, 0)  # type: ignore[attr-defined]


def node_lines(node: types.Node, manager_status: str = "", nodes: Sequence[types.Node] = ()) -> Iterator[str]:  # noqa: C901
    """The lines that describe a node. `manager_status` is Leader, Reachable or Unreachable, and empty for a worker.

    Only a node behind NAT needs `nodes`, the list of all nodes."""
    description = node.description
    yield field_line("ID", node.id)
    if node.spec.name:
        yield field_line("Name", node.spec.name)
    yield from label_lines(node.spec.labels)
    yield field_line("Hostname", description.hostname)
    if node.meta.HasField("created_at"):
        yield field_line("Joined at", moment(node.meta.created_at))
    yield "Status:"
    yield field_line("State", words.enum_word(types.NodeState.DESCRIPTOR, node.status.state).capitalize(), 1)
    if unfit := why_unfit(node):
        yield field_line("Unfit", unfit, 1)
    if node.status.message not in ("", unfit):
        yield field_line("Message", node.status.message, 1)
    availability = words.enum_word(types.Availability.DESCRIPTOR, node.spec.availability) or "active"
    yield field_line("Availability", availability.capitalize(), 1)
    yield field_line("Role", words.enum_word(types.NodeRole.DESCRIPTOR, node.role), 1)
    yield field_line("Address", description.address, 1)
    for address in description.proxy_addresses:
        yield field_line("Floating address", address, 1)
    for conflict in description.port_conflicts:
        protocol = words.enum_word(types.PortProtocol.DESCRIPTOR, conflict.protocol)
        yield field_line("Port not published", f"{conflict.port}/{protocol}, used by {conflict.program}", 1)
    if connection := [field_line(name, value, 1) for name, value in connection_fields(node, nodes)]:
        yield "Connection:"
        yield from connection
    if node.HasField("manager"):
        yield "Manager:"
        if manager_status:
            yield field_line("Status", manager_status, 1)
        yield field_line("Raft address", node.manager.address, 1)
    yield "Platform:"
    yield field_line("System", f"{description.os} {description.architecture}, kernel {description.kernel}", 1)
    yield field_line("Version", description.engine_version, 1)
    yield "Resources:"
    yield field_line("CPUs", words.cpus(description.resources.nano_cpus), 1)
    yield field_line("Memory", words.memory(description.resources.memory_bytes), 1)
    for resource in description.resources.generic:
        yield field_line(resource.kind, ", ".join(resource.ids) or str(resource.count), 1)
        if resource.aliases:
            yield field_line("Other names", ", ".join(resource.aliases), 2)
    yield from label_lines(description.engine_labels, "Engine labels")


def network_lines(response: control.GetNetworkResponse) -> Iterator[str]:
    """A network and the tasks that are attached to it."""
    network = response.network
    yield field_line("ID", network.id)
    yield field_line("Name", network.spec.name)
    yield from label_lines(network.spec.labels)
    yield field_line("Driver", network.spec.driver or "overlay")
    yield field_line("Subnet", network.subnet)
    yield field_line("Gateway", network.gateway)
    if network.spec.ip_range:
        yield field_line("IP range", network.spec.ip_range)
    if network.spec.aux_addresses:
        yield field_line("Reserved", ", ".join(sorted(network.spec.aux_addresses.values())))
    yield field_line("VXLAN id", str(network.vni))
    yield field_line("Encrypted", "yes" if network.encrypted else "no")
    flags = [name for name in ("internal", "attachable", "ingress") if getattr(network.spec, name)]
    if flags:
        yield field_line("Flags", ", ".join(flags))
    if response.tasks:
        yield "Tasks:"
    for task in response.tasks:
        address = next((one.address for one in task.attachments if one.network_id == network.id), "")
        yield field_line(f"{task.service_name}.{task.slot or task.node_id[:12]}", address, 1)
