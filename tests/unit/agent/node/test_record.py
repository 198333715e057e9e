"""Which managers an agent listens to."""

from pathlib import Path

import pytest
from swarm.identity.peers import Peer, Role
from swarm.v1 import dispatcher_pb2 as dispatcher

from agent.node.record import NodeFile, NodeRecord, is_unknown_manager


@pytest.mark.parametrize(
    ("role", "managers", "turned_away"),
    [
        (Role.MANAGER, {"m1", "m2"}, False),
        (Role.MANAGER, {"m2"}, True),
        (Role.MANAGER, set(), True),  # before the first session the managers are not known
        (Role.ADMIN, {"m2"}, False),  # the table of roles says what others may
    ],
)
def test_an_agent_listens_to_the_current_managers_only(role: Role, managers: set[str], turned_away: bool) -> None:
    assert is_unknown_manager(Peer("m1", role, "c"), managers) is turned_away


def test_a_restarted_agent_turns_away_a_manager_that_was_removed(tmp_path: Path) -> None:
    def session(*managers: str) -> dispatcher.SessionSettings:
        named = [dispatcher.ManagerEndpoint(node_id=name, address=f"{name}:2378") for name in managers]
        return dispatcher.SessionSettings(managers=named)

    record = NodeRecord("w1", "c", "10.0.0.1").with_settings(session("m1", "m2")).with_settings(session("m2"))
    NodeFile(tmp_path).write(record)
    restarted = NodeFile(tmp_path).load()
    assert restarted is not None
    assert is_unknown_manager(Peer("m1", Role.MANAGER, "c"), restarted.manager_ids)
    assert not is_unknown_manager(Peer("m2", Role.MANAGER, "c"), restarted.manager_ids)


def test_a_node_remembers_how_it_is_connected(tmp_path: Path) -> None:
    for fields in ({"behind_nat": True}, {"data_path_address": "10.1.0.1"}):
        record = NodeRecord("w1", "c", "10.0.0.1", **fields)
        NodeFile(tmp_path).write(record)
        assert NodeFile(tmp_path).load() == record
