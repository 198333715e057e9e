"""A thousand nodes: the leader loses no healthy one, and finds the dead ones. SWARM_SEED=n draws another history."""

import asyncio
import os

import pytest
from swarm.rules.task_causes import is_out_of_service
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher import liveness
from orchestrator.core.dispatcher.relay import server
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.large_swarm import CALLER, Swarm
from tests.support.virtual_time import VirtualLoop

pytestmark = pytest.mark.slow

HOSTS, TASKS = 1000, 2000


@pytest.fixture
def simulate(monkeypatch):
    monkeypatch.setattr(server, "current_peer", CALLER.get)

    async def run(story, hosts):
        async with Swarm(int(os.environ.get("SWARM_SEED", "1")), hosts) as swarm:
            await swarm.deploy(hosts * TASKS // HOSTS)
            return await story(swarm)

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        yield lambda story, hosts=HOSTS: runner.run(run(story, hosts))


def test_one_host_is_lost_then_half_of_them_and_all_return(simulate):
    async def story(swarm):
        await swarm.until(swarm.all_run)
        lost = swarm.rng.sample(list(swarm.hosts.values()), HOSTS // 2)
        lost[0].cut()
        assert await swarm.until(swarm.all_run) <= 5
        for host in lost[1:]:
            host.cut()
        await swarm.until(swarm.all_run)
        for host in lost:
            host.reachable = True
        await swarm.until(lambda: not swarm.nodes(types.NODE_STATE_DOWN) and swarm.all_run())
        assert swarm.ever_down() == {host.name for host in lost}

    simulate(story)


def test_a_short_loss_of_half_the_hosts_moves_no_task(simulate):
    async def story(swarm):
        await swarm.until(swarm.all_run)
        lost = swarm.rng.sample(list(swarm.hosts.values()), HOSTS // 2)
        for host in lost:
            host.cut()
        await asyncio.sleep(7)
        for host in lost:
            host.reachable = True
        await asyncio.sleep(30)
        assert (swarm.ever_down(), len(swarm.store.snapshot().tasks)) == (set(), TASKS)

    simulate(story)


def test_all_managers_restart_one_after_the_other_during_a_deployment(simulate):
    async def story(swarm):
        for name in ("m1", "m2", "m3"):
            await asyncio.sleep(0.2)
            await swarm.restart(name)
        await asyncio.sleep(30)
        assert swarm.all_run()
        assert sum(manager.hub.session_count for manager in swarm.managers.values()) == HOSTS
        assert (swarm.ever_down(), len(swarm.store.snapshot().tasks)) == (set(), TASKS)

    simulate(story)


def test_a_lost_node_of_a_follower_is_down_also_after_the_heartbeat_period_rose(simulate):
    async def story(swarm):
        cluster, follower = copy_of(swarm.store.snapshot().cluster), swarm.managers["m2"].hub
        cluster.spec.heartbeat_period.FromSeconds(4)
        await swarm.transactions.commit([Update(cluster)])
        await swarm.until(lambda: follower.period == 4)
        lost = follower.sessions()[0].node_id
        swarm.hosts[lost].cut()
        await swarm.until(swarm.ever_down)
        assert swarm.ever_down() == {lost}

    simulate(story, hosts=30)


def stalling(manager, seconds):
    async def story(swarm):
        await swarm.until(lambda: len(swarm.store.snapshot().tasks) >= TASKS // 2)
        swarm.loop.stall(manager, seconds)
        await asyncio.sleep(seconds + 20)
        assert swarm.all_run()
        return swarm.ever_down(), len(swarm.store.snapshot().tasks)

    return story


@pytest.mark.parametrize(("manager", "seconds"), [("m1", 5), ("m1", 100), ("m2", 100)])
def test_a_manager_without_cpu_time_blames_no_node(simulate, manager, seconds):
    assert simulate(stalling(manager, seconds)) == (set(), TASKS)


def test_the_simulation_finds_a_leader_that_declares_many_silent_nodes_down(simulate, monkeypatch):
    monkeypatch.setattr(liveness, "MASS_SILENCE_FACTOR", liveness.SLOW_FACTOR)
    down, tasks = simulate(stalling("m2", 100))
    assert down
    assert tasks > TASKS


def test_nothing_waits_for_an_unfit_node_and_a_new_leader_notices_its_death(simulate):
    async def story(swarm):
        await swarm.until(swarm.all_run)
        sick = swarm.hosts["n0"]
        sick.fault, sick.running = types.HostFault(kind=types.HostFault.KIND_DISK_HANGS), set()
        sick.session.cancel()
        await swarm.until(lambda: is_out_of_service(swarm.store.snapshot().nodes["n0"]) and swarm.all_run())
        await asyncio.wait_for(swarm.managers["m1"].hub.wait_for_watermark(swarm.store.snapshot().index), 2)
        sick.cut()
        await swarm.restart("m1")
        await swarm.until(lambda: not is_out_of_service(swarm.store.snapshot().nodes["n0"]))
        assert swarm.nodes(types.NODE_STATE_DOWN) == swarm.ever_down() == {"n0"}

    simulate(story, hosts=6)
