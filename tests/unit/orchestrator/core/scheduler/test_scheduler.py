"""The scheduler: where tasks are placed, and why a task stays pending."""

from collections import Counter

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.feature_levels import OLDEST, SUPPORTED, Need
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    MOUNT_TYPE_VOLUME,
    NODE_STATE_DOWN,
    TASK_STATE_COMPLETE,
    TASK_STATE_FAILED,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    TASK_STATE_SHUTDOWN,
    Node,
    Service,
    ServiceRevision,
    Task,
    TaskStatus,
)

from orchestrator.core.queries import node_filters as filters
from orchestrator.core.store import Create, SetTaskStatus, Snapshot, Update
from tests.support.managers.stored_objects import snapshot
from tests.support.snapshots.scheduling import GIB, message, node, places, revision, run, task


def with_full_disk(id_: str) -> Node:
    made = node(id_)
    made.description.problems.add(kind="disk-full", problem="has a full disk")
    return made


def test_tasks_are_spread_over_the_nodes() -> None:
    web = revision()
    snap, _ = run(snapshot(web, *(node(f"n{n}") for n in range(1, 5)), *(task(slot, web) for slot in range(1, 11))))
    assert sorted(Counter(places(snap).values()).values()) == [2, 2, 3, 3]


def test_the_services_own_tasks_count_before_those_of_others() -> None:
    web, other = revision(), revision("other")
    crowd = [task(slot, other, on="n1", state=TASK_STATE_RUNNING) for slot in range(1, 6)]
    mine = task(1, web, on="n2", state=TASK_STATE_RUNNING)
    snap, _ = run(snapshot(web, other, node("n1"), node("n2"), mine, *crowd, task(2, web), task(3, web)))
    assert places(snap) == {2: "n1", 3: "n2"}


def short_of_memory(id_: str, shortage: int) -> Node:
    made = node(id_)
    made.description.memory_shortage = shortage
    return made


def test_nodes_with_free_memory_come_first_but_replicas_still_spread_and_nothing_moves() -> None:
    web, other = revision(), revision("other")
    nodes = short_of_memory("n1", 3), short_of_memory("n2", 1), node("n3")
    crowd = [task(slot, other, on=on, state=TASK_STATE_RUNNING) for slot, on in enumerate(("n1", "n3", "n3"), 1)]
    snap, changes = run(snapshot(web, other, *nodes, *crowd, *(task(slot, web) for slot in range(1, 5))))
    assert places(snap) == {1: "n3", 2: "n2", 3: "n1", 4: "n3"} and len(changes) == 4


def test_tasks_cannot_reserve_the_hosts_own_memory() -> None:
    web, small = revision(memory=2 * GIB), node("n1")
    small.description.memory_reserve_bytes = GIB // 2
    snap, _ = run(snapshot(web, small, task(1, web), task(2, web)))
    assert places(snap) == {1: "n1"} and "1.5" in message(snap)


def sharing(service: str, source: str = "files", **options: str) -> tuple[ServiceRevision, Service]:
    """A service with a volume."""
    made = revision(service)
    volume = made.spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=source, target="/files").volume
    volume.spec.options.update(options)
    return made, Service(id=service, spec=made.spec)


def test_services_with_the_same_volume_run_on_the_same_node() -> None:
    (app, app_service), (web, web_service), (db, db_service) = sharing("app"), sharing("web"), sharing("db", "rows")
    objects = (app, app_service, web, web_service, db, db_service, *(node(f"n{n}") for n in range(1, 4)))
    snap, _ = run(snapshot(*objects, task(1, app), task(2, web), task(3, web), task(4, db)))
    chosen = places(snap)
    assert chosen[1] == chosen[2] == chosen[3] != chosen[4]

    elsewhere = task(1, app, on="n3", state=TASK_STATE_RUNNING)  # on the node that comes last otherwise
    assert places(run(snapshot(*objects, elsewhere, task(2, web)))[0]) == {2: "n3"}


def test_a_task_stays_with_the_volume_that_a_container_has_filled_though_it_was_never_healthy() -> None:
    db, service = sharing("db")
    failed = [task(1, db, on="n2", state=TASK_STATE_FAILED, suffix=f"-{n}") for n in range(4)]
    snap, _ = run(snapshot(db, service, node("n1"), node("n2"), *failed, task(1, db, suffix="-9", failures=4)))
    assert places(snap) == {1: "n2"}


def test_a_task_waits_until_its_predecessor_no_longer_writes_to_the_volume() -> None:
    """The node was lost for a while. It is back, and still stops the old task."""
    db, service = sharing("db")
    old = task(1, db, on="n2", state=TASK_STATE_RUNNING, desired=TASK_STATE_SHUTDOWN)
    old.status.running_since.seconds = 900
    objects = db, service, node("n1"), node("n2"), task(1, db, suffix="-2")
    snap, _ = run(snapshot(*objects, old))
    assert places(snap) == {} and message(snap) == "waits for its old task on host-n2 to stop"
    old.status.state = TASK_STATE_SHUTDOWN
    assert places(run(snapshot(*objects, old))[0]) == {1: "n2"}


def test_a_volume_that_the_slot_has_not_used_yet_binds_it_to_no_node() -> None:
    before, (db, service) = revision("db", 1), sharing("db")
    db.id = "db-2"
    ended = task(1, before, on="n1", state=TASK_STATE_FAILED)
    snap, _ = run(
        snapshot(before, db, service, node("n1", availability=AVAILABILITY_DRAIN), node("n2"), ended, task(1, db))
    )
    assert places(snap) == {1: "n2"}


def test_a_service_follows_the_job_that_prepared_its_volume() -> None:
    (job, job_service), (web, web_service) = sharing("job"), sharing("web")
    done = task(1, job, on="n2", state=TASK_STATE_COMPLETE)
    done.status.running_since.seconds = 1000
    snap, _ = run(snapshot(job, job_service, web, web_service, node("n1"), node("n2"), done, task(2, web)))
    assert places(snap) == {2: "n2"}


def test_a_volume_that_all_nodes_mount_from_elsewhere_binds_services_to_no_node() -> None:
    nfs = {"type": "nfs", "device": ":/files"}
    (app, app_service), (web, web_service) = sharing("app", **nfs), sharing("web", **nfs)
    running = task(1, app, on="n1", state=TASK_STATE_RUNNING)
    snap, _ = run(snapshot(app, app_service, web, web_service, node("n1"), node("n2"), running, task(2, web)))
    assert places(snap) == {2: "n2"}


def test_a_full_disk_keeps_new_tasks_away_but_not_those_whose_data_is_there() -> None:
    web, (db, service) = revision(), sharing("db")
    ended = task(2, db, on="n1", state=TASK_STATE_FAILED)
    nodes = with_full_disk("n1"), node("n2")
    snap, _ = run(snapshot(web, db, service, *nodes, ended, task(1, web), task(2, db, suffix="-2"), task(3, db)))
    assert places(snap) == {1: "n2", 2: "n1", 3: "n2"}


def test_ended_tasks_hold_nothing() -> None:
    web = revision(memory=3 * GIB)
    ended = task(1, web, on="n1", state=TASK_STATE_FAILED)
    snap, _ = run(snapshot(web, node("n1"), ended, task(2, web)))
    assert places(snap) == {2: "n1"}


def test_what_does_not_fit_waits_and_says_why() -> None:
    web = revision(memory=GIB)
    nodes = [
        node("n1", availability=AVAILABILITY_DRAIN),
        node("n2", availability=AVAILABILITY_DRAIN),
        node("n3", memory=512 << 20),
    ]
    snap, changes = run(snapshot(web, *nodes, task(1, web)))
    assert message(snap) == (
        "no suitable node: 2 nodes are drained, 1 node has too little memory (1 GiB wanted, 512 MiB free)"
    )
    assert isinstance(changes[0], SetTaskStatus)
    assert run(snap)[1] == [], "the same message is not written twice"


@pytest.mark.parametrize(
    ("nodes", "sentence"),
    [
        ([], "the swarm has no nodes"),
        ([node("n1", state=NODE_STATE_DOWN), node("n2", state=NODE_STATE_DOWN)], "2 nodes are not ready"),
        ([node("n1", availability=AVAILABILITY_PAUSE)], "1 node is paused"),
        ([with_full_disk("n1")], "1 node has a full disk"),
        ([node("n1", cpus=0.5)], "1 node has too little CPU (1 wanted, 0.5 free)"),
        ([node("n1", zone="b")], "1 node does not meet the constraint (node.labels.zone == a)"),
    ],
)
def test_each_filter_explains_itself(nodes: list[Node], sentence: str) -> None:
    web = revision(cpus=1)
    web.spec.task.placement.constraints.append("node.labels.zone == a")
    for found in nodes:
        if not found.spec.labels:
            found.spec.labels["zone"] = "a"
    snap, _ = run(snapshot(web, *nodes, task(1, web)))
    assert message(snap) == f"no suitable node: {sentence}"


@pytest.mark.parametrize(
    ("constraint", "expected"),
    [
        ("node.id == n1", {"n1"}),
        ("node.id != n1", {"n2", "n3"}),
        ("node.hostname==HOST-N2", {"n2"}),
        ("node.role == manager", {"n3"}),
        ("node.role != manager", {"n1", "n2"}),
        ("node.labels.zone == a", {"n2"}),
        ("node.labels.zone != a", {"n1", "n3"}),
        ("engine.labels.disk == ssd", {"n1"}),
        ("node.platform.arch == arm64", set()),
        ("node.platform.arch == x86_64", {"n1", "n2", "n3"}),  # as Docker calls amd64
        ("node.platform.arch != x86_64", set()),
        ("node.platform.os == linux", {"n1", "n2", "n3"}),
    ],
)
def test_constraints(constraint: str, expected: set[str]) -> None:
    web = revision()
    web.spec.task.placement.constraints.append(constraint)
    nodes = [node("n1"), node("n2", zone="a"), node("n3", manager=True)]
    snap, _ = run(snapshot(web, *nodes, *(task(slot, web) for slot in range(1, 7))))
    assert set(places(snap).values()) == expected


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        (["linux/amd64"], {"n1", "n4"}),
        (["linux/arm64"], {"n2", "n3", "n4"}),
        (["linux/arm64", "linux/amd64"], {"n1", "n2", "n3", "n4"}),
        (["linux/aarch64"], {"n2", "n3", "n4"}),
        (["/arm64"], {"n2", "n3", "n4"}),
        (["linux/"], {"n1", "n2", "n3", "n4"}),
        (["linux/386"], {"n1", "n4"}),  # 64-bit CPUs run it, too
        (["linux/s390x", "windows/amd64"], {"n4"}),
        ([], {"n1", "n2", "n3", "n4"}),
    ],
)
def test_tasks_go_to_nodes_that_can_run_the_image(image: list[str], expected: set[str]) -> None:
    web = revision()
    for system, _, architecture in (platform.partition("/") for platform in image):
        web.spec.task.placement.platforms.add(os=system, architecture=architecture)
    nodes = [
        node("n1"),
        node("n2", architecture="arm64"),
        node("n3", architecture="aarch64"),
        node("n4", architecture=""),  # an agent that does not report it
    ]
    snap, _ = run(snapshot(web, *nodes, *(task(slot, web) for slot in range(1, 9))))
    assert set(places(snap).values()) == expected


def test_a_task_whose_image_fits_no_node_says_which_platforms_there_are() -> None:
    web = revision()
    web.spec.task.placement.platforms.add(os="linux", architecture="s390x")
    web.spec.task.placement.platforms.add(os="linux", architecture="arm64")
    snap, _ = run(snapshot(web, node("n1"), node("n2"), node("n3", architecture="arm"), task(1, web)))
    assert message(snap) == (
        "no suitable node: 3 nodes have an unsupported platform "
        "(linux/amd64, linux/arm; the image has linux/arm64, linux/s390x)"
    )


@pytest.mark.parametrize("text", ["", "zone", "node.zone == a", "node.labels. == a", "node.id = a", "node.id == "])
def test_malformed_constraints_are_refused(text: str) -> None:
    with pytest.raises(InvalidArgument):
        parse_constraint(text)


def test_a_constraint_with_many_spaces_is_understood_at_once() -> None:
    """If the time grew with the square of the spaces, this would take hours, and a leader would stand still as long."""
    assert parse_constraint(f"  node.labels.zone  ==  a{' ' * 5_000_000}b ").value == f"a{' ' * 5_000_000}b"


def test_preferences_spread_over_labels_before_nodes() -> None:
    web = revision()
    web.spec.task.placement.spread.append("node.labels.zone")
    nodes = [node("n1", zone="a"), *(node(f"n{number}", zone="b") for number in range(2, 6))]
    snap, _ = run(snapshot(web, *nodes, *(task(slot, web) for slot in range(1, 9))))
    assert Counter(places(snap).values()) == {"n1": 4, "n2": 1, "n3": 1, "n4": 1, "n5": 1}


def test_a_full_branch_gives_way_to_the_others() -> None:
    web = revision(memory=3 * GIB)
    web.spec.task.placement.spread.append("node.labels.zone")
    nodes = [node("n1", zone="a"), node("n2", zone="b"), node("n3", zone="b")]
    snap, _ = run(snapshot(web, *nodes, *(task(slot, web) for slot in range(1, 5))))
    assert set(places(snap).values()) == {"n1", "n2", "n3"} and len(places(snap)) == 3


def test_an_older_node_gets_no_task_whose_settings_it_would_drop(monkeypatch: pytest.MonkeyPatch) -> None:
    new_field = Need(SUPPORTED, "container.no_new_privileges")
    monkeypatch.setattr(filters, "needed_level", lambda spec: new_field if spec.container.no_new_privileges else Need())
    plain, strict = revision("plain"), revision("strict")
    strict.spec.task.container.no_new_privileges = True
    older = node("n1", level=OLDEST)
    assert message(run(snapshot(older, strict, task(1, strict)))[0]) == (
        "no suitable node: 1 node runs a version that is too old (it does not support container.no_new_privileges)"
    )
    both = [task(1, strict), task(2, strict)]
    assert places(run(snapshot(older, node("n2"), strict, *both))[0]) == {1: "n2", 2: "n2"}
    assert places(run(snapshot(older, plain, task(1, plain)))[0]) == {1: "n1"}


def test_an_older_node_gets_no_task_with_a_grpc_check() -> None:
    orders, older = revision("orders"), node("n1", level=OLDEST)
    orders.spec.task.container.readiness.url = "grpc://localhost:50051"
    said = message(run(snapshot(older, orders, task(1, orders)))[0])
    assert said.endswith("too old (it does not support container.readiness.url with grpc://)")
    assert places(run(snapshot(older, node("n2"), orders, task(1, orders), task(2, orders)))[0]) == {1: "n2", 2: "n2"}


def test_host_ports_are_used_once_a_node() -> None:
    web = revision()
    tasks = [task(slot, web, host_port=80) for slot in range(1, 4)]
    snap, _ = run(snapshot(web, node("n1"), node("n2"), *tasks))
    assert sorted(places(snap).values()) == ["n1", "n2"]
    assert "2 nodes use the host port already" in message(snap)


def test_a_range_of_host_ports_uses_each_of_them() -> None:
    web = revision()
    relay, other = task(1, web, host_port=10_000), task(2, web, host_port=15_000)
    relay.host_ports[0].further_ports = 10_000
    snap, _ = run(snapshot(web, node("n1"), relay, other))
    assert "the host port already" in message(snap)


def test_replicas_per_node_are_limited() -> None:
    web = revision()
    web.spec.task.placement.max_replicas_per_node = 2
    snap, _ = run(snapshot(web, node("n1"), node("n2"), *(task(slot, web) for slot in range(1, 6))))
    assert Counter(places(snap).values()) == {"n1": 2, "n2": 2}
    assert message(snap) == "no suitable node: 2 nodes have reached the limit of replicas per node (2)"


def test_a_successor_may_take_the_room_of_the_task_that_it_replaces() -> None:
    old, new = revision(memory=3 * GIB), revision(number=2, memory=3 * GIB)
    nodes = [node("n1"), node("n2")]
    running = [task(slot, old, on=f"n{slot}", state=TASK_STATE_RUNNING) for slot in (1, 2)]
    successor = task(2, new, desired=TASK_STATE_READY)
    stranger = task(3, new)
    snap, _ = run(snapshot(old, new, *nodes, *running, successor, stranger))
    assert places(snap) == {2: "n2"}, "the one that starts only when the other has stopped; not the stranger"


def test_new_tasks_of_an_update_spread_whatever_the_old_ones_do() -> None:
    old, new = revision(), revision(number=2)
    running = [task(slot, old, on=f"n{slot % 2 + 1}", state=TASK_STATE_RUNNING) for slot in range(1, 5)]
    done = [task(1, new, on="n1", state=TASK_STATE_RUNNING, suffix="b")]
    snap, _ = run(snapshot(old, new, node("n1"), node("n2"), *running, *done, task(2, new)))
    assert places(snap) == {2: "n2"}


def failures_on(node_id: str, web: ServiceRevision, count: int, *, ago: float = 0.0) -> list[Task]:
    failed = [task(1, web, on=node_id, state=TASK_STATE_FAILED, suffix=f"-{node_id}-{each}") for each in range(count)]
    for each in failed:
        each.status.recorded_at.FromSeconds(int(1000 - ago))
    return failed


@pytest.mark.parametrize(("count", "ago", "chosen"), [(3, 0, "n2"), (3, 290, "n2"), (2, 0, "n1"), (3, 361, "n1")])
def test_recent_failures_of_a_revision_count_against_their_node(count: int, ago: float, chosen: str) -> None:
    web = revision()
    failed = failures_on("n1", web, count, ago=ago)
    busy = [task(slot, web, on="n2", state=TASK_STATE_RUNNING) for slot in range(2, 5)]
    snap, _ = run(snapshot(web, node("n1"), node("n2"), *failed, *busy, task(1, web, failures=1)))
    assert places(snap) == {1: chosen}


def test_a_slot_that_keeps_failing_on_one_node_goes_to_a_fuller_one() -> None:
    web = revision()
    busy = [task(slot, web, on="n2", state=TASK_STATE_RUNNING) for slot in range(2, 6)]
    snap, _ = run(snapshot(web, node("n1"), node("n2"), *failures_on("n1", web, 3), *busy, task(1, web, failures=3)))
    assert places(snap) == {1: "n2"}


def test_global_tasks_stay_on_the_node_that_they_were_made_for() -> None:
    web = revision(memory=3 * GIB)
    nodes = [node("n1"), node("n2", memory=GIB)]
    snap, changes = run(snapshot(web, *nodes, task(0, web, on="n1"), task(0, web, on="n2", suffix="b")))
    assert {change.object.node_id for change in changes if isinstance(change, Update)} == {"n1"}
    assert "too little memory" in message(snap)


def test_thousands_of_tasks_on_a_thousand_nodes() -> None:
    web = revision(memory=1 << 20)
    nodes = [node(f"n{number:04}") for number in range(1000)]
    snap = snapshot(web, *nodes, *(task(slot, web) for slot in range(1, 3001)))
    after, changes = run(snap)
    assert len(changes) == 3000
    assert set(Counter(places(after).values()).values()) == {3}


def with_gpus(made: Node, *ids: str, count: int = 0) -> Node:
    made.description.resources.generic.add(kind="gpu", count=count or len(ids), ids=ids)
    return made


def needing_gpus(count: int, number: int = 1) -> ServiceRevision:
    made = revision(number=number)
    made.spec.task.reservations.generic.add(kind="gpu", count=count)
    return made


def held(snap: Snapshot, slot: int) -> list[tuple[int, list[str]]]:
    return [(each.count, list(each.ids)) for task in snap.tasks if task.slot == slot for each in task.resources]


def test_generic_resources_are_given_to_one_task_each() -> None:
    web = needing_gpus(1)
    nodes = (node("a"), with_gpus(node("b"), "x", "y"), with_gpus(node("c"), count=1))
    snap, _ = run(snapshot(*nodes, web, *(task(slot, web) for slot in (1, 2, 3, 4))))
    assert sorted(places(snap).values()) == ["b", "b", "c"]
    assert sorted(ids for slot in (1, 2, 3) for _, (*ids,) in held(snap, slot)) == [[], ["x"], ["y"]]
    assert message(snap) == "no suitable node: 3 nodes lack free resources (gpu=1 wanted)"
    ended = next(task for task in snap.tasks if held(snap, task.slot) == [(1, ["x"])])
    after = SetTaskStatus(ended.id, TaskStatus(state=TASK_STATE_FAILED))
    snap, _ = run(snap.with_changes([after]))
    assert held(snap, 4) == [(1, ["x"])]


def test_a_successor_takes_over_the_generic_resources_of_the_task_that_it_replaces() -> None:
    old, new = needing_gpus(2), needing_gpus(2, number=2)
    first, _ = run(snapshot(with_gpus(node("a"), "x", "y"), old, task(1, old)))
    snap, _ = run(first.with_changes([Create(new), Create(task(1, new, desired=TASK_STATE_READY))]))
    assert held(snap, 1) == [(2, ["x", "y"]), (2, ["x", "y"])]


def test_a_task_gets_the_generic_resource_that_it_names() -> None:
    web = needing_gpus(1)
    web.spec.task.reservations.generic.add(kind="gpu", count=1, wanted_id="z")
    nodes = (with_gpus(node("a"), "v", "w"), with_gpus(node("b"), "x", "y", "z"))
    snap, _ = run(snapshot(*nodes, web, task(1, web), task(2, web)))
    assert held(snap, 1) == [(2, ["z", "x"])]
    assert message(snap) == "no suitable node: 2 nodes lack free resources (gpu=1, gpu=z wanted)"


def test_sidecars_go_to_the_tasks_of_their_partner() -> None:
    web, side = revision(), revision("side")
    side.spec.task.networks.add(network="none", container="web")
    given = (*map(node, "abc"), Service(id="web", spec=web.spec), web, side, task(4, side))
    assert message(run(snapshot(*given))[0]) == "must run beside a task of web; that service has no task on any node"
    partners = [task(slot, web, on=on) for slot, on in enumerate("bcc", 1)]
    snap, _ = run(snapshot(*given, *partners, task(5, side), task(6, side)))
    assert sorted(places(snap)[slot] for slot in (4, 5, 6)) == ["b", "c", "c"]
