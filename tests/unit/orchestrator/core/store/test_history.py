"""The events that the store derives from what it applies, and how it keeps them."""

import asyncio

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Remove, SetTaskStatus, Store, Transactions, Update, copy_of, history, kinds
from tests.support.clock import ManualClock
from tests.support.consensus import LocalConsensus
from tests.support.managers.stored_objects import network, node, service, task


class Bench:
    def __init__(self) -> None:
        self.store = Store()
        self.log = LocalConsensus(self.store)
        self.clock = ManualClock()
        self.commit = Transactions(self.log, self.store, proposer="m1", clock=self.clock).commit

    def events(self, after: int = 0) -> list[types.Event]:
        return [types.Event.FromString(data) for data in self.store.history.serialized_after(after)]

    def emitted(self, after: int = 0) -> list[str]:
        """`service create a` and the attributes beside the name."""
        shown = []
        for event in self.events(after):
            rest = " ".join(f"{key}={value}" for key, value in sorted(event.attributes.items()) if key != "name")
            shown.append(f"{event.type} {event.action} {event.attributes['name']} {rest}".strip())
        return shown


@pytest.fixture
def bench() -> Bench:
    return Bench()


async def test_objects_are_created_updated_and_removed(bench: Bench) -> None:
    await bench.commit([Create(service("web")), Create(network("net")), Create(node("n1", "w1"))])
    changed = copy_of(bench.store.snapshot().services["web"])
    changed.spec.mode.replicated.replicas = 3
    await bench.commit([Update(changed)])
    allocated = copy_of(bench.store.snapshot().networks["net"])
    allocated.vni = 4097  # the managers' own work is no event
    await bench.commit([Update(allocated)])
    removing = copy_of(bench.store.snapshot().services["web"])
    removing.removing = True
    await bench.commit([Update(removing)])
    await bench.commit([Remove(kinds.SERVICE, "web"), Remove(kinds.NETWORK, "net")])
    assert bench.emitted() == [
        "service create web",
        "network create net",
        "node create w1",
        "service update web replicas.new=3 replicas.old=",
        "service remove web",
        "network remove net",
    ]


async def test_a_node_says_what_changed(bench: Bench) -> None:
    await bench.commit([Create(node("n1", "w1"))])
    for state, message in ((types.NODE_STATE_READY, ""), (types.NODE_STATE_DOWN, "no heartbeat for 3 s")):
        changed = copy_of(bench.store.snapshot().nodes["n1"])
        changed.status.state, changed.status.message = state, message
        await bench.commit([Update(changed)])
    assert bench.emitted(after=1) == [
        "node update w1 state.new=ready state.old=unknown",
        "node update w1 reason=no heartbeat for 3 s state.new=down state.old=ready",
    ]


async def test_each_repair_of_a_host_is_one_event(bench: Bench) -> None:
    await bench.commit([Create(node("n1", "w1"))])
    for at, reason in ((1, "gone"), (1, "gone"), (2, "gone"), (0, "")):  # a new agent has repaired nothing
        changed = copy_of(bench.store.snapshot().nodes["n1"])
        changed.description.last_repair.at.seconds, changed.description.last_repair.reason = at, reason
        await bench.commit([Update(changed)])
    assert bench.emitted(after=1) == ["node repair w1 reason=gone"] * 2


async def test_a_task_starts_fails_and_runs_out_of_memory(bench: Bench) -> None:
    made = task("t1", slot=2, node_id="n1", state=types.TASK_STATE_ASSIGNED)
    made.service_name = "web"
    await bench.commit([Create(node("n1", "w1")), Create(made)])
    running = types.TaskStatus(state=types.TASK_STATE_RUNNING)
    failed = types.TaskStatus(state=types.TASK_STATE_FAILED, error="exit code 137 (out of memory)")
    failed.container.exit_code, failed.container.out_of_memory = 137, True
    for status in (types.TaskStatus(state=types.TASK_STATE_PREPARING), running, running, failed, failed):
        await bench.commit([SetTaskStatus("t1", status)])
    assert bench.emitted(after=1) == [
        "task start web.2 node=w1 service=web",
        "task oom web.2 node=w1 service=web",
        "task die web.2 error=exit code 137 (out of memory) exitCode=137 node=w1 service=web",
    ]


async def test_another_member_has_the_same_history_from_a_snapshot_and_the_later_log(bench: Bench) -> None:
    await bench.commit([Create(service("a"))])
    await bench.commit([], events=[types.Event(type="task", action="attach", id="t1", attributes={"name": "a.1"})])
    stream = list(bench.store.capture()())
    await bench.commit([Create(service("b"))])
    other = Store()
    other.restore(2, stream)
    other.apply(3, bench.log.entries[2])
    assert other.history.serialized_after(0) == bench.store.history.serialized_after(0)
    assert bench.emitted() == ["service create a", "task attach a.1", "service create b"]
    assert [event.index for event in bench.events()] == [1, 2, 3]


async def test_frequent_events_do_not_displace_rare_ones(bench: Bench) -> None:
    await bench.commit([Create(network("rare"))])
    actions = [f"exec_start: {number}" for number in range(history.MAX_EVENTS + 2)]
    await bench.commit([], events=[types.Event(type="task", action=each, attributes={"name": "x"}) for each in actions])
    assert bench.emitted() == ["network create rare", *(f"task {action} x" for action in actions[2:])]


async def test_a_waiter_for_updates_is_woken_by_entries_without_changes(bench: Bench) -> None:
    with bench.store.history.watch_for_events() as updates:
        await bench.commit([], events=[types.Event(type="node", action="update")])
        await asyncio.wait_for(updates.wait(), 20)
