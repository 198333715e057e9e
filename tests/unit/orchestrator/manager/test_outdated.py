"""A manager that was away: while it was, nodes joined, managers were promoted, and the CA was rotated."""

import time
from collections.abc import Callable

import pytest
from swarm.basics.errors import Unauthenticated
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsMaterial
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import RootAuthority, create_successor
from orchestrator.core.raft.admission import ask_supported_feature_level
from orchestrator.manager.bootstrap import read_bootstrap
from orchestrator.manager.options import ManagerPaths
from tests.support.managers.processes import DEADLINE, Host

pytestmark = pytest.mark.slow


def authority_of(host: Host) -> RootAuthority:
    """Before the cluster's first transaction is committed."""
    changes = read_bootstrap(ManagerPaths(host.state, host.run).bootstrap)
    assert changes is not None
    clusters = (getattr(change, "object", None) for change in changes)
    return RootAuthority.from_cluster(next(obj for obj in clusters if isinstance(obj, types_pb2.Cluster)))


def manager_of(authority: RootAuthority, node_id: str, age: float) -> TlsMaterial:
    keys = new_key_and_request(node_id)
    chain = authority.issue_node_certificate(keys.csr_pem, node_id, types_pb2.NODE_ROLE_MANAGER, now=time.time() - age)
    return TlsMaterial(keys.key_pem, chain, authority.certificate_pem)


async def test_a_manager_that_was_away_listens_to_managers_that_it_does_not_know(hosts: Callable[[str], Host]) -> None:
    """It refused them as strangers. If one of them led, it never heard what had happened, and its agents heard that they
    had been removed."""
    first, second = hosts("h1"), hosts("h2")
    first.init()
    former = authority_of(first)
    await first.start()
    await first.until(lambda info: bool(info.leader_id))
    await second.join(first)
    newer = manager_of(create_successor(former, b"", b"", time.time()), "z" * 25, age=600)

    await second.stop()
    await first.stop()
    await first.start()  # alone it finds no leader, and cannot know what it missed
    assert await ask_supported_feature_level(first.address, newer, DEADLINE)

    await second.start(first.address)
    await first.until(lambda info: bool(info.leader_id))
    with pytest.raises(Unauthenticated):  # nothing was missed: this one is a stranger
        await ask_supported_feature_level(first.address, newer, DEADLINE)
