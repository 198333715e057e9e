"""Members that were removed, lost their files as the agent deletes them, and return under the same id.

`tests.support.simulations.raft.rounds` draws such histories; here they happen over gRPC and TLS, with real files.
"""

import asyncio
import contextlib
import dataclasses
import shutil

import pytest
from swarm.basics.errors import FailedPrecondition

from orchestrator.core.raft.admission import join_cluster
from tests.support.raft.members import Lab, Manager
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def remove(leader: Manager, gone: Manager) -> None:
    """Repeats it while another change is under way, as `manager.roles` does."""

    async def removed() -> bool:
        if gone.name not in {member.node_id for member in leader.node.members()}:
            return True
        with contextlib.suppress(FailedPrecondition):
            await leader.node.remove_member(gone.name, timeout=10)
        return False

    await until(removed, period=0.05)


async def without_files(lab: Lab, manager: Manager) -> Manager:
    """The manager, started again with an empty directory. It has not joined yet."""
    await manager.stop()
    await asyncio.to_thread(shutil.rmtree, lab.directory / manager.name)
    return await lab.restarted(manager)


def voters(manager: Manager) -> set[str]:
    return {member.node_id for member in manager.node.members() if manager.node.is_voter(member.node_id)}


async def test_a_manager_that_has_not_joined_again_does_not_help_an_outdated_member_to_lead(lab: Lab) -> None:
    """Three of four managers are members when the first and the fourth fail. Of these three, one is left."""
    first, second, away = await lab.grow(3)
    await away.stop()
    fourth = Manager(lab, "fourth")
    lab.managers.append(fourth)
    await fourth.start()
    await fourth.join(first)
    await remove(first, second)
    second = await without_files(lab, second)
    await first.node.propose(b"acknowledged", timeout=10)
    await until(lambda: b"acknowledged" in fourth.machine.commands)
    await first.stop()
    await fourth.stop()
    away = await lab.restarted(away)
    for _ in range(50):
        await asyncio.sleep(0.1)
        assert not away.node.leadership().ready, "a member without the acknowledged write leads"
    await lab.restarted(first)
    await until(lambda: away.machine.commands == [b"acknowledged"])


async def test_two_of_three_members_find_a_leader_though_one_missed_that_the_other_returned(lab: Lab) -> None:
    first, second, third, away = await lab.grow(4)
    await remove(first, third)
    await until(lambda: third.name not in {m.node_id for m in away.node.members()})
    await away.stop()
    await join_cluster([first.address], third.tls, third.node.member, 20.0)
    await remove(first, second)
    await until(lambda: {m.node_id for m in third.node.members()} == {first.name, third.name, away.name})
    await first.stop()
    away = await lab.restarted(away)
    await until(lambda: third.node.leadership().ready or away.node.leadership().ready)


async def test_a_member_that_lost_its_files_is_a_new_one(lab: Lab) -> None:
    """It had its vote at once, and had forgotten what it voted for and acknowledged."""
    first, second, third = await lab.grow(3)
    await first.node.propose(b"acknowledged", timeout=10)
    before = third.node.member
    third = await without_files(lab, third)
    await until(lambda: not any(s.reachable for s in first.node.status().members if s.member == before))
    assert third.node.member.log_id != before.log_id
    await third.join(first)
    assert third.node.member in first.node.members() and before not in first.node.members()
    assert voters(first) == {first.name, second.name, third.name}
    await until(lambda: third.machine.commands == [b"acknowledged"])


async def test_a_manager_that_is_too_old_learns_both_levels(lab: Lab) -> None:
    first, second = await lab.grow(2)
    first.node.config = dataclasses.replace(first.node.config, required_level=lambda: 5)
    with pytest.raises(FailedPrecondition, match="at feature level 5, this manager supports up to 4"):
        await join_cluster([first.address], second.tls, second.node.member, 3.0, feature_level=4)


async def test_a_demoted_manager_cannot_join_again_before_it_stops(lab: Lab) -> None:
    """It would get its vote back and then stop, which leaves the other one of two without a quorum."""
    first, second = await lab.grow(2)
    first.node.config = dataclasses.replace(first.node.config, why_unwanted={second.name: "it was demoted"}.get)
    await first.node.remove_member(second.name, timeout=10)
    with pytest.raises(FailedPrecondition, match="may not join the other managers, because it was demoted"):
        await join_cluster([first.address], second.tls, second.node.member, 1.0)
    assert voters(first) == {first.name}


async def test_logs_of_an_older_version_keep_working_and_get_their_ids(lab: Lab) -> None:
    """An older manager stores no id with its log, and sends none when it joins."""
    managers = await lab.grow(3)
    for manager in managers[1:]:
        await join_cluster([managers[0].address], manager.tls, manager.member, 20.0)
    assert [member.log_id for member in managers[0].node.members()] == ["", "", ""]
    for manager in managers:
        await manager.stop()
        (lab.directory / manager.name / "log.id").unlink()
    for manager in managers:
        await lab.restarted(manager)
    await until(lambda: lab.leader() is not None)
    leader = lab.leader()
    assert leader is not None
    for manager in lab.managers:
        if manager is leader:
            await leader.node.add_member(leader.node.member, timeout=20)
        else:
            await manager.join(leader)
        assert voters(leader) == {manager.name for manager in managers}
    assert set(leader.node.members()) == {manager.node.member for manager in lab.managers}
    assert all(member.log_id for member in leader.node.members())
