"""One manager of three hangs, at any moment between two renewals. The node's session client is real; managers and gRPC are
simulated."""

import asyncio
import contextlib
import itertools
import math
import random

import grpc
import pytest
from swarm.basics.clock import duration
from swarm.identity.peers import TlsMaterial
from swarm.specs.scheduling.leases import LEASE
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.session import client
from agent.session.renewal import LEASE_PERIOD
from orchestrator.core.dispatcher.liveness import LEADER_BEAT, LEADERLESS_PERIODS
from orchestrator.core.dispatcher.session_service import LEADER_TIMEOUT
from tests.support.virtual_time import VirtualLoop

MANAGERS = ("m1", "m2", "m3")
LATENCY = 0.02


class Swarm:
    """Also the node's `SessionHandler`. A hung manager's kernel accepts connections. If it `shakes_hands`, only its event
    loop hangs, so gRPC's threads still finish handshakes and answer pings."""

    def __init__(self, heartbeat, seed, *, shakes_hands=False, answer_delay=LATENCY):
        self.loop = VirtualLoop()
        self.heartbeat, self.shakes_hands, self.answer_delay = heartbeat, shakes_hands, answer_delay
        self.hung = ""
        self.leaderless = (math.inf, math.inf)  # from when, and until when
        self.asked = [0.0]  # when each request was sent
        self.lease_until = None
        self.least_left = math.inf
        self.node = client.SessionClient(
            self,
            lambda: MANAGERS,
            lambda: TlsMaterial(b"", b"", b""),
            clock=self.loop,
            rng=random.Random(seed),
            connect=lambda address, tls, name, ping: Connection(self, address, ping),
        )

    def run(self, story):
        """Returns the fewest seconds that the lease ever had left."""

        async def both():
            running = asyncio.create_task(self.node.run())
            await story
            assert not running.done(), running.result()
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

        with contextlib.closing(self.loop):
            self.loop.run_until_complete(both())
        return min(self.least_left, self.lease_until - self.loop.time())

    async def hang(self, at, *, is_own, election):
        """With an `election`, the hung manager is the leader, and the others need so many seconds for a new one."""
        await asyncio.sleep(at)
        self.hung = next(each for each in MANAGERS if (each == self.node.connected_to) == is_own)
        if election:
            self.leaderless = (self.loop.time(), self.loop.time() + election)
        await asyncio.sleep(3 * LEASE)

    def has_leader(self, grace=0.0):
        return not self.leaderless[0] + grace <= self.loop.time() < self.leaderless[1]

    def hello(self):
        return dispatcher.SessionHello()

    async def settings(self, settings):
        pass

    def session_over(self):
        pass

    def lease_request(self):
        self.asked.append(self.loop.time())
        return len(self.asked) - 1

    async def leases(self, leases):
        if self.lease_until is not None:
            self.least_left = min(self.least_left, self.lease_until - self.loop.time())
        self.lease_until = self.asked[leases.request] + LEASE


class Connection(contextlib.AbstractAsyncContextManager):
    """A channel to one manager, its session call, and the probe of its port."""

    def __init__(self, swarm, manager, ping):
        self._swarm, self._manager, self._ping = swarm, manager, ping
        self._messages = asyncio.Queue()
        self._pinged_at = swarm.loop.time()
        self._started = False

    async def __aexit__(self, *error):
        pass

    def stream_stream(self, *_, **__):
        return lambda wait_for_ready: self

    unary_unary = stream_stream

    def get_state(self):
        return grpc.ChannelConnectivity.CONNECTING

    def cancel(self):
        pass

    @property
    def _is_hung(self):
        return self._swarm.hung == self._manager

    @property
    def _knows_no_leader(self):
        return not self._swarm.has_leader(LEADER_BEAT + LEADERLESS_PERIODS * self._swarm.heartbeat)

    async def wait_for_connection(self):
        await asyncio.sleep(1e6 if self._is_hung and not self._swarm.shakes_hands else LATENCY)

    async def write(self, message):
        swarm, request = self._swarm, message.heartbeat.lease_request
        if request and swarm.has_leader():
            answer = dispatcher.ManagerMessage(leases=dispatcher.Leases(request=request))
            swarm.loop.call_later(swarm.answer_delay, self._messages.put_nowait, answer)

    async def read(self):
        swarm = self._swarm
        while True:
            await asyncio.sleep(LATENCY if self._messages.qsize() or not self._started else 0.1)
            if not self._is_hung or swarm.shakes_hands:
                self._pinged_at += (swarm.loop.time() - self._pinged_at) // self._ping * self._ping
            elif swarm.loop.time() >= self._pinged_at + 2 * self._ping:
                raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, None, None, "ping timeout")
            if self._is_hung:
                continue
            if self._knows_no_leader and not self._started:
                await asyncio.sleep(min(LEADER_TIMEOUT, swarm.leaderless[1] - swarm.loop.time()))
            if self._knows_no_leader:
                return dispatcher.ManagerMessage(end={"reason": dispatcher.SESSION_END_REASON_NO_LEADER})
            if not self._started:
                self._started = True
                return dispatcher.ManagerMessage(start={"settings": {"heartbeat_period": duration(swarm.heartbeat)}})
            if self._messages.qsize():
                return self._messages.get_nowait()


class OpenPort:
    def __init__(self, address, clock):
        pass

    def lives(self, timeout):
        return True

    def close(self):
        pass


@pytest.fixture(autouse=True)
def _ports_are_open(monkeypatch):
    monkeypatch.setattr(client, "Probe", OpenPort)


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("heartbeat", [1, 3, 10, 30])
@pytest.mark.parametrize(("is_own", "election"), [(True, 0), (True, 2), (True, 9), (False, 2), (False, 9)])
def test_one_hung_manager_never_costs_the_lease(heartbeat, is_own, election):
    phases = [step / 2 for step in range(int(2 * max(client.PING, LEASE_PERIOD)))]
    for seed, (phase, shakes_hands) in enumerate(itertools.product(phases, (False, True))):
        swarm = Swarm(heartbeat, seed, shakes_hands=shakes_hands)
        left = swarm.run(swarm.hang(10 + phase, is_own=is_own, election=election))
        assert left > 1, f"phase {phase}, seed {seed}, {shakes_hands=}"


@pytest.mark.parametrize("heartbeat", [1, 30])
def test_managers_that_are_all_slow_still_renew_the_lease(heartbeat):
    swarm = Swarm(heartbeat, 0, answer_delay=9)
    assert swarm.run(asyncio.sleep(10 * LEASE)) > 1


def test_a_node_asks_rarely_and_keeps_its_session_while_managers_answer():
    swarm = Swarm(30, 0)
    swarm.run(asyncio.sleep(100 * LEASE_PERIOD))
    assert swarm.node.started == 1 and len(swarm.asked) <= 102
