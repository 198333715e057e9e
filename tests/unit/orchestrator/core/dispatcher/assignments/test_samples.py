"""What nodes get of large services."""

import random
from collections import Counter

import pytest
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.interest import KEEP, TRIAL, Uses
from agent.session.mirror import Mirror
from orchestrator.core.dispatcher.assignments.large_services import VARIABLE, LargeServiceThreshold
from orchestrator.core.dispatcher.assignments.samples import BACKENDS, SampleReader
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Change, Create, Remove, SetDesiredState, SetTaskStatus, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import BACK, FRONT, INGRESS, World, revision, service, task
from tests.support.managers.dispatchers import Agent, swarm_of
from tests.support.waiting import until

RUNNING = types.TaskStatus(state=types.TASK_STATE_RUNNING)
WEB = f"{BACK}/web"


async def world_of(nodes: int, replicas: int = 0) -> World:
    world = World()
    networks = [copy_of(network) for network in (await world.initialize(nodes)).networks]
    for number, network in enumerate(networks):
        network.subnet = f"10.{number}.0.0/20"
    web, named = service("web", BACK), revision("named", "web")
    web.spec.mode.replicated.replicas, named.spec.task.container.hostname = replicas, "own"
    await world.commit(*map(Update, networks), Create(web), Create(revision("r1", "web")), Create(named))
    return world


class Nodes:
    """The agents' real mirrors, connected to the mirrors of a manager."""

    def __init__(self, world: World, threshold: LargeServiceThreshold) -> None:
        snapshot, self.watch = world.store.watch()
        self.mirrors = AssignmentTracker(snapshot, threshold)
        self.held = {SampleReader(id_): Mirror() for id_ in sorted(snapshot.nodes.ids())}
        for reader in self.held:
            self.connect(reader)

    def connect(self, reader: SampleReader) -> None:
        held = dict(self.held[reader].holdings().sections)
        self.send(reader, *self.mirrors.all_assignments_of(reader.node_id, held, reader), complete=True)

    def send(self, reader: SampleReader, *fragments: bytes, complete: bool = False) -> None:
        message = dispatcher.Assignments.FromString(b"".join(fragments))
        message.complete = complete
        self.held[reader].receive(message)

    def follow(self) -> list[int]:
        """Returns the number of changes for each node that got some."""
        events = self.watch.take()
        if events is None:
            return []
        diff = self.mirrors.apply(events.snapshot, [(change.kind, change.id) for change in events.changes or ()])
        assert diff is not None
        concerned, sizes = diff.affected_nodes(), []
        for reader in self.held:
            if (concerned is None or reader.node_id in concerned) and (
                changes := diff.changes_for_node(reader.node_id, reader)
            ):
                self.send(reader, *changes.values())
                sizes.append(len(changes))
        return sizes


def check(reader: SampleReader, held: Mirror, plain: AssignmentTracker) -> None:
    """Compares what a node holds with what it would get if no service was large."""
    full, message = Mirror(), dispatcher.Assignments.FromString(b"".join(plain.all_assignments_of(reader.node_id)))
    message.complete = True
    full.receive(message)
    assert held.services == full.services
    assert all(full.endpoints.get(key) == endpoint for key, endpoint in held.endpoints.items())
    assert held.large.keys() <= {f"{one.network_id}/{one.service_id}" for one in full.endpoints.values()}
    others = [one for one in held.endpoints.values() if one.node_id != reader.node_id and one.serving]
    backends = Counter(f"{one.network_id}/{one.service_id}" for one in others)
    for key in full.endpoints.keys() - held.endpoints.keys():
        missing = full.endpoints[key]
        group = f"{missing.network_id}/{missing.service_id}"
        assert not held.large[group].whole and group not in reader.wanted
        assert missing.node_id != reader.node_id and missing.hostname != "own"
        assert missing.serving <= backends[group] <= BACKENDS


def random_change(world: World, rng: random.Random, step: int) -> Change:
    snapshot = world.store.snapshot()
    tasks, node_id = sorted(snapshot.tasks.ids()), rng.choice(sorted(snapshot.nodes.ids()))
    if not tasks or rng.random() < (0.6 if step % 120 < 50 else 0.05):
        made = task(f"t{step}", node_id, *rng.sample([INGRESS, BACK, FRONT], 2), address=step + 3)
        made.status.state = rng.choice([types.TASK_STATE_ASSIGNED, types.TASK_STATE_RUNNING])
        made.service_id, made.revision_id = rng.choice(["web", "db"]), "named" if rng.random() < 0.03 else "r1"
        return Create(made)
    node, task_id = copy_of(snapshot.nodes[node_id]), rng.choice(tasks)
    node.status.state = types.NODE_STATE_DOWN if rng.random() < 0.3 else types.NODE_STATE_READY
    changes: list[Change] = [
        Update(node),
        SetTaskStatus(task_id, RUNNING),
        SetDesiredState(task_id, types.TASK_STATE_SHUTDOWN),
    ]
    return Remove(kinds.TASK, task_id) if rng.random() < 0.4 else rng.choice(changes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_nodes_hold_true_and_sufficient_samples_in_any_history(seed: int) -> None:
    rng = random.Random(seed)
    world = await world_of(7, replicas=seed % 2 * 10)
    nodes = Nodes(world, LargeServiceThreshold(0, 3))
    groups = [f"{network}/{name}" for network in (INGRESS, BACK, FRONT) for name in ("web", "db")]
    for step in range(240):
        await world.commit(random_change(world, rng, step))
        if rng.random() < 0.7:
            continue
        nodes.follow()
        chosen = rng.choice(list(nodes.held))
        if rng.random() < 0.05:
            nodes.mirrors = AssignmentTracker(nodes.mirrors.snapshot, LargeServiceThreshold(0, 3))
            for reader in nodes.held:
                nodes.connect(reader)
        elif rng.random() < 0.3:
            nodes.connect(chosen)
        else:
            nodes.send(
                chosen, *nodes.mirrors.samples.set_wanted_large_services(chosen, set(rng.sample(groups, 2))).values()
            )
        plain = AssignmentTracker(nodes.mirrors.snapshot)
        for reader, held in nodes.held.items():
            check(reader, held, plain)


@pytest.mark.slow
@pytest.mark.parametrize("network", [BACK, INGRESS])
@pytest.mark.parametrize("one_by_one", [False, True])
async def test_a_task_of_a_large_service_reaches_few_nodes(network: str, one_by_one: bool) -> None:
    count = 120
    world = await world_of(count, replicas=count)
    nodes = Nodes(world, LargeServiceThreshold())
    tasks = [task(f"t{n}", f"n{n + 1}", network, address=n + 3, state=types.TASK_STATE_ASSIGNED) for n in range(count)]
    changes: list[Change] = [*map(Create, tasks), *(SetTaskStatus(one.id, RUNNING) for one in tasks)]
    if one_by_one:
        changes = [change for first in range(count) for change in changes[first::count]]
    sent = 0
    for change in changes:
        await world.commit(change)
        sent += sum(nodes.follow())
    assert sent <= 13 * count
    await world.commit(SetDesiredState("t0", types.TASK_STATE_SHUTDOWN))  # it was the only backend at first
    assert len(nodes.follow()) <= 20
    assert {len(held.endpoints) for held in nodes.held.values()} == {1 + BACKENDS}


async def test_the_watermark_waits_only_for_nodes_that_hold_the_stopping_task(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "0,3")
    world = await world_of(3)
    await world.commit(*(Create(task(f"t{n}", "n1", INGRESS, address=n + 3)) for n in range(8)))
    async with swarm_of(world.store, "m1", "m2") as swarm:
        primary, user, other = agents = [Agent(swarm, f"n{n}") for n in (1, 2, 3)]
        for agent in agents:
            agent.hello.holdings.interest.SetInParent()
        leader, follower = swarm.managers.values()

        def held(agent: Agent) -> set[str]:
            return agent.mirror.names(dispatcher.ASSIGNED_KIND_ENDPOINT)

        async with primary.connected(leader), user.connected(follower), other.connected(follower):
            await until(lambda: len(held(user)) == BACKENDS)
            await until(lambda: len(held(other)) == BACKENDS)
            user.say(dispatcher.AgentMessage(interest=dispatcher.Interest(services=[f"{INGRESS}/web"])))
            await until(lambda: len(held(user)) == 8)
            await until(lambda: all(node.description.hostname == node.id for node in swarm.store.snapshot().nodes))
            user.acknowledging = False
            task_id = min(held(user) - held(other)).partition("/")[2]
            await swarm.transactions.commit([SetDesiredState(task_id, types.TASK_STATE_SHUTDOWN)])
            index = swarm.store.snapshot().tasks[task_id].meta.version
            await until(lambda: user.mirror.position[1] >= index)
            user.report(1)  # a round trip to the leader
            await until(lambda: user.acknowledged == 1)
            assert primary.watermark < index
            user.say(dispatcher.AgentMessage(network_ack=dispatcher.NetworkAck(index=user.mirror.position[1])))
            await until(lambda: primary.watermark >= index)


def test_a_host_wants_a_service_while_it_uses_it() -> None:
    sampled, whole = ({WEB: dispatcher.LargeService(whole=flag)} for flag in (False, True))
    uses = Uses()
    assert uses.wanted(sampled, ["unknown"], 0) == []
    assert uses.wanted(sampled, [WEB], 0) == uses.wanted(whole, [], KEEP - 1) == [WEB]
    assert uses.wanted(whole, [], KEEP) == uses.wanted(whole, [], KEEP + 1) == []
    restarted = Uses()
    assert (restarted.wanted(whole, [], 0), restarted.wanted(whole, [], TRIAL)) == ([WEB], [])
