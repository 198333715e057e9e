"""Agents below the oldest feature level get no session, and the leader records their version."""

import grpc
import pytest
from swarm.rules.feature_levels import OLDEST
from swarm.rules.task_causes import is_silent
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.session_service import SessionServicer
from tests.support.managers.dispatchers import Agent, Swarm, initialized, state_of, swarm_of
from tests.support.waiting import until


def agent_of(swarm: Swarm, level: int, node_id: str = "n1") -> Agent:
    agent = Agent(swarm, node_id)
    agent.hello.description.engine_version, agent.hello.description.feature_level = f"0.{level}", level
    return agent


def recorded(swarm: Swarm) -> tuple[str, int]:
    description = swarm.store.snapshot().nodes["n1"].description
    return description.engine_version, description.feature_level


@pytest.mark.parametrize(("manager", "level"), [("m1", 0), ("m2", OLDEST - 1)])
async def test_an_old_agent_is_refused_until_it_is_upgraded(manager: str, level: int) -> None:
    async with swarm_of((await initialized()).store, "m1", "m2") as swarm:
        async with agent_of(swarm, level).connected(swarm.managers[manager]) as old:
            await until(lambda: old.error is not None and recorded(swarm) == (f"0.{level}", level))
        assert old.error is not None and old.error.code() == grpc.StatusCode.FAILED_PRECONDITION
        assert "all data stays" in str(old.error.details())
        assert (old.settings, old.ended, state_of(swarm, "n1")) == (None, None, types.NODE_STATE_UNKNOWN)
        async with agent_of(swarm, OLDEST).connected(swarm.managers[manager]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        assert recorded(swarm) == (f"0.{OLDEST}", OLDEST)


@pytest.mark.slow
async def test_a_refused_node_counts_as_silent_because_its_containers_may_run() -> None:
    async with swarm_of((await initialized()).store, "m1") as swarm:
        async with agent_of(swarm, OLDEST).connected(swarm.managers["m1"]):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
        await until(lambda: swarm.managers["m1"].service.hub.session_count == 0)
        async with agent_of(swarm, 9).connected(swarm.managers["m1"]):
            await until(lambda: is_silent(swarm.store.snapshot().nodes["n1"]))
        assert recorded(swarm) == ("0.9", 9)


async def test_an_old_copy_of_a_node_does_not_replace_its_version() -> None:
    async with swarm_of((await initialized()).store, "m1") as swarm:
        leader = swarm.managers["m1"]
        async with agent_of(swarm, OLDEST).connected(leader):
            await until(lambda: state_of(swarm, "n1") == types.NODE_STATE_READY)
            async with agent_of(swarm, 9).connected(leader) as old:
                await until(lambda: old.error is not None)
            async with agent_of(swarm, OLDEST, "n2").connected(leader):  # the leader writes in order
                await until(lambda: state_of(swarm, "n2") == types.NODE_STATE_READY)
            assert recorded(swarm) == (f"0.{OLDEST}", OLDEST)


async def test_the_leader_ends_a_session_that_a_manager_of_the_previous_release_admitted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SessionServicer, "_check_version", lambda *_: None)
    async with swarm_of((await initialized()).store, "m1", "m2") as swarm:
        async with agent_of(swarm, 9).connected(swarm.managers["m2"]) as old:
            await until(lambda: old.ended is not None and recorded(swarm) == ("0.9", 9))
        assert old.ended is not None and old.ended.reason == dispatcher.SESSION_END_REASON_UNSPECIFIED
        assert state_of(swarm, "n1") == types.NODE_STATE_UNKNOWN
