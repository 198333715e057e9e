"""A release, `status` and the forecast cost in proportion to a stack, and not to its square. The cost is counted in calls."""

import cProfile
from collections import Counter
from collections.abc import Callable, Sequence

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest

from orchestrator.api.forecasts import scenarios
from orchestrator.core.controllers import ControlCore
from orchestrator.core.store import Change, SetTaskStatus
from orchestrator.core.store.snapshot import Stamp, apply_changes
from orchestrator.core.store.states import is_ended, is_wanted
from orchestrator.core.store.threads import LARGE
from orchestrator.features.delivery.releases import beginning, draft
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.progression import advance
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.forecast.report import forecast
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.forecasts import managers
from tests.support.simulations.control_plane.stacks import OWN, StackWorld

Shape = Callable[[types.ServiceSpec, int], object]  # completes the service with this number
COPIED = "shop_copied"  # begins the names of volumes with copies


def listener(spec: types.ServiceSpec, number: int) -> None:
    spec.task.container.env.append(f"NEXT=http://elsewhere-{number}:80")


def site(spec: types.ServiceSpec, number: int) -> None:
    spec.ports.add(target_port=80, published_port=20_000 + number)
    spec.routes.add(domain=f"site-{number}.test", port=80)


def writer(spec: types.ServiceSpec, number: int) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"shop_data{number}", target="/data")
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source=f"/srv/{number}", target="/files")


def pair(spec: types.ServiceSpec, number: int) -> None:
    if number % 2:
        spec.depends_on.add(service=f"shop_{number - 1}")


def chain(spec: types.ServiceSpec, number: int) -> None:
    if number:
        spec.depends_on.add(service=f"shop_{number - 1}")


def sharer(spec: types.ServiceSpec, number: int) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shop_shared", target="/shared")
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"shop_data{number}", target="/data")


def copied(spec: types.ServiceSpec, number: int) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"{COPIED}{number}", target=f"/{number}")


def own_network(spec: types.ServiceSpec, number: int) -> None:
    spec.task.networks.add(network=f"shop_net{number}")


def sidecar(spec: types.ServiceSpec, number: int) -> None:
    if number % 2:
        del spec.task.networks[:]
        spec.task.networks.add(network="none", container=f"shop_{number - 1}")


def guarded_site(spec: types.ServiceSpec, number: int) -> None:
    spec.routes.add(domain=f"site-{number}.test", port=80, allow=["10.0.0.0/8"])


def reader(spec: types.ServiceSpec, number: int) -> None:
    spec.task.container.configs.add(name=f"shop_settings{number}")
    spec.task.container.secrets.add(name=f"shop_key{number}")


def stack_of(size: int, shape: Shape, version: str = "") -> Stack:
    """The stack also declares the networks, configs, secrets and volumes with copies that the services name."""
    stack = Stack("shop")
    for number in range(size):
        spec = types.ServiceSpec(name=f"shop_{number}", labels=OWN, mode={"replicated": {"replicas": 1}})
        spec.task.networks.add(network="shop_default")
        spec.task.container.image, spec.task.container.env[:] = "good", [f"VERSION={version}"]
        shape(spec, number)
        stack.services.append(spec)
    tasks = [spec.task for spec in stack.services]
    for name in sorted({each.network for task in tasks for each in task.networks} - {"none"}):
        stack.networks.append(types.NetworkSpec(name=name, labels=OWN))
    for name in (each.name for task in tasks for each in task.container.configs):
        stack.configs.append(types.FileSpec(name=name, labels=OWN, data=f"{name}:80 {version}".encode()))
    for name in (each.name for task in tasks for each in task.container.secrets):
        stack.secrets.append(types.FileSpec(name=name, labels=OWN, data=f"{name} {version}".encode()))
    for name in (each.source for task in tasks for each in task.container.mounts if each.source.startswith(COPIED)):
        stack.volumes.append(types.VolumeSpec(name=name, labels=OWN, copies={"count": 1}))
    return stack


class CountedLeader:
    """Its agents do at once what they are told. It counts the calls of each part."""

    def __init__(self) -> None:
        world = StackWorld(1, nodes=3)
        world.run(1)
        world.leader.stop()
        self.snapshot, self.now, self.ids = world.snapshot, world.now, world.new_id
        self.core, self.calls = ControlCore(self.ids), Counter[str]()
        self.core.touch_all(self.snapshot)

    def counted[T](self, part: str, work: Callable[..., T], *arguments: object, **options: object) -> T:
        profile = cProfile.Profile()
        result = profile.runcall(work, self.snapshot, *arguments, **options)
        self.calls[part] += sum(each.callcount for each in profile.getstats())
        return result

    def commit(self, *commits: Sequence[Change]) -> bool:
        for changes in filter(None, commits):
            stamp = Stamp(self.snapshot.index + 1, timestamp(self.now))
            self.snapshot, effects = apply_changes(self.snapshot, changes, stamp)
            self.core.touch(self.snapshot, effects)
        return any(commits)

    def submit(self, stack: Stack) -> None:
        self.commit(*self.counted("deploy", beginning.deploy, stack, ReleaseOptions(), self.now, ids=self.ids).commits)

    def release(self, stack: Stack) -> None:
        self.submit(stack)
        for _ in range(100 + 10 * len(stack.services)):
            if has_served(release := self.snapshot.releases.of_stack("shop")[-1]):
                return
            decided = self.commit(self.counted("rounds", self.core.decide, self.now, self.now).changes)
            if not (self.commit(self._reports()) or decided):
                step = self.counted("release", advance, release=release, now=self.now, ids=self.ids)
                self.now += 0 if self.commit(*step.commits) else 31
        raise AssertionError(f"the release does not serve: {release.error}")

    def _reports(self) -> list[Change]:
        reports: list[Change] = []
        for task in self.snapshot.tasks:
            state = task.desired_state if is_wanted(task) else types.TASK_STATE_SHUTDOWN
            if not is_ended(task) and types.TASK_STATE_ASSIGNED <= task.status.state < state:
                status = types.TaskStatus(state=state, at=timestamp(self.now))
                if state >= types.TASK_STATE_RUNNING:
                    status.MergeFrom(types.TaskStatus(running_since=status.at, open_ports=[80]))
                reports.append(SetTaskStatus(task.id, status))
        return reports


def calls_for(size: int, shape: Shape) -> Counter[str]:
    leader = CountedLeader()
    for version in "AB":
        leader.release(stack_of(size, shape, version))
    (scenario,) = scenarios(leader.snapshot, ForecastRequest(without=["n1"]), managers(), leader.now)
    leader.counted("status", all_findings, Observed(managers()), leader.now)
    leader.counted("forecast", forecast, scenario, list(leader.snapshot.services), leader.now)
    leader.counted("rollback", roll_back, "shop", 0, leader.now, ids=leader.ids, options=ReleaseOptions())
    return leader.calls


def assert_in_proportion(small: Counter[str], large: Counter[str], factor: int) -> None:
    growth = {part: round(large[part] / calls, 1) for part, calls in small.items()}
    assert max(growth.values()) <= 1.15 * factor, growth


@pytest.mark.slow
@pytest.mark.parametrize(
    "shape", [listener, site, writer, pair, chain, sharer, copied, own_network, sidecar, guarded_site, reader]
)
def test_the_cost_grows_with_the_services(shape: Shape) -> None:
    assert_in_proportion(calls_for(18, shape), calls_for(90, shape), 5)


@pytest.mark.slow
def test_the_cost_grows_with_the_lists_of_a_service() -> None:
    def lists(size: int) -> Shape:
        return lambda spec, number: [part(spec, size * number + each) for each in range(size) for part in (site, own)]

    def own(spec: types.ServiceSpec, number: int) -> None:
        spec.task.container.env.append(f"V{number}=/data{number}")
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=f"shop_v{number}", target=f"/data{number}")

    assert_in_proportion(calls_for(2, lists(30)), calls_for(2, lists(150)), 5)


@pytest.mark.slow
@pytest.mark.parametrize("part", [copied, reader])
def test_the_cost_grows_with_the_objects_of_a_service(part: Shape) -> None:
    def parts(size: int) -> Shape:
        return lambda spec, _: [part(spec, number) for number in range(size)]

    assert_in_proportion(calls_for(1, parts(40)), calls_for(1, parts(200)), 5)


@pytest.mark.slow
def test_the_cost_grows_with_the_dependencies_of_a_service() -> None:
    def last_awaits(size: int) -> Shape:
        return lambda spec, number: [
            spec.depends_on.add(service=f"shop_{each}") for each in range(size) if number == size
        ]

    assert_in_proportion(calls_for(19, last_awaits(18)), calls_for(91, last_awaits(90)), 5)


@pytest.mark.slow
def test_a_round_with_many_small_services_leaves_the_event_loop() -> None:
    leader = CountedLeader()
    leader.release(stack_of(100, pair))
    leader.submit(stack_of(100, pair, "B"))
    while leader.core.estimate_round_size(leader.snapshot, leader.now) < LARGE:
        release = leader.snapshot.releases.of_stack("shop")[-1]
        assert leader.commit(*advance(leader.snapshot, release=release, now=leader.now, ids=leader.ids).commits)


def test_a_transaction_of_a_release_has_a_limited_number_of_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft, "TRANSACTION_CHANGES", 4)
    world = StackWorld(1)
    world.deploy(stack_of(5, pair))
    world.finish()
    per_entry = Counter(each.meta.created_index for each in world.snapshot.services)
    assert has_served(world.releases[-1]) and sorted(per_entry.values()) == [1, 2, 2]


def test_a_release_warns_once_of_linked_services_whose_data_is_on_two_nodes() -> None:
    def apart(spec: types.ServiceSpec, number: int) -> None:
        spec.task.placement.constraints.append(f"node.id==n{number + 1}")
        sharer(spec, number)

    leader = CountedLeader()
    for version in "AB":
        leader.release(stack_of(2, apart, version))
    warnings = leader.snapshot.releases.of_stack("shop")[-1].warnings
    assert sum("have their data on different nodes" in each for each in warnings) == 1
