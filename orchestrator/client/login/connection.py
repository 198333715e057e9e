"""A verified connection to the service `UserLogin`. No secret is sent before the server has proved that it is a manager."""

from collections.abc import Callable
from typing import Any, NamedTuple

import grpc
from swarm.basics.errors import SwarmError, Unavailable, from_rpc
from swarm.basics.names import CLUSTER_PORT, ENROLMENT_PORT, MANAGER_TLS_NAME
from swarm.identity.keys import pem_of
from swarm.identity.succession import with_successors
from swarm.identity.tls_chain import shown_chain
from swarm.identity.tokens import ca_digest
from swarm.network.addresses import split_address
from swarm.rpc.channels import open_blocking_enrolment
from swarm.v1.users_pb2 import LoginOptions, LoginOptionsRequest
from swarm.v1.users_pb2_grpc import UserLoginStub

from orchestrator.client.failover import Untrusted
from orchestrator.client.login.addresses import LoginAddress

TIMEOUT = 90.0  # seconds; the leader may have to ask an identity provider several times


class LoginPort(NamedTuple):
    """The enrolment port of one manager, and the CAs that may have signed its certificate."""

    address: str
    ca_pem: bytes

    def call[ResponseT](
        self, method: Callable[[UserLoginStub], grpc.UnaryUnaryMultiCallable[Any, ResponseT]], request: Any
    ) -> ResponseT:
        """Calls a method of the login service.

        Raises SwarmError. Each call connects, because the server closes idle connections."""
        with open_blocking_enrolment(self.address, self.ca_pem, MANAGER_TLS_NAME) as channel:
            try:
                return method(UserLoginStub(channel))(request, timeout=TIMEOUT)
            except grpc.RpcError as error:
                raise from_rpc(error, f"manager {self.address}") from error

    def options(self) -> LoginOptions:
        return self.call(lambda stub: stub.GetLoginOptions, LoginOptionsRequest())


def verified_port(address: str, digest: bytes) -> LoginPort:
    """Connects to a login port, and verifies its CA.

    Raises Unavailable, or Untrusted if the server has neither the CA with this digest nor a successor of it."""
    shown = {ca_digest(der): pem_of(der) for der in shown_chain(*split_address(address))}
    trusted = shown.get(digest)
    if trusted is None:
        trusted = with_successors(digest, LoginPort(address, b"".join(shown.values())).options().successions)
    if not trusted:
        raise Untrusted(f"{address} belongs to another swarm; ask an administrator for a new invitation or address")
    return LoginPort(address, trusted)


def find_port(address: LoginAddress) -> tuple[LoginPort, LoginOptions]:
    """The first manager that responds. A private address may lead to another machine here, so any failure skips it."""
    failures = []
    for manager in address.managers:
        try:
            port = verified_port(manager, address.digest)
            return port, port.options()
        except SwarmError as error:
            failures.append(error)
    unreachable = Unavailable(
        f"{'; '.join(map(str, failures))}; firewalls must admit you to the ports {ENROLMENT_PORT} and {CLUSTER_PORT}"
    )
    raise next((each for each in failures if not isinstance(each, Unavailable)), unreachable)
