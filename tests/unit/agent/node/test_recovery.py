"""A manager that is recovered or restored while its node does something else."""

from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import node_pb2

from agent.node import recovery
from tests.support.agents.nodes import Node
from tests.support.managers.certificates import MANAGER
from tests.support.waiting import until


@pytest.mark.parametrize("what", ["recover", "restore"])
async def test_a_node_does_not_leave_while_its_manager_is_looked_at(
    what: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`swarm leave` in the seconds in which `swarm snapshot restore` found out whether there is a leader: the host got a new
    identity and a log, and was no member of a swarm all the same."""
    node = Node(tmp_path)
    node.certify(MANAGER)
    member, _ = node.begin()
    await until(lambda: member.role.manager is not None)

    async def look(_: object) -> None:
        await node.membership.leave(False)

    monkeypatch.setattr(recovery, "_refuse_if_leader_exists", look)
    with pytest.raises(FailedPrecondition, match="just joining or leaving"):
        if what == "recover":
            await recovery.recover(node.membership, dry_run=False)
        else:
            await recovery.restore(node.membership, node_pb2.RestoreRequest(path="/snapshot"))
    assert node.membership.member is member
    await node.close()


async def test_a_restore_is_checked_without_a_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node, request = Node(tmp_path), node_pb2.RestoreRequest(path=str(tmp_path / "saved"))
    with pytest.raises(InvalidArgument, match="managers are joined at port"):
        await recovery.check_restore(
            node.membership, node_pb2.RestoreRequest(path="/saved", advertise_address="127.0.0.1:1")
        )
    node.certify(MANAGER)
    member, _ = node.begin()
    await until(lambda: member.role.manager is not None)
    (tmp_path / "saved").write_bytes(b"half")
    with pytest.raises((InvalidArgument, FailedPrecondition), match=r"saved.* snapshot"):
        await recovery.check_restore(node.membership, request)
    summary = {"cluster_id": "other"}

    async def inspect(path: str) -> dict[str, str]:
        return summary

    monkeypatch.setattr(recovery, "inspect_snapshot", inspect)
    with pytest.raises(FailedPrecondition, match="swarm other, and this host belongs to another one"):
        await recovery.check_restore(node.membership, request)
    summary["cluster_id"] = member.record.cluster_id
    await recovery.check_restore(node.membership, request)
    assert node.membership.member is member
    await node.close()
