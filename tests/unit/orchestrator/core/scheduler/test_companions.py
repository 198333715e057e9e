"""Services that volumes link run on one node."""

from __future__ import annotations

from itertools import permutations

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_STATE_PENDING, Release

from orchestrator.core.services.splits import split_warnings
from orchestrator.core.store import Create
from tests.unit.orchestrator.core.scheduler.test_scheduler import (
    GIB,
    message,
    node,
    places,
    revision,
    run,
    snapshot,
    task,
)

NODES = node("n1"), node("n2"), node("n3", disk="large")


def mounting(name: str, *volumes: str, number: int = 1, memory: int = 0) -> types.ServiceRevision:
    made = revision(name, number, memory=memory)
    for volume in volumes:
        made.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target=f"/{volume}")
    return made


def services(*revisions: types.ServiceRevision) -> list[types.Service | types.ServiceRevision]:
    return [*revisions, *(types.Service(id=each.service_id, spec=each.spec) for each in revisions)]


def has_run(
    of: types.ServiceRevision, on: str, state: types.TaskState.ValueType = types.TASK_STATE_RUNNING
) -> types.Task:
    made = task(1, of, on=on, state=state)
    made.status.running_since.seconds = 900
    return made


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
    assert "shares volumes with services on host-n2, which has too little memory" in message(waiting)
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
    warnings = split_warnings(state, state.services["front"])
    assert ("(app on host-n2, job on host-n1)" in "".join(warnings)) == (second == "n2") == bool(warnings)
