"""The CPU, memory and disk usage of nodes and tasks."""

import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from swarm.basics.errors import SwarmError
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types
from swarm.v1.monitoring_pb2 import UsageHistory, UsageHistoryRequest

from orchestrator.client.calls import ALL_NODES_TIMEOUT
from orchestrator.console.health import BAD, GOOD, WAIT
from orchestrator.console.markup import Markup, tag
from orchestrator.wording import words

if TYPE_CHECKING:
    from swarm.v1.control_pb2 import TaskNames
    from swarm.v1.inside_pb2_grpc import InsideStub

    from orchestrator.client.caller import Caller
    from orchestrator.client.session import Session


PERIOD = 30.0  # seconds between two measurements while a page is open
SAMPLE_SECONDS = 2.0  # seconds over which CPU usage is measured
STEP = 5  # percent; smaller changes would redraw the first page for nothing
HIGH, FULL = 75, 90  # percent


class Share(NamedTuple):
    """How much of something is used."""

    used: float
    size: float

    @property
    def percent(self) -> int:
        return round(100 * self.used / self.size) if self.size else 0


@dataclass(frozen=True)
class MeasuredHost:
    """What a node uses, with all its processes."""

    cpus: Share
    memory: Share  # bytes
    disk: Share


def cpu_count(cpus: float) -> str:
    return f"{cpus:.1f}" if cpus >= 0.1 else f"{cpus:.2f}" if cpus >= 0.01 else "<0.01"


class TaskUsage(NamedTuple):
    """What tasks use."""

    cpus: float = 0.0
    memory: int = 0

    def __str__(self) -> str:
        return f"{cpu_count(self.cpus)} CPUs, {words.size(float(f'{self.memory:.2g}'))}"


@dataclass(frozen=True)
class Usage:
    hosts: Mapping[str, MeasuredHost] = field(default_factory=dict)  # by node id
    tasks: Mapping[str, TaskUsage] = field(default_factory=dict)  # by task id

    def of_host(self, node: types.Node) -> MeasuredHost | None:
        """The measured usage of a node's host, or None if the node has gone down since."""
        return None if node.status.state == types.NODE_STATE_DOWN else self.hosts.get(node.id)

    def of(self, tasks: Iterable[tuple[types.Task, TaskNames]]) -> TaskUsage | None:
        """What those of the tasks that still run use together. None if nothing is known of them."""
        ids = (
            task.id for task, names in tasks if task.status.state <= types.TASK_STATE_RUNNING and not names.node_problem
        )
        known = [self.tasks[id_] for id_ in ids if id_ in self.tasks]
        return TaskUsage(sum(use.cpus for use in known), sum(use.memory for use in known)) if known else None


def measure(managers: Caller[InsideStub]) -> Usage:
    request = inside.LookRequest(hosts=True)
    before = managers.call(lambda stub: stub.Look, request, timeout=ALL_NODES_TIMEOUT)
    time.sleep(SAMPLE_SECONDS)
    return between(before, managers.call(lambda stub: stub.Look, request, timeout=ALL_NODES_TIMEOUT))


def read_history(session: Session, service_id: str = "", node: str = "") -> UsageHistory:
    """The figures of a service or a node in the last hours, or in `missing` why there are none."""
    request = UsageHistoryRequest(service_id=service_id, node=node)
    try:
        return session.overview().call(lambda stub: stub.GetUsageHistory, request, timeout=ALL_NODES_TIMEOUT)
    except SwarmError as error:
        return UsageHistory(missing=[str(error)])


def between(before: inside.LookResponse, now: inside.LookResponse) -> Usage:
    """Measures CPU usage since `before`. Leaves out nodes and tasks that `before` lacks."""
    hosts, tasks = {each.node_id: each for each in before.hosts}, {each.task_id: each for each in before.tasks}
    return Usage(
        {
            each.node_id: MeasuredHost(
                Share(_cpus(hosts[each.node_id], each), each.cpus),
                Share(each.memory_bytes, each.memory_limit),
                Share(each.disk_bytes, each.disk_limit),
            )
            for each in now.hosts
            if each.node_id in hosts
        },
        {
            each.task_id: TaskUsage(_cpus(tasks[each.task_id], each), each.memory_bytes)
            for each in now.tasks
            if each.task_id in tasks
        },
    )


def _cpus(before: inside.HostUsage | inside.TaskUsage, now: inside.HostUsage | inside.TaskUsage) -> float:
    passed = now.at - before.at
    return max(0.0, now.cpu_seconds - before.cpu_seconds) / passed if passed > 0 else 0.0


def meters(host: MeasuredHost | None, *, exact: bool = False) -> Markup | None:
    """The bars of a node. `exact` adds the amounts."""
    return None if host is None else tag("ul", *_bars(host, exact), class_="meters")


def _bars(host: MeasuredHost, exact: bool) -> Iterator[Markup]:
    cpus = f"{cpu_count(host.cpus.used)} of {host.cpus.size:g}"
    memory, disk = (f"{words.size(share.used)} of {words.size(share.size)}" for share in (host.memory, host.disk))
    for name, share, amount in (("CPU", host.cpus, cpus), ("Memory", host.memory, memory), ("Disk", host.disk, disk)):
        percent = share.percent if exact else STEP * round(share.percent / STEP)
        kind = BAD if share.percent >= FULL else WAIT if share.percent >= HIGH else GOOD
        bar = tag("rect", width=min(100, percent), height=4, class_=kind)
        yield tag(
            "li",
            tag("span", name),
            " ",
            tag("b", f"{percent}%"),
            tag("span", f" {amount}") if exact else None,
            tag("svg", bar, viewBox="0 0 100 4", preserveAspectRatio="none", aria_hidden="true"),
        )
