"""A sole writer never shares its storage with its successor. The world checks that at each start of a container."""

import random

import pytest
from swarm.basics.names import DATABASE_LABEL, SINGLE_WRITER_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.services import roles
from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.storage.waits import advice_for_waiting_task
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.specs import NFS, writer


class StorageWorld(LeasingWorld):
    """The first nodes are managers, and tasks run on the other three. Directories below /nfs are on a file server."""

    def __init__(self, managers: int = 3, seed: int = 1) -> None:
        self.allows_several = False
        super().__init__(seed, nodes=6)
        for number in (1, 2, 3):
            self.set_availability(f"n{number}", types.AVAILABILITY_DRAIN)
            if number <= managers:
                self.set_role(f"n{number}", types.NODE_ROLE_MANAGER)

    def set_role(self, node_id: str, role: types.NodeRole.ValueType) -> None:
        node = copy_of(self.snapshot.nodes[node_id])
        node.role = node.spec.desired_role = role
        self._api([Update(node)])

    def starts(self, task: types.Task) -> None:
        others = [id_ for agent in self.hosts_ever.values() for id_ in agent.running]
        assert self.allows_several or not others, f"{task.id} starts while {others} write"

    def report(self, agent, task_id: str, status: types.TaskStatus) -> None:
        revision = self.snapshot.revisions.get(self.started[task_id].revision_id) if task_id in self.started else None
        mounts = revision.spec.task.container.mounts if revision else ()
        status.network_directories[:] = [each.source for each in mounts if each.source.startswith("/nfs")]
        status.changed_directories[:] = [each.source for each in mounts if each.source.startswith("/changed")]
        super().report(agent, task_id, status)

    def start(self, spec: types.ServiceSpec, name: str = "db") -> types.Task:
        service_id = self.create_service(name, spec)
        self.run(10)
        return self.serving(service_id)[0]

    def reason(self, name: str = "db") -> str:
        return stall_reason(self.snapshot, self.snapshot.services.by_name(name), self.now)

    def advice(self, name: str = "db") -> str:
        return "".join(
            advice_for_waiting_task(self.snapshot, task)
            for task in self.snapshot.tasks.unplaced()
            if task.service_name == name
        )


def application(spec: types.ServiceSpec) -> types.ServiceSpec:
    spec.labels[DATABASE_LABEL] = "false"
    return spec


def undeclared() -> types.ServiceSpec:
    spec = writer()
    spec.image_ports[:] = [8096]
    return spec


def single_writer() -> types.ServiceSpec:
    return application(writer(options=NFS, labels={SINGLE_WRITER_LABEL: "true"}))


def edited(**task: object) -> types.ServiceSpec:
    spec = writer()
    spec.task.MergeFrom(types.TaskSpec(**task))
    return spec


def global_writer() -> types.ServiceSpec:
    spec = writer()
    getattr(spec.mode, "global").SetInParent()
    return spec


SOLE_WRITERS = {
    "volume": writer(),
    "directory": writer("/nfs/rows"),
    "single writer": single_writer(),
    "directory of the slot": writer("rows-{{.Task.ID}}", options={**NFS, "device": ":/export/{{.Task.Slot}}"}),
}
OTHERS = {
    "application": application(writer()),
    "undeclared": undeclared(),
    "two replicas": writer(replicas=2),
    "global": global_writer(),
    "directory of the node": writer(options={**NFS, "device": ":/export/{{.Node.Hostname}}"}),
    "pinned": edited(placement={"constraints": ["node.hostname==n4"]}),
    "also a local volume": edited(
        container={"mounts": [{"type": types.MOUNT_TYPE_VOLUME, "source": "own", "target": "/o"}]}
    ),
    "also a changed directory": edited(
        container={"mounts": [{"type": types.MOUNT_TYPE_BIND, "source": "/changed", "target": "/o"}]}
    ),
    "tmpfs": writer(options={"type": "tmpfs", "device": "tmpfs"}),
    "local directory": writer("/srv/rows"),
}


@pytest.mark.parametrize("kind", SOLE_WRITERS)
def test_the_successor_starts_when_the_lease_has_expired(kind: str) -> None:
    world = StorageWorld()
    task = world.start(copy_of(SOLE_WRITERS[kind]))
    world.cut(task.node_id)
    world.run(22)
    assert "writes to shared storage, and waits up to 28 s until the lease" in world.reason()
    world.run(15)
    assert [each.node_id != task.node_id for each in world.serving(task.service_id)] == [True]


@pytest.mark.parametrize("kind", OTHERS)
def test_other_services_keep_running_without_managers(kind: str) -> None:
    world = StorageWorld()
    world.allows_several = True
    task = world.start(copy_of(OTHERS[kind]))
    world.cut(task.node_id)
    world.run(60)
    assert not task.lease and task.id in world.containers()


@pytest.mark.parametrize("kind", SOLE_WRITERS)
@pytest.mark.parametrize("ending", ["return", "removal"])
def test_with_few_managers_the_successor_waits_for_the_node(kind: str, ending: str) -> None:
    world = StorageWorld(managers=2)
    task = world.start(copy_of(SOLE_WRITERS[kind]))
    (world.cut if ending == "return" else world.crash)(task.node_id)
    world.run(300)
    assert world.advice().endswith(f"remove it: swarmctl node rm {task.node_id}")
    (world.heal if ending == "return" else world.remove_node)(task.node_id)
    world.run(20)
    assert [each.id == task.id for each in world.serving(task.service_id)] == [ending == "return"]


def test_a_prepared_successor_waits_too_and_says_why() -> None:
    world = StorageWorld(managers=1)
    spec = writer()
    spec.task.container.stop_grace_period.FromSeconds(600)
    task = world.start(spec)
    world.set_availability(task.node_id, types.AVAILABILITY_DRAIN)
    world.run(10)
    world.cut(task.node_id)
    world.run(100)
    assert "may still write" in world.reason() and "node rm" in world.advice()


@pytest.mark.parametrize("managers", [1, 3])
def test_a_new_service_waits_for_the_writer_of_a_removed_one(managers: int) -> None:
    world = StorageWorld(managers)
    task = world.start(writer())
    world.cut(task.node_id)
    world.remove_service(task.service_id)
    world.run(10)
    renamed = world.create_service("postgres", writer())
    world.run(60)
    assert bool(world.serving(renamed)) == (managers == 3) != ("node rm" in world.advice("postgres"))


@pytest.mark.parametrize("managers", [1, 3])
def test_the_old_task_stops_first_whatever_the_order(managers: int) -> None:
    world, spec = StorageWorld(managers), writer()
    spec.update.order = types.UPDATE_ORDER_START_FIRST
    task = world.start(spec)
    world.update_service(task.service_id, lambda spec: spec.task.container.env.append("A=1"))
    world.run(30)
    assert [each.id != task.id for each in world.serving(task.service_id)] == [True]


@pytest.mark.parametrize("change", ["demotion", "label"])
def test_a_lease_that_is_no_longer_needed_stops_killing(change: str) -> None:
    world = StorageWorld()
    task = world.start(writer())
    assert task.lease
    if change == "demotion":
        world.set_role("n3", types.NODE_ROLE_WORKER)
    else:
        world.allows_several = True
        world.update_service(task.service_id, application)
    world.run(5)
    world.cut(task.node_id)
    world.run(120)
    assert task.id in world.containers() and not world.killed


def test_an_upgrade_restarts_nothing_and_the_next_task_gets_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    world = StorageWorld()
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(roles, "needs_lease", lambda *_: False)
        task = world.start(writer())
    world.elect()
    world.run(30)
    assert [(each.id, each.lease) for each in world.serving(task.service_id)] == [(task.id, 0)]
    world.container_ends(world.agents[task.node_id], task.id)
    world.run(30)
    assert [bool(each.lease) for each in world.serving(task.service_id)] == [True]


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 60))])
def test_random_faults_never_give_two_writers(seed: int) -> None:
    rng = random.Random(seed)
    world = StorageWorld(rng.choice((1, 3)), seed)
    service_id = world.start(copy_of(rng.choice(list(SOLE_WRITERS.values())))).service_id
    workers = ["n4", "n5", "n6"]
    actions = [
        lambda: world.cut(rng.choice(workers)),
        lambda: [world.heal(each) for each in workers],
        lambda: world.set_role(rng.choice(("n2", "n3")), rng.choice((types.NODE_ROLE_WORKER, types.NODE_ROLE_MANAGER))),
        lambda: world.set_availability(
            rng.choice(workers[:2]), rng.choice((types.AVAILABILITY_DRAIN, types.AVAILABILITY_ACTIVE))
        ),
        lambda: world.update_service(service_id, lambda spec: spec.task.container.env.append(f"A{world.now:.0f}=1")),
        lambda: world.scale(service_id, rng.choice((0, 1, 1))),
        world.elect,
    ]
    for _ in range(30):
        rng.choice(actions)()
        world.run(rng.choice((0.1, 1, 8, 40)))
    for each in workers:
        world.heal(each)
    world.scale(service_id, 1)
    world.run(120)
    assert len(world.serving(service_id)) == 1


@pytest.mark.parametrize("managers", [1, 3])
def test_a_writer_that_gets_pinned_to_another_node_stops_first(managers: int) -> None:
    world, spec = StorageWorld(managers), writer()
    spec.update.order = types.UPDATE_ORDER_START_FIRST
    task = world.start(spec)
    other = min({"n4", "n5", "n6"} - {task.node_id})
    world.update_service(task.service_id, lambda spec: spec.task.placement.constraints.append(f"node.id=={other}"))
    world.run(30)
    assert [(each.node_id, bool(each.lease)) for each in world.serving(task.service_id)] == [(other, False)]
