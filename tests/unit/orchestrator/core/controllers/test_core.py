"""A change costs the leader what it touches. The tests count executed lines of Python, which no machine changes."""

import sys
from collections import Counter
from unittest import mock

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api import lists
from orchestrator.core.services.changes import update_service
from orchestrator.core.services.verdicts import MAX_FAILURES_IN_A_ROW
from orchestrator.core.store import SetTaskStatus, Update, copy_of
from orchestrator.core.store.states import is_serving
from tests.bench.scale.placing import Leader


def lines_of(work):
    lines = 0

    def trace(frame, event, argument):
        nonlocal lines
        lines += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return lines


def obeyed(leader):
    """What the agents report when they have reached the desired state."""
    tasks = [
        task for task in leader.snapshot.tasks if task.status.state < min(task.desired_state, types.TASK_STATE_COMPLETE)
    ]
    return [SetTaskStatus(task.id, types.TaskStatus(state=task.desired_state)) for task in tasks]


def lost(node):
    node = copy_of(node)
    node.status.state, node.status.since.seconds = types.NODE_STATE_DOWN, 10**6
    return Update(node)


def crash(leader, node_ids):
    """The running tasks of these nodes fail, and each node reports by itself."""
    failed = types.TaskStatus(state=types.TASK_STATE_FAILED, error="exit code 1")
    old = [[task for task in leader.snapshot.tasks.on_node(id_) if is_serving(task)] for id_ in node_ids]
    for tasks in old:
        leader.commit([SetTaskStatus(task.id, failed) for task in tasks])
    leader.now += 20  # the backoff
    leader.commit(leader.core.decide(leader.snapshot, leader.now, leader.now).changes)
    leader.commit(obeyed(leader))


def crash_everywhere(leader):
    crash(leader, sorted(leader.snapshot.nodes.ids()))


def loads(leader):
    return Counter(task.node_id for task in leader.snapshot.tasks if is_serving(task))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hosts", "replicas"), [(2, 20), (3, 31), (10, 95), pytest.param(50, 500, marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("crashes", [1, 2, 4, 6])
def test_a_service_that_failed_everywhere_is_spread_as_before(hosts, replicas, crashes):
    """For example while its database was away. Its tasks used to gather on the node with the fewest failures."""
    leader = Leader(hosts)
    leader.create("web", replicas)
    leader.commit(obeyed(leader))
    for _ in range(crashes):
        crash_everywhere(leader)
    assert loads(leader).total() == replicas
    assert max(loads(leader).values()) <= replicas / hosts + 2


@pytest.mark.parametrize(
    ("hosts", "replicas", "broken"), [(2, 1, 1), (2, 20, 1), (2, 200, 1), (3, 30, 1), (20, 100, 5)]
)
def test_a_service_leaves_the_nodes_on_which_it_always_fails(hosts, replicas, broken):
    leader, broken = Leader(hosts), {f"n{number}" for number in range(broken)}
    leader.create("web", replicas)
    leader.commit(obeyed(leader))
    for _ in range(MAX_FAILURES_IN_A_ROW - 1):  # or `service create` would give up
        crash(leader, sorted(broken))
    assert loads(leader).total() == replicas
    assert not broken & set(loads(leader))


def costs(hosts):
    """By kind of change, in a swarm with ten tasks of one service on each host, and a global service."""
    leader, found = Leader(hosts), {}

    def note(what, changes):
        found[what] = lines_of(lambda: leader.commit(changes))

    def failure(name):
        tasks = leader.snapshot.tasks.of_service(leader.snapshot.services.by_name(name).id)
        running = min(task.id for task in tasks if task.status.state == types.TASK_STATE_RUNNING)
        return [SetTaskStatus(running, types.TaskStatus(state=types.TASK_STATE_FAILED))]

    leader.create("exporter", None)
    found["a new task"] = lines_of(lambda: leader.create("web", 10 * hosts)) / (10 * hosts)
    note("a task starts", [next(each for each in obeyed(leader) if leader.snapshot.tasks[each.task_id].slot)])
    leader.commit(obeyed(leader))
    leader.commit(failure("web"))  # the scheduler counts the nodes again on which tasks have started
    note("a task fails", failure("web"))
    note("a global task fails", failure("exporter"))
    note("a node is lost", [lost(leader.snapshot.nodes["n3"])])
    leader.create("small", 1)
    found["a small service is created"] = lines_of(lambda: leader.create("another", 1))
    web = control.ListRequest(filters=[control.Filter(key="name", value="web")])
    found["service ls"] = lines_of(lambda: lists.list_services(leader.snapshot, web))
    page = control.ListTasksRequest(filters=[control.Filter(key="service", value="web")], page_size=100)
    found["a page of tasks"] = lines_of(lambda: lists.list_tasks(leader.snapshot, page, leader.now))

    crash_everywhere(leader)
    leader.now += 600
    leader.commit(failure("web"))
    note("a task fails long after all have failed", failure("web"))
    found["service ls long after that"] = lines_of(lambda: lists.list_services(leader.snapshot, web))

    crash(leader, [])  # restarts the failed tasks, because an update stops no task while others are down
    leader.now += 60
    service = leader.snapshot.services.by_name("web")
    spec = copy_of(service).spec
    spec.task.container.image = "newer"
    leader.commit(update_service(leader.snapshot, service, spec, service.meta.version, ids=leader.ids).changes)
    for step in ("prepared", "stopped", "started"):
        note(f"a task of an update is {step}", obeyed(leader))
    return found


@pytest.mark.slow
def test_a_change_costs_as_much_with_200_hosts_as_with_20():
    small, large = costs(20), costs(200)
    assert min(small.values()) > 100
    assert {what: (small[what], lines) for what, lines in large.items() if lines > 1.25 * small[what]} == {}


@pytest.mark.slow
def test_a_new_service_costs_as_much_beside_500_others_as_beside_5():
    def cost(services):
        leader = Leader(10)
        for number in range(services):
            leader.create(f"s{number}", 0)
        leader.create("first", 1)
        return lines_of(lambda: leader.create("web", 1))

    assert cost(500) < 1.25 * cost(5)


@pytest.mark.slow
def test_the_loss_of_many_nodes_looks_at_the_services_once():
    def cost(nodes):
        leader = Leader(100)
        for number in range(200):
            leader.create(f"s{number}", 0)
        return lines_of(lambda: leader.commit([lost(leader.snapshot.nodes[f"n{each}"]) for each in range(nodes)]))

    assert (cost(100) - cost(1)) / 99 < cost(1) / 4


@pytest.mark.slow
def test_services_share_a_round_and_a_small_one_does_not_wait_for_large_ones():
    leader, together = Leader(5), []
    with mock.patch.object(leader, "commit", together.extend):
        for name, replicas in (("a", 500), ("b", 500), ("small", 3), ("c", 500)):
            leader.create(name, replicas)
    leader.commit(together)
    rounds = Counter(task.meta.created_index for task in leader.snapshot.tasks)
    assert rounds.total() == 1503 and max(rounds.values()) == 200
    assert {task.meta.created_index for task in leader.snapshot.tasks if task.service_name == "small"} == {min(rounds)}


@pytest.mark.parametrize(("has_volume", "meanwhile", "later"), [(False, [2], [2]), (True, [], [1])])
def test_a_service_with_data_waits_for_its_slot_if_it_is_scaled_down_and_up_at_once(has_volume, meanwhile, later):
    """Another slot would begin with an empty volume on another node."""
    leader = Leader(3)
    leader.create("db", 0)

    def scale(replicas):
        service = leader.snapshot.services.by_name("db")
        spec = copy_of(service.spec)
        spec.mode.replicated.replicas = replicas
        if has_volume and not spec.task.container.mounts:
            spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
        leader.commit(update_service(leader.snapshot, service, spec, service.meta.version, ids=leader.ids).changes)

    def wanted_slots():
        return [task.slot for task in leader.snapshot.tasks if task.desired_state == types.TASK_STATE_RUNNING]

    scale(1)
    leader.commit(obeyed(leader))
    scale(0)
    scale(1)
    assert wanted_slots() == meanwhile
    leader.commit(obeyed(leader))
    assert wanted_slots() == later
