"""The summary that the agent publishes for Docker's API is true, or else missing."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.enrolment.renewal import Renewal
from swarm.host.summary import SUMMARY_FILE, NodeSummary, SummaryFile, read_summary
from swarm.identity.peers import TlsFiles

from agent.node.member import JoinedNode
from tests.support.agents.nodes import WORKER, Node, Renewals, manager_of, wanted
from tests.support.managers.certificates import MANAGER
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    yield node
    await node.close()


def seen(node: Node) -> NodeSummary:
    """What Docker's API takes for the node's state. It must be the present one."""
    found = read_summary(node.options.run / SUMMARY_FILE) or NodeSummary.of(node.membership.published_state())
    assert found == NodeSummary.of(node.membership.local_state())
    return found


async def active(node: Node) -> JoinedNode:
    member, session = node.begin()
    await session.begun.wait()
    assert seen(node).state == "pending"
    member.assigned.ready.set()
    assert seen(node).state == "active" and read_summary(node.options.run / SUMMARY_FILE)
    return member


async def test_joining_and_leaving_show_at_once(node: Node) -> None:
    assert seen(node).state == "inactive"
    async with node.membership.change("joining a swarm"):
        assert seen(node).state == "pending"
    assert seen(node).state == "inactive"
    await active(node)

    await node.membership.leave(force=True)

    assert seen(node) == NodeSummary("inactive", "", "", "")


async def test_a_removal_shows_at_once(node: Node) -> None:
    member = await active(node)
    member.session.removed.set()
    await until(lambda: seen(node).state == "inactive")


async def test_a_new_default_registry_shows_at_once(node: Node) -> None:
    member = await active(node)
    await member.change_record(replace(member.record, default_registry="r.test"))
    assert seen(node).default_registry == "r.test"


@pytest.mark.parametrize(("before", "after"), [(WORKER, MANAGER), (MANAGER, WORKER)])
async def test_a_new_role_shows_at_once(node: Node, monkeypatch: pytest.MonkeyPatch, before: int, after: int) -> None:
    node.certify(before)
    monkeypatch.setattr(Renewal, "renew", Renewals(node, after).renew)
    member = await active(node)
    if before == MANAGER:
        await manager_of(member)
    assert bool(seen(node).control_socket) == (before == MANAGER)

    await member.settings(wanted(after))

    await until(lambda: bool(seen(node).control_socket) == (after == MANAGER))
    assert node.membership.local_state().role == after


async def test_the_state_costs_no_reading_of_keys(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await active(node)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", None)
        patch.setattr(TlsFiles, "read", None)
        assert node.membership.local_state().role == WORKER


def test_the_file_of_a_killed_agent_does_not_count(tmp_path: Path) -> None:
    file, summary = SummaryFile(tmp_path), NodeSummary("active", "n1", "", "")
    file.publish(summary)
    (tmp_path / "unlocked").write_bytes((tmp_path / SUMMARY_FILE).read_bytes())

    assert (read_summary(tmp_path / SUMMARY_FILE), read_summary(tmp_path / "unlocked")) == (summary, None)
    file.withdraw()


def test_readers_keep_asking_if_the_file_cannot_be_written(tmp_path: Path) -> None:
    SummaryFile(tmp_path / "none").publish(NodeSummary("active", "n1", "", ""))
    assert read_summary(tmp_path / "none" / SUMMARY_FILE) is None
