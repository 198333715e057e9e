"""Members at new addresses find each other without a leader, over gRPC and TLS."""

import asyncio
import random
from collections.abc import AsyncIterator, Sequence

import pytest
from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import cancel_and_wait

from orchestrator.manager.joining import Joining
from tests.support.ports import free_port
from tests.support.raft.members import Lab, Manager
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def loops(lab: Lab) -> AsyncIterator[list[asyncio.Task[None]]]:
    running: list[asyncio.Task[None]] = []
    yield running
    await cancel_and_wait(*running)


async def move_all(lab: Lab, addresses: list[str]) -> None:
    """Stops all managers, and gives one each address, or a new one for an empty string."""
    for manager in lab.managers:
        await manager.stop()
    lab.managers = [Manager(lab, old.name, address=new) for old, new in zip(lab.managers, addresses, strict=False)]


async def start(manager: Manager, loops: list[asyncio.Task[None]], told: Sequence[Manager] = ()) -> None:
    await manager.start()
    others = [each.address for each in told]
    joining = Joining(manager.node, others, lambda: manager.tls, random.Random(1), leaderless_timeout=2)
    loops.append(asyncio.create_task(joining.run()))


async def start_all(lab: Lab, loops: list[asyncio.Task[None]], addresses: list[str]) -> None:
    await move_all(lab, addresses)
    for manager in lab.managers:
        await start(manager, loops)


async def assert_recorded(lab: Lab, before: dict[str, str]) -> None:
    """`before` has the ids of the logs, by node id."""
    moved = {each.node.member for each in lab.managers}
    for manager in lab.managers:
        await until(lambda m=manager: moved <= set(m.node.members()) and m.machine.commands == [b"kept"])
        assert {each.node_id: each.log_id for each in manager.node.members()} == before
        await until(lambda m=manager: not m.node.status().moved_to)


async def grow(lab: Lab) -> tuple[list[str], dict[str, str]]:
    first, *_ = managers = await lab.grow(3)
    await first.node.add_member(first.node.member, timeout=20)  # the first configuration has no id of its log
    await first.node.propose(b"kept", timeout=20)
    return [each.address for each in managers], {each.name: each.node.member.log_id for each in managers}


async def test_a_member_that_the_majority_needs_moves_by_itself(lab: Lab, loops: list[asyncio.Task[None]]) -> None:
    """The third one is lost. The one that moves has missed a write, so it cannot lead."""
    (first, _, _), before = await grow(lab)
    await lab.managers[1].stop()
    await lab.managers[0].node.add_member(lab.managers[0].member, timeout=20)
    await start_all(lab, loops, [first, ""])
    await assert_recorded(lab, before)


async def test_a_leader_knows_that_it_has_moved_until_that_is_committed(lab: Lab) -> None:
    first, second = await lab.grow(2)
    await second.stop()
    first.node.change_own_address(address := f"127.0.0.1:{free_port()}")
    with pytest.raises(SwarmError):
        await first.node.add_member(first.node.member, timeout=20)
    assert first.node.status().moved_to == address


async def test_one_member_that_knows_all_new_addresses_is_enough(lab: Lab, loops: list[asyncio.Task[None]]) -> None:
    """Also for a member that starts after the election."""
    _, before = await grow(lab)
    await move_all(lab, ["", "", ""])
    first, second, late = lab.managers
    await start(first, loops, told=lab.managers)
    await start(second, loops)
    await until(lambda: {first.node.member, second.node.member} <= set(first.node.members()))
    await until(lambda: not first.node.status().moved_to and not second.node.status().moved_to)
    await start(late, loops)
    await assert_recorded(lab, before)


async def test_members_that_exchange_their_addresses_need_no_help(lab: Lab, loops: list[asyncio.Task[None]]) -> None:
    (first, second, third), before = await grow(lab)
    await start_all(lab, loops, [second, third, first])
    await assert_recorded(lab, before)
