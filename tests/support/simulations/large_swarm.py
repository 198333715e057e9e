"""Three managers and many hosts under a virtual clock.

Dispatchers, relays, liveness and the control loop are real. The managers share one store, and a model stands for each agent.
"""

import asyncio
import contextvars
import random
from dataclasses import dataclass, field
from types import SimpleNamespace

import grpc
from swarm.basics.errors import SwarmError
from swarm.basics.ids import id_source
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers import ControlLoop
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.dispatcher.dispatcher import Dispatcher
from orchestrator.core.dispatcher.leader.hub import LeaderSide
from orchestrator.core.dispatcher.leader.slow_nodes import SlowNodeDetector
from orchestrator.core.dispatcher.relay.client import RelayClient
from orchestrator.core.dispatcher.relay.server import RelayServicer
from orchestrator.core.services.changes import create_service
from orchestrator.core.store import Create, Store, Transactions
from tests.support.managers.dispatchers import Log, View
from tests.support.supervision import StrictSupervisor
from tests.support.virtual_time import PROCESS
from tests.support.waiting import until

CALLER = contextvars.ContextVar("caller")  # of a relay
NOTICED_AFTER = 3.0  # seconds until a manager's kernel ends the connection of a dead host


class SlowLog(Log):
    async def propose(self, command, *, timeout):
        await asyncio.sleep(0.05)
        return await super().propose(command, timeout=timeout)


class RelayChannel:
    """A gRPC channel with one call, whose other end runs in the leader's process."""

    def __init__(self, leader):
        self.leader, self.answers = leader, asyncio.Queue()
        self.read = self.answers.get

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error): ...

    def stream_stream(self, *arguments, **options):
        return self.call

    def call(self, requests):
        CALLER.set(SimpleNamespace(name=PROCESS.get()))
        serving = self.leader.start(self.serve(requests))
        self.cancel, self.add_done_callback = serving.cancel, serving.add_done_callback
        return self

    async def serve(self, requests):
        try:
            async for answer in self.leader.relays.Relay(requests, None):
                self.answers.put_nowait(answer)
        except SwarmError:
            pass
        finally:
            self.answers.put_nowait(grpc.aio.EOF)


class Manager:
    def __init__(self, swarm, name):
        self.swarm, self.name, self.tasks, self.leading = swarm, name, [], None
        view = View(swarm.log, name)
        self.transactions = Transactions(view, swarm.store, proposer=name, clock=swarm.loop)
        self.hub = Dispatcher(
            swarm.store,
            node_id=name,
            leadership=view.leadership,
            make_leader_link=self.leader_link,
            election_timeout=view.election_timeout,
            is_current=view.is_current,
            check_leader=view.check_leader,
            call_priority=self.transactions.call_priority,
            clock=swarm.loop,
            ids=swarm.ids,
        )
        view.on_leadership(self.hub.leadership_changed)
        self.relays = RelayServicer(self.hub, lambda: self.leading)
        self.start(StrictSupervisor().run(self.hub.loops()))

    def start(self, coroutine):
        self.tasks.append(self.swarm.loop.start(self.name, coroutine))
        return self.tasks[-1]

    def leader_link(self, hub, leadership, previous):
        swarm = self.swarm
        if not leadership.is_leader:
            return RelayClient(hub, lambda: RelayChannel(swarm.managers[swarm.log.leader]), rng=swarm.rng)
        self.start(ControlLoop(swarm.store, self.transactions, clock=swarm.loop, new_id=swarm.ids).run())
        probes = SlowNodeDetector(lambda node: HostProbe(swarm.hosts[node.id], swarm.loop.time()))
        self.leading = LeaderSide(hub, self.transactions, probes, previous_leader=previous)
        return self.leading


@dataclass
class HostProbe:
    host: Host
    began: float
    refused = False

    def lives(self, grace_period):
        return self.host.reachable or (None if self.host.swarm.loop.time() < self.began + grace_period else False)

    def close(self): ...


@dataclass
class Host:
    swarm: Swarm
    name: str
    reachable: bool = True
    fault: types.HostFault | None = None  # with it, the host only sends heartbeats
    running: set[str] = field(default_factory=set)
    session: asyncio.Task | None = None

    async def run(self):
        swarm = self.swarm
        while True:
            await asyncio.sleep(swarm.rng.uniform(0.1, 2.5))
            manager = swarm.rng.choice(list(swarm.managers.values()))
            if self.reachable and manager.hub.has_leader:
                self.session = manager.start(self.converse(manager.hub))
                await asyncio.wait([self.session])

    def cut(self):
        self.reachable = False
        self.swarm.loop.call_later(NOTICED_AFTER, self.session.cancel)

    async def converse(self, hub):
        """Runs in the manager's process, which reads nothing while it is starved of CPU."""
        description = types.NodeDescription(hostname=self.name, os="linux", fault=self.fault)
        session = hub.begin_session(self.name, dispatcher.SessionHello(boot_id="boot", description=description))
        beating = asyncio.create_task(self.beat(hub, session))
        try:
            while messages := await session.outbox.next_messages():
                for message in map(dispatcher.ManagerMessage.FromString, messages):
                    if self.reachable and not self.fault and message.HasField("assignments"):
                        await self.obey(hub, session, message.assignments)
        finally:
            beating.cancel()
            hub.finish_session(session)

    async def beat(self, hub, session):
        while self.reachable:
            hub.record_heartbeat(session)
            await asyncio.sleep(hub.period)

    async def obey(self, hub, session, assignments):
        hub.record_applied_index(session, assignments.index)
        batch = dispatcher.StatusBatch(sequence=assignments.index)
        for change in assignments.changes:
            if not change.HasField("task"):
                continue
            task = change.task
            state = min(task.desired_state, types.TASK_STATE_SHUTDOWN)
            (self.running.add if state == types.TASK_STATE_RUNNING else self.running.discard)(task.id)
            batch.updates.add(task_id=task.id, status=types.TaskStatus(state=state))
        if batch.updates:
            await asyncio.sleep(0.2)
            hub.queue_statuses(session, batch)


class Swarm:
    def __init__(self, seed, hosts):
        self.loop, self.rng, self.store = asyncio.get_running_loop(), random.Random(seed), Store()
        self.ids, self.log = id_source(self.rng), SlowLog(self.store)
        self.transactions = Transactions(self.log, self.store, proposer="test", clock=self.loop)
        self.hosts = {name: Host(self, name) for name in (f"n{number}" for number in range(hosts))}

    async def __aenter__(self):
        await self.transactions.commit(
            [Create(types.Cluster(id="c")), *(Create(types.Node(id=name)) for name in self.hosts)]
        )
        self.log.elect("m1")
        self.managers = {name: Manager(self, name) for name in ("m1", "m2", "m3")}
        self.agents = [asyncio.create_task(host.run()) for host in self.hosts.values()]
        await self.until(lambda: len(self.nodes(types.NODE_STATE_READY)) == len(self.hosts))
        return self

    async def __aexit__(self, *error):
        await _end([*self.agents, *(task for manager in self.managers.values() for task in manager.tasks)])

    async def restart(self, name):
        ended = self.managers.pop(name)
        if self.log.leader == name:
            self.log.elect(min(self.managers))
        await _end(ended.tasks)
        await asyncio.sleep(2)
        self.managers[name] = Manager(self, name)

    async def deploy(self, replicas):
        spec = types.ServiceSpec(name="web")
        spec.task.container.image, spec.mode.replicated.replicas = "web", replicas
        spec.task.networks.add(network="none")
        await self.transactions.commit(create_service(self.store.snapshot(), spec, ids=self.ids).changes)

    async def until(self, condition):
        """Returns the virtual seconds that it took."""
        began = self.loop.time()
        await until(condition, period=0.1)
        return self.loop.time() - began

    def nodes(self, state):
        return set(self.store.snapshot().nodes.ids_in_state(state))

    def all_run(self):
        """Whether the hosts that can be reached run as many containers as wanted, and the store knows it."""
        snapshot = self.store.snapshot()
        counts = TaskCounter(snapshot).of(snapshot.services.by_name("web"))
        return (
            counts.desired == counts.running == sum(len(host.running) for host in self.hosts.values() if host.reachable)
        )

    def ever_down(self):
        events = self.store.history.events_since("node", "update", since=0.0)
        return {event.id for event in events if event.attributes.get("state.new") == "down"}


async def _end(tasks):
    assert not [result for result in await cancel_and_wait(*tasks) if isinstance(result, Exception)]
