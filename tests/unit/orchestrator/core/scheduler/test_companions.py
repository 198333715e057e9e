"""Services that volumes link run on one node."""

from itertools import permutations

import pytest
from swarm.basics.names import DATABASE_LABEL, QUORUM_LABEL, STACK_LABEL
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, Release

from orchestrator.core.services.splits import split_volume_warnings
from orchestrator.core.store import Create
from orchestrator.manager.migration.roles import migrate_roles
from tests.support.managers.stored_objects import snapshot
from tests.support.snapshots.scheduling import (
    GIB,
    has_run,
    message,
    mounting,
    node,
    places,
    run,
    services,
    task,
)

NODES = node("n1"), node("n2"), node("n3", disk="large")


@pytest.mark.parametrize("names", list(permutations("abc")))
def test_a_third_service_links_two_others_on_a_node_that_suits_all(names: tuple[str, ...]) -> None:
    job, web, front = mounting(names[0], "static"), mounting(names[1], "media"), mounting(names[2], "static", "media")
    front.spec.task.placement.constraints.append("node.labels.disk==large")
    tasks = task(1, job), task(2, web), task(3, web), task(4, front)
    assert places(run(snapshot(*NODES, *services(job, web, front), *tasks))[0]) == dict.fromkeys((1, 2, 3, 4), "n3")


def test_services_that_start_together_follow_a_completed_job() -> None:
    job, web, front = mounting("job", "static"), mounting("app", "media"), mounting("front", "static", "media")
    tasks = has_run(job, "n2", types.TASK_STATE_COMPLETE), task(2, web), task(3, front)
    assert places(run(snapshot(*NODES, *services(job, web, front), *tasks))[0]) == {2: "n2", 3: "n2"}


def test_a_service_that_gets_a_shared_volume_moves_to_it() -> None:
    web, before, front = mounting("web", "media"), mounting("front"), mounting("front", "media", number=2)
    tasks = has_run(web, "n2"), has_run(before, "n1"), task(1, front)
    assert places(run(snapshot(*NODES, before, *services(web, front), *tasks))[0]) == {1: "n2"}


def test_a_task_waits_for_room_beside_the_data_unless_a_constraint_sends_it_away() -> None:
    web, worker = mounting("web", "media", memory=3 * GIB), mounting("worker", "media", memory=2 * GIB)
    tasks = has_run(web, "n2"), task(2, worker)
    waiting, _ = run(snapshot(*NODES, *services(web, worker), *tasks))
    assert "shares volumes with tasks on host-n2, which has too little memory" in message(waiting)
    worker.spec.task.placement.constraints.append("node.hostname==host-n3")
    assert places(run(snapshot(*NODES, *services(web, worker), *tasks))[0]) == {2: "n3"}


def test_a_global_service_links_no_others() -> None:
    one, two, backup = mounting("one", "first"), mounting("two", "second"), mounting("backup", "first", "second")
    getattr(backup.spec.mode, "global").SetInParent()
    assert places(run(snapshot(*NODES, *services(one, two, backup), task(1, one), task(2, two)))[0]) == {
        1: "n1",
        2: "n2",
    }


@pytest.mark.parametrize("host_port", [0, 80])
def test_replicas_that_ask_to_spread_do_not_wait_for_each_other(host_port: int) -> None:
    web, front = mounting("web", "media"), mounting("front", "media")
    front.spec.mode.replicated.replicas = 2
    if host_port:
        front.spec.ports.add(mode=types.PUBLISH_MODE_HOST, published_port=host_port, target_port=80)
    else:
        front.spec.task.placement.max_replicas_per_node = 1
    tasks = has_run(web, "n2"), task(2, front, host_port=host_port), task(3, front, host_port=host_port)
    assert places(run(snapshot(*NODES, *services(web, front), *tasks))[0]) == {2: "n2", 3: "n1"}


def test_a_service_that_its_release_has_not_written_yet_links_the_others() -> None:
    job, web, front = mounting("job", "static"), mounting("app", "media"), mounting("front", "static", "media")
    job.spec.labels[STACK_LABEL] = web.spec.labels[STACK_LABEL] = "s"
    release = Release(id="r", stack="s", state=RELEASE_STATE_PENDING)
    release.contents.services.extend(each.spec for each in (job, web, front))
    begun = snapshot(*NODES, *services(job, web), task(1, job), task(2, web)).with_changes([Create(release)])
    assert places(run(begun)[0]) == {1: "n1", 2: "n1"}


@pytest.mark.parametrize("second", ["n1", "n2"])
def test_linking_services_whose_data_is_on_two_nodes_is_a_warning(second: str) -> None:
    job, web, front = mounting("job", "static"), mounting("app", "media"), mounting("front", "static", "media")
    state = snapshot(*NODES, *services(job, web, front), has_run(job, "n1"), has_run(web, second))
    warnings = list(split_volume_warnings(state, [state.services["front"]]))
    assert ("(app on host-n2, job on host-n1)" in "".join(warnings)) == (second == "n2") == bool(warnings)


def replicas(of: types.ServiceRevision, *numbers: int, label: str = "false") -> list[types.Task]:
    of.spec.mode.replicated.replicas = max(numbers)
    of.spec.labels[DATABASE_LABEL] = label
    return [task(number, of) for number in numbers]


def holding(name: str, volume: str, *, empty: bool = False) -> types.Node:
    made = node(name)
    made.description.used_volumes.add(name=volume, empty=empty)
    return made


def test_the_replicas_of_an_application_start_on_one_node() -> None:
    web = mounting("web", "media")
    tasks = replicas(web, 1, 2, 3)
    assert places(run(snapshot(*NODES, *services(web), *tasks))[0]) == dict.fromkeys((1, 2, 3), "n1")


def test_new_replicas_join_the_files_and_not_an_empty_volume_of_that_name() -> None:
    web = mounting("web", "media")
    tasks = has_run(web, "n2"), *replicas(web, 2, 3)
    nodes = holding("n1", "media", empty=True), holding("n2", "media"), node("n3")
    assert places(run(snapshot(*nodes, *services(web), *tasks))[0]) == {2: "n2", 3: "n2"}


def test_new_replicas_wait_while_the_node_of_the_volume_is_down() -> None:
    web, down = mounting("web", "media"), holding("n2", "media")
    down.status.state = types.NODE_STATE_DOWN
    tasks = replicas(web, 1, 2, 3)
    assert not places(run(snapshot(node("n1"), down, *services(web), *tasks))[0])


def test_new_replicas_wait_if_the_node_of_the_volume_was_removed() -> None:
    web = mounting("web", "media")
    tasks, (_, service) = replicas(web, 2), services(web)
    service.slot_data.add(slot=1, kind=types.SlotData.KIND_VOLUME, name="media", node_id="gone", hostname="gone")
    assert "wait for a removed node" in message(run(snapshot(*NODES, web, service, *tasks))[0])


@pytest.mark.parametrize("why", ["database", "undeclared", "spread", "maximum", "slot", "quorum", "several nodes"])
def test_other_replicas_get_volumes_of_their_own(why: str) -> None:
    web = mounting("web", "media")
    tasks = (
        has_run(web, "n2"),
        *replicas(web, 3, label={"database": "true", "slot": "", "undeclared": ""}.get(why, "false")),
    )
    if why == "spread":
        web.spec.task.placement.spread.append("node.id")
    elif why == "maximum":
        web.spec.task.placement.max_replicas_per_node = 2
    elif why == "slot":
        web.spec.routes.add(domain="example.com")
        web.spec.task.container.env.append("ID={{.Task.Slot}}")
    elif why == "quorum":
        web.spec.labels[QUORUM_LABEL] = "web"
    nodes = node("n1"), holding("n2", "media"), holding("n3", "media") if why == "several nodes" else node("n3")
    assert places(run(snapshot(*nodes, *services(web), *tasks))[0]) == {3: "n1"}


def in_stack_with_copies(
    *revisions: types.ServiceRevision,
) -> list[types.Service | types.ServiceRevision | types.Volume]:
    volumes = []
    for each in revisions:
        each.spec.labels[STACK_LABEL] = "s"
        for mount in each.spec.task.container.mounts:
            name = mount.declared.id = mount.source
            volumes.append(types.Volume(id=name, spec={"name": name, "copies": {"count": 1}}))
    return [*services(*revisions), *volumes]


def test_the_volumes_of_a_stack_that_have_copies_start_on_a_node_that_suits_all() -> None:
    db, web = mounting("db", "rows"), mounting("web", "files")
    web.spec.task.placement.constraints.append("node.labels.disk==large")
    state = snapshot(*NODES, *in_stack_with_copies(db, web), task(1, db), task(2, web))
    assert places(run(state)[0]) == {1: "n3", 2: "n3"}


def test_a_new_volume_with_copies_joins_that_of_a_stopped_service() -> None:
    db, web = mounting("db", "rows"), mounting("web", "files")
    *others, rows, files = in_stack_with_copies(db, web)
    rows.home.node_id = "n2"
    assert places(run(snapshot(*NODES, *others, rows, files, task(2, web)))[0]) == {2: "n2"}


@pytest.mark.parametrize(("created_by_level", "nodes"), [(SUPPORTED, 1), (OLDEST, 2)])
def test_services_that_look_like_a_cluster_stay_apart_only_if_they_did_before_the_upgrade(
    created_by_level: int, nodes: int
) -> None:
    web, worker = mounting("web", "files"), mounting("worker", "results")
    for each in (web, worker):
        each.spec.task.container.image = "app"
        each.spec.task.container.env.append("PROCESS_TYPES=web,worker")
    objects = in_stack_with_copies(web, worker)
    for each in objects:
        if isinstance(each, types.Service):
            each.created_by_level = created_by_level
    state = snapshot(*NODES, *objects, task(1, web), task(2, worker))
    state = state.with_changes(migrate_roles(state))
    assert len(set(places(run(state)[0]).values())) == nodes


@pytest.mark.parametrize("why", ["no room", "quorum", "avoidance"])
def test_volumes_with_copies_start_apart_if_they_must(why: str) -> None:
    memory = 3 * GIB if why == "no room" else 0
    db, web = mounting("db", "rows", memory=memory), mounting("web", "files", memory=memory)
    if why == "quorum":
        db.spec.labels[QUORUM_LABEL] = "db"
    elif why == "avoidance":
        web.spec.task.placement.avoid.add(service="db", preferred=True)
    tasks = task(1, db), task(2, web)
    for each in tasks:
        each.service_name = each.service_id
    state = snapshot(*NODES, *in_stack_with_copies(db, web), *tasks)
    assert len(set(places(run(state)[0]).values())) == 2
