"""A service and its sidecars are placed, replaced and judged as one unit."""

from itertools import count
from typing import Any

import pytest
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import SetTaskStatus, Update, copy_of
from orchestrator.core.store.states import is_live
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.pods import PodWorld, deployed, pod, release, watch

START_FIRST, STOP_FIRST = types.UPDATE_ORDER_START_FIRST, types.UPDATE_ORDER_STOP_FIRST
ORDERS = pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST], ids=["start-first", "stop-first"])


def live(world: PodWorld) -> set[str]:
    return {task.id for task in world.snapshot.tasks if is_live(task)}


@pytest.mark.slow
@ORDERS
@pytest.mark.parametrize("versions", ["BB", "AB", "BA"])
def test_pods_are_replaced_whole_and_one_by_one(order: Any, versions: str) -> None:
    world = deployed(pod("A", "A", order=order, proxy="slow"))
    before, seen = live(world), watch(world, world.pods)
    release(world, pod(*versions, order=order, proxy="slow"))
    assert world.pods() == [tuple(versions)] * 3
    assert before.isdisjoint(live(world))
    assert {each for pods in seen for each in pods} == {("A", "A"), tuple(versions)}
    assert min(map(len, seen)) == (3 if order == START_FIRST else 2)
    assert not any(task.status.state == types.TASK_STATE_FAILED for task in world.snapshot.tasks)


@ORDERS
@pytest.mark.parametrize("versions", ["BB", "AB"])
@pytest.mark.parametrize("image", ["bad", "crashing"])
def test_a_sidecar_that_fails_rolls_the_pod_back(order: Any, versions: str, image: str) -> None:
    world = deployed(pod("A", "A", order=order))
    before, seen = live(world), watch(world, world.pods)
    failed = release(world, pod(*versions, order=order, proxy=image), stacks.RELEASE_STATE_ROLLED_BACK)
    assert "shop_proxy.1" in str(failed)
    assert world.pods() == [("A", "A")] * 3
    assert min(map(len, seen)) >= 2
    if image == "bad" or order == START_FIRST:
        assert live(world) == before


@ORDERS
@pytest.mark.parametrize(
    ("image", "state"), [("good", stacks.RELEASE_STATE_SERVED), ("broken", stacks.RELEASE_STATE_ROLLED_BACK)]
)
def test_a_change_of_only_a_sidecar_is_judged_by_its_responses(order: Any, image: str, state: Any) -> None:
    def routed(version: str, image: str) -> Stack:
        stack = pod("A", version, order=order, proxy=image)
        stack.services[0].routes.add(domain="shop.test", port=80)
        return stack

    def is_broken(task: types.Task) -> bool:
        images = [world.snapshot.revisions[id_].spec.task.container.image for id_ in task.sidecars]
        return images == ["broken"] or next(requests) % 10 == 0  # the site has always had some errors

    world, requests = deployed(routed("A", "good")), count()
    world.is_broken = is_broken
    world.run(30)
    release(world, routed("B", image), state)
    world.run(60)
    assert world.pods() == [("A", "B" if image == "good" else "A")] * 3
    assert world.service("web").update_status.state == types.UPDATE_STATE_COMPLETED


def test_a_failed_main_container_takes_its_new_sidecar_back_without_a_release() -> None:
    world = deployed(pod("A", "A"))
    for name, image in (("proxy", "slow"), ("web", "crashing")):
        world.update_service(world.service(name).id, lambda spec, it=image: setattr(spec.task.container, "image", it))
    world.settle()
    for name in ("web", "proxy"):
        assert world.service(name).update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED
        assert world.service(name).spec.task.container.image == "good"
    assert world.pods() == [("A", "A")] * 3


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["update", "rollback", "revert"])
def test_a_paused_pod_continues_when_its_sidecar_is_mended(remedy: str) -> None:
    def tuned(*versions: str, **images: str) -> Stack:
        stack = pod(*versions, **images)
        for spec in stack.services:
            spec.update.failure_action = types.FAILURE_ACTION_PAUSE  # the order is then stop-first, as in Docker
        return stack

    world = deployed(tuned("A", "A"))
    release(world, tuned("A", "B", proxy="crashing"), stacks.RELEASE_STATE_FAILED)
    world.run(60)
    assert {world.service(name).update_status.state for name in ("web", "proxy")} == {types.UPDATE_STATE_PAUSED}
    assert ("A", "A") in world.pods()
    if remedy == "rollback":
        world.roll_back(world.service("proxy").id)
    else:
        release(world, tuned("A", "C" if remedy == "update" else "A"))
    world.settle()
    assert world.pods() == [("A", "C" if remedy == "update" else "A")] * 3
    assert world.service("web").update_status.state == types.UPDATE_STATE_COMPLETED


@pytest.mark.slow
@pytest.mark.parametrize("name", ["web", "proxy"])
def test_a_first_release_fails_whichever_container_cannot_start(name: str) -> None:
    world = PodWorld(1, safe_updates=False)
    assert f"shop_{name}." in str(release(world, pod("A", "A", **{name: "bad"}), stacks.RELEASE_STATE_FAILED))


def test_a_crashed_sidecar_restarts_in_its_pod_and_a_crashed_main_container_keeps_the_pod() -> None:
    world = deployed(pod("A", "A", replicas=1))
    (main,), (sidecar,) = (world.serving(world.service(name).id) for name in ("web", "proxy"))
    world.container_ends(world.agents[main.node_id], sidecar.id)
    assert world.pods() == []
    world.run(10)
    assert (world.pods(), world.task_ids("web")) == ([("A", "A")], {main.id})
    for _ in range(2):
        world.container_ends(world.agents[main.node_id], *world.task_ids("web"))
        world.run(10)
        assert [task.pod_id for task in world.serving(main.service_id)] == [main.id]
    release(world, pod("B", "A", replicas=1))
    assert [task.pod_id for task in world.serving(main.service_id)] == [""]


def test_a_sidecar_that_is_meant_to_end_does_not_keep_its_pod_from_serving() -> None:
    stack = pod("A", "A", replicas=1)
    stack.services[1].task.restart.condition = types.RESTART_CONDITION_ON_FAILURE
    world = deployed(stack)
    (sidecar,) = world.serving(world.service("proxy").id)
    world.job_completes(world.agents[sidecar.node_id], sidecar)
    world.run(10)
    assert world.pods() == [("A",)]


def test_sidecars_come_and_go_without_a_restart() -> None:
    world = deployed(pod("A", "A"))
    before, seen = world.task_ids("web"), watch(world, world.pods)
    release(world, pod("A", "A", "A", agent="slow"))
    assert world.pods() == [("A", "A", "A")] * 3
    release(world, pod("A"))
    assert (world.pods(), world.task_ids("web")) == ([("A",)] * 3, before)
    assert not any(task.sidecars for task in world.serving(world.service("web").id))
    assert [len(pods) for pods in seen[: len(seen) // 2]] == [3] * (len(seen) // 2)


@pytest.mark.slow
def test_a_sidecar_may_wait_for_a_service_that_waits_for_the_pod() -> None:
    def stack(version: str) -> Stack:
        made = pod(version, version, version)
        made.services[2].depends_on.add(service="shop_proxy", condition=types.DEPENDENCY_CONDITION_HEALTHY)
        made.services[1].depends_on[0].condition = types.DEPENDENCY_CONDITION_HEALTHY
        return made

    world = deployed(stack("A"))
    release(world, stack("B"))
    world.settle()
    assert world.pods() == [("B", "B", "B")] * 3


def test_a_canary_is_a_whole_pod() -> None:
    world = deployed(pod("A", "A", replicas=2))
    web = world.service("web").id
    world.request(web, lambda spec: spec.task.container.env.insert(0, "VERSION=B"), canary_tasks=1)
    world.run(30)
    assert world.pods() == [("A", "A"), ("A", "A"), ("B", "A")]
    world.request(web, promote=True)
    world.run(60)
    assert (world.pods(), len(live(world))) == ([("B", "A")] * 2, 4)


def test_a_change_of_a_sidecar_announces_the_downtime_of_its_pod() -> None:
    def stack(version: str) -> Stack:
        made = pod("A", version, replicas=1)
        made.services[1].task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
        return made

    warning = "service shop_web will be down for a moment: its sidecar shop_proxy writes to volume data."
    assert warning in release(deployed(stack("A")), stack("B")).warnings


def test_scaling_the_main_service_scales_the_pod() -> None:
    world = deployed(pod("A", "A"))
    for replicas in (5, 1, 0, 2):
        world.request(world.service("web").id, lambda spec, n=replicas: setattr(spec.mode.replicated, "replicas", n))
        world.run(20)
        assert (world.pods(), len(live(world))) == ([("A", "A")] * replicas, 2 * replicas)


@pytest.mark.slow
def test_a_pod_goes_where_all_its_containers_fit_and_stays_with_the_volume_of_its_sidecar() -> None:
    def stack(version: str) -> Stack:
        made = pod(version, version, replicas=2, order=START_FIRST)
        web, proxy = made.services
        web.task.reservations.memory_bytes, proxy.task.reservations.memory_bytes = 1 << 30, 2 << 30
        proxy.task.placement.constraints.append("node.hostname!=n1")
        proxy.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data-{{.Task.Slot}}", target="/data")
        proxy.update.ClearField("order")
        return made

    def nodes() -> list[str]:
        return [task.node_id for task in world.serving(world.service("proxy").id)]

    world = deployed(stack("A"))
    before, seen = nodes(), watch(world, lambda: len(world.containers()))
    assert len({*before, "n1"}) == 3
    release(world, stack("B"))
    assert (nodes(), max(seen)) == (before, 4)
    world.crash(before[0])
    world.run(60)
    assert {task.node_id for task in world.snapshot.tasks if is_live(task)} <= {*before, ""}
    world.heal(before[0])
    world.run(60)
    assert (nodes(), world.pods()) == (before, [("B", "B")] * 2)


@pytest.mark.slow
def test_a_pod_goes_to_the_generic_resource_of_its_sidecar() -> None:
    def stack(version: str) -> Stack:
        made = pod(version, version, replicas=2)
        made.services[1].task.reservations.generic.add(kind="fpga", count=1)
        return made

    world = PodWorld(1)
    for node in (copy_of(world.snapshot.nodes[id_]) for id_ in ("n3", "n4")):
        node.description.resources.generic.add(kind="fpga", count=1)
        world.commit("api", [Update(node)])
    for version in "AB":
        release(world, stack(version))
        assert sorted(world.containers().values()) == ["n3", "n3", "n4", "n4"]


def loosen(world: PodWorld) -> None:
    """Stores the tasks as a release without pods did."""
    tasks = list(map(copy_of, world.snapshot.tasks))
    for task in tasks:
        task.ClearField("partner_id")
        task.ClearField("sidecars")
    world._api(list(map(Update, tasks)))
    world.new_leader()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("replicas", [4, 0], ids=["replicated", "global"])
def test_running_sidecars_are_adopted(seed: int, replicas: int) -> None:
    world = PodWorld(seed, nodes=2)
    release(world, pod("A", "A", replicas=replicas))
    before, pods = live(world), world.pods()
    loosen(world)
    world.run(30)
    assert (live(world), world.pods()) == (before, pods)
    assert all(task.sidecars or task.partner_id == world.joined[task.id] for task in world.snapshot.tasks)
    release(world, pod("B", "B", replicas=replicas))
    assert world.pods() == [("B", "B")] * len(pods)


def test_a_sidecar_is_not_adopted_by_a_task_of_another_node() -> None:
    world = PodWorld(1, nodes=2)
    release(world, pod("A", "A", replicas=0))
    loosen(world)
    tasks = {(task.service_name, task.node_id): task for task in world.snapshot.tasks if is_live(task)}
    for node_id, other in (("n1", "n2"), ("n2", "n1")):
        lying = copy_of(tasks["shop_proxy", node_id])
        lying.status.partner_id = world.joined[lying.id] = tasks["shop_web", other].id
        world.commit("dispatcher", [SetTaskStatus(lying.id, lying.status)])
    world.run(30)
    bound = [task for task in world.snapshot.tasks if task.partner_id and is_live(task)]
    assert sorted((task.node_id, world.snapshot.tasks[task.partner_id].node_id) for task in bound) == [
        ("n1", "n1"),
        ("n2", "n2"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_pods_come_to_rest_after_any_history(seed: int) -> None:
    world = PodWorld(seed, nodes=3, crash_rate=0.1)
    rng, order, is_global = world.rng, world.rng.choice((0, START_FIRST, STOP_FIRST)), seed % 4 == 3

    def stack(*versions: str, **images: str) -> Stack:
        made = pod(*versions, replicas=0 if is_global else rng.randint(1, 4), order=order, **images)
        made.services[0].ordered = seed % 4 == 2
        return made

    def deploy() -> None:
        faults = {rng.choice(("web", "proxy")): rng.choice(("good", "good", "slow", "bad", "crashing"))}
        world.deploy(stack(*rng.choices("ABC", k=rng.choice((2, 3))), **faults))

    def crash_container() -> None:
        for task_id, node_id in rng.sample(sorted(world.containers().items()), min(1, len(world.containers()))):
            world.container_ends(world.agents[node_id], task_id)

    def disturb_node() -> None:
        node = rng.choice(sorted(world.agents))
        begin, end = rng.choice((
            (world.cut, world.heal),
            (world.crash, world.heal),
            (lambda n: world.set_availability(n, types.AVAILABILITY_DRAIN),
             lambda n: world.set_availability(n, types.AVAILABILITY_ACTIVE)),
        ))  # fmt: skip
        begin(node)
        world.after(rng.uniform(1, 30), lambda: end(node))

    world.deploy(stack("A", "A"))
    for _ in range(12):
        world.run(rng.choice((0.1, 1, 5, 20)))
        rng.choice((deploy, deploy, crash_container, disturb_node, world.new_leader))()
    world.crash_rate = 0.0
    world.settle(150)
    release(world, last := stack("Z", "Z", "Z"))
    world.settle(60)
    assert world.pods() == [("Z", "Z", "Z")] * (last.services[0].mode.replicated.replicas or 3)
    world.rules.at_rest(world)
    world.rules.nothing_was_changed_in_place()
