"""`swarm rejoin` with the hosts of a context. `tests/cluster/test_rejoining.py` has real ones."""

from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, ManagerLocked, PermissionDenied, Unavailable
from swarm.v1.control_pb2 import GetJoinTokensResponse, ListNodesResponse
from swarm.v1.node_pb2 import LocalRejoinRequest, LocalState
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER as MANAGER
from swarm.v1.types_pb2 import NODE_ROLE_WORKER as WORKER

from orchestrator.cli.commands.swarm import rejoin
from orchestrator.client import contexts
from orchestrator.client.target import Target

ROLES = {"w1": WORKER, "w2": WORKER, "m1": MANAGER, "m2": MANAGER}  # as the managers have them


@dataclass
class Host:
    """What it says. `secrets` has the tokens and keys that it has got."""

    node_id: str
    role: int
    swarm: str = "ours"
    token: str = "of workers"
    is_locked: bool = False
    is_alive: bool = False  # for the managers, so they refuse its token
    has_session: bool = True
    secrets: list[str] = field(default_factory=list)
    managers: list[str] = field(default_factory=list)

    def call(self, _: object, request: object, **__: object) -> LocalState:
        if isinstance(request, LocalRejoinRequest):
            self.managers += request.addresses
            self.secrets += filter(None, (request.token, request.unlock_key))
            if self.is_alive and request.token:
                raise PermissionDenied("it is alive")
            if self.is_locked and not request.unlock_key:
                raise ManagerLocked("it is locked")
            self.is_locked = False
        return LocalState(node_id=self.node_id, cluster_id=self.swarm, role=self.role, has_session=self.has_session)

    def manager(self, *_: object) -> GetJoinTokensResponse:
        if self.is_locked:
            raise ManagerLocked("it is locked")
        return GetJoinTokensResponse(worker=self.token, manager="of managers")


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> dict[str, Host]:
    found = {name: Host(name, role) for name, role in ROLES.items()}

    def connect(address: str) -> Mock:
        if (host := found.get(address.removeprefix("ssh://"))) is None:
            raise Unavailable("no route")
        return Mock(local=lambda: Mock(call=host.call), control=lambda: Mock(call=host.manager))

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(Target, "find", lambda target: target.host)
    monkeypatch.setattr(rejoin, "Session", connect)
    monkeypatch.setattr(rejoin, "ask_for_key", lambda: "key")
    nodes = [{"id": name, "role": role} for name, role in ROLES.items()]
    monkeypatch.setattr(rejoin, "listed", lambda *_: [ListNodesResponse(nodes=nodes)])
    return found


def run(hosts: dict[str, Host], managers: str = "m1,m2", *more: str, addresses: list[str] | None = None) -> str:
    """Returns the error."""
    host = ",".join(f"ssh://{name}" for name in managers.split(","))
    contexts.write("shop", contexts.Context(host=host, swarm="ours", nodes={name: name for name in (*more, *hosts)}))
    try:
        rejoin.rejoin(Mock(find_root=lambda: Mock(obj=Target(context="shop"))), addresses)
    except FailedPrecondition as error:
        return str(error)
    return ""


def secrets(hosts: dict[str, Host]) -> dict[str, set[str]]:
    return {name: set(host.secrets) for name, host in hosts.items() if host.secrets}


def test_only_workers_of_the_swarm_see_the_token_and_a_dead_host_stops_nothing(hosts: dict[str, Host]) -> None:
    hosts["removed"] = Host("removed", WORKER)
    assert "dead: no route\n  removed: its node was removed" in run(hosts, "m1,m2", "dead")
    assert secrets(hosts) == {"w1": {"of workers"}, "w2": {"of workers"}}


def test_all_hosts_get_the_new_addresses_of_the_managers(hosts: dict[str, Host]) -> None:
    assert not run(hosts, addresses=["192.0.2.1", "192.0.2.2"])
    assert all(host.managers == ["192.0.2.1", "192.0.2.2"] for host in hosts.values())


@pytest.mark.parametrize("address", ["", "192.0.2.1:99999", "192.0.2.1,192.0.2.2"])
def test_no_host_gets_a_malformed_address(hosts: dict[str, Host], address: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^{address!r} is not"):
        run(hosts, addresses=["192.0.2.3", address])
    assert not any(host.managers for host in hosts.values())


@pytest.mark.parametrize("is_back", [True, False])
def test_a_refused_token_is_no_failure_if_the_host_is_back_by_itself(
    hosts: dict[str, Host], monkeypatch: pytest.MonkeyPatch, is_back: bool
) -> None:
    monkeypatch.setattr(rejoin, "RETURN_TIMEOUT", -1)
    hosts["w1"].is_alive, hosts["w1"].has_session = True, is_back
    assert ("w1: it is alive" in run(hosts)) != is_back


def test_a_worker_that_calls_itself_a_manager_supplies_no_token(hosts: dict[str, Host]) -> None:
    hosts["w1"] = Host("w1", MANAGER, token="of another swarm")
    run(hosts)
    assert secrets(hosts) == {"w2": {"of workers"}}


@pytest.mark.parametrize("other", [Host("m2", MANAGER), Host("m1", MANAGER, swarm="theirs")])
def test_a_host_needs_the_id_and_the_swarm_that_the_context_has(hosts: dict[str, Host], other: Host) -> None:
    hosts["m1"], other.token, other.is_locked = other, "of another swarm", True
    assert "m1: it is not node m1" in run(hosts)
    assert secrets(hosts) == {"w1": {"of workers"}, "w2": {"of workers"}}


@pytest.mark.parametrize("role", [WORKER, MANAGER])
@pytest.mark.parametrize("managers", ["m1,m2", "m1"])  # the second one may have been promoted from another machine
def test_only_managers_get_the_unlock_key(hosts: dict[str, Host], role: int, managers: str) -> None:
    hosts["w1"].role = role
    hosts["w1"].is_locked = hosts["m1"].is_locked = hosts["m2"].is_locked = True
    assert "w1: it asks for the unlock key, but is no manager" in run(hosts, managers)
    assert {name for name, got in secrets(hosts).items() if "key" in got} == {"m1", "m2"}


def test_a_former_manager_in_the_context_gets_no_key_while_the_swarm_answers(hosts: dict[str, Host]) -> None:
    hosts["removed"] = Host("removed", MANAGER, is_locked=True)
    assert "removed: its node was removed" in run(hosts, "removed,m1")
    assert not hosts["removed"].secrets


def test_no_worker_gets_a_token_if_the_hosts_of_the_context_disagree(hosts: dict[str, Host]) -> None:
    hosts["removed"] = Host("removed", MANAGER, token="of another swarm")
    assert "disagree about the swarm" in run(hosts, "removed,m1")
    assert not secrets(hosts)
