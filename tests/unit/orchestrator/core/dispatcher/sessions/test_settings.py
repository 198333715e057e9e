"""The cluster settings that sessions receive, and whom a change concerns."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.sessions.settings import SettingsSource, heartbeat_period_for
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import World, node


async def test_every_session_hears_of_managers_and_only_its_own_hears_of_a_worker() -> None:
    world = World()
    source = SettingsSource(await world.initialize(3), 1.0)

    worker = copy_of(world.store.snapshot().nodes["n1"])
    worker.spec.labels["disk"] = "ssd"
    assert not source.update(await world.commit(Update(worker)), 1.0)
    assert source.for_node("n1").node.spec.labels["disk"] == "ssd"

    promoted = copy_of(world.store.snapshot().nodes["n3"])
    promoted.role, promoted.manager.address = types.NODE_ROLE_MANAGER, node(3, manager=True).manager.address
    assert source.update(await world.commit(Update(promoted)), 1.0)
    assert [manager.node_id for manager in source.for_node("n2").managers] == ["n3"]

    assert source.update(await world.commit(Remove(kinds.NODE, "n3")), 1.0)
    assert not source.for_node("n2").managers

    assert source.update(world.store.snapshot(), 2.0)
    assert source.for_node("n2").heartbeat_period.ToSeconds() == 2


async def test_agents_beat_more_slowly_if_the_managers_need_long_for_an_election() -> None:
    """They would turn to other managers, which know no leader either, before the next one is elected."""
    snapshot = await World().initialize(3)
    assert heartbeat_period_for(snapshot, 0.6) == 1.0
    assert heartbeat_period_for(snapshot, 6.0) == 6.0


async def test_every_session_gets_the_logins_for_registries() -> None:
    world = World()
    source = SettingsSource(await world.initialize(3), 1.0)
    login = types.Login(id="l1", spec=types.LoginSpec(name="registry.example", username="ann", password="sesame"))
    assert source.update(await world.commit(Create(login)), 1.0)
    assert list(source.for_node("n1").logins) == [login.spec]
    assert source.update(await world.commit(Remove(kinds.LOGIN, "l1")), 1.0)
    assert not source.for_node("n1").logins
