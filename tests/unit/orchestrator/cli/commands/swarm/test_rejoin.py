"""`swarm rejoin` with the hosts of a context. `tests/cluster/test_rejoining.py` has real ones."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from swarm.errors import FailedPrecondition, Unavailable
from swarm.v1.control_pb2 import GetJoinTokensResponse, ListNodesResponse
from swarm.v1.node_pb2 import LocalRejoinRequest, LocalState
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER, NODE_ROLE_WORKER

from orchestrator.cli.commands.swarm import rejoin
from orchestrator.client import contexts
from orchestrator.client.target import Target


def test_only_workers_of_the_swarm_see_the_token_and_a_dead_host_stops_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []

    def connect(address: str) -> Mock:
        name = address.removeprefix("ssh://root@")
        if name == "dead":
            raise Unavailable("no route")

        def call(_: object, request: object, **__: object) -> LocalState:
            if isinstance(request, LocalRejoinRequest):
                sent.append((name, request.token))
            role = NODE_ROLE_MANAGER if name == "m1" else NODE_ROLE_WORKER
            return LocalState(node_id=name, role=role, has_session=True)

        host = Mock()
        host.local().call = call
        host.control().call.return_value = GetJoinTokensResponse(worker="of workers", manager="of managers")
        return host

    nodes = {name: f"root@{name}" for name in ("dead", "removed", "w1", "m1")}
    monkeypatch.setattr(contexts, "read", lambda _: Mock(nodes=nodes))
    monkeypatch.setattr(Target, "find", lambda target: target.host)
    monkeypatch.setattr(rejoin, "Session", connect)
    monkeypatch.setattr(rejoin, "listed", lambda *_: [ListNodesResponse(nodes=[{"id": "m1"}, {"id": "w1"}])])
    with pytest.raises(FailedPrecondition, match="root@dead: no route\n  root@removed: its node was removed"):
        rejoin.rejoin(Mock(find_root=lambda: Mock(obj=Target(context="production"))))
    assert sent == [("m1", ""), ("w1", "of workers")]
