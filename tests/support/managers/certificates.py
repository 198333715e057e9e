"""Certificates for tests: a CA, and TLS material of any member, as short-lived as a test needs."""

import time

from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsMaterial
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import RootAuthority, Subject

MANAGER = types_pb2.NODE_ROLE_MANAGER
WORKER = types_pb2.NODE_ROLE_WORKER


class TestAuthority:
    """A CA of its own, with shorthands."""

    __test__ = False

    def __init__(self, cluster_id: str = "cluster1") -> None:
        self.root = RootAuthority.create(cluster_id, time.time())

    def node(
        self, node_id: str, role: types_pb2.NodeRole.ValueType = MANAGER, *, validity: float = 3600.0, age: float = 0.0
    ) -> TlsMaterial:
        keys = new_key_and_request(node_id)
        chain = self.root.issue_node_certificate(keys.csr_pem, node_id, role, now=time.time() - age, validity=validity)
        return TlsMaterial(keys.key_pem, chain, self.root.certificate_pem)

    def person(self, name: str, role: Role, addresses: tuple[str, ...] = (), *, age: float = 0.0) -> TlsMaterial:
        keys = new_key_and_request(name)
        chain = self.root.issue(keys.csr_pem, Subject(name, role, addresses), now=time.time() - age)
        return TlsMaterial(keys.key_pem, chain, self.root.certificate_pem)
