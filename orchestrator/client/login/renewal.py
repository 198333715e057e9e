"""Renews the certificate of a user who logged in: when it gets old, and when a manager refuses it.

The session's token proves who the user is. So this also works after the certificate has expired, or its CA was replaced.
"""

import time

from swarm.basics.errors import SwarmError, Unauthenticated, Unavailable
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import LOG_IN_AGAIN, TlsFiles
from swarm.network.addresses import join_address, split_address

from orchestrator.client.failover import NotSent, Untrusted
from orchestrator.client.login.stored import StoredLogin
from orchestrator.client.target import Endpoint

RENEWAL_AGE = 3600.0  # seconds; early, because `exec` ends when its certificate expires


def _login_of(endpoint: Endpoint) -> StoredLogin | None:
    return StoredLogin(endpoint.tls) if endpoint.tls and StoredLogin(endpoint.tls).exists() else None


def is_due(endpoint: Endpoint) -> bool:
    """Whether the login's certificate needs a renewal. Raises Unauthenticated after a logout."""
    login = _login_of(endpoint)
    if login is None:
        return False
    if not login.address().token:
        raise Unauthenticated(f"you are logged out; {LOG_IN_AGAIN}")
    peer = TlsFiles(login.directory).read().peer
    return time.time() >= min(peer.issued_at + RENEWAL_AGE, peer.expires_at)


def renew_if_due(endpoint: Endpoint) -> None:
    """Renews the login's certificate if it is due. Raises SwarmError only if the current certificate is useless."""
    if endpoint.tls and is_due(endpoint):
        try:
            _renew(StoredLogin(endpoint.tls), endpoint)
        except SwarmError:
            if TlsFiles(endpoint.tls).read().peer.expires_at <= time.time():
                raise


def renew_after(refusal: SwarmError, endpoint: Endpoint) -> SwarmError:
    """Returns the error for `Failover.failed`, which retries the call if there is a new certificate."""
    login = _login_of(endpoint)
    if login is None:
        return refusal
    try:
        _renew(login, endpoint)
    except SwarmError as error:
        return error
    return NotSent("your certificate was renewed; try again")


def _renew(login: StoredLogin, endpoint: Endpoint) -> None:
    from swarm.v1.users_pb2 import LogInRequest

    from orchestrator.client.login.connection import verified_port

    address, keys = login.address(), new_key_and_request("")
    manager = join_address(split_address(endpoint.address)[0], split_address(address.managers[0])[1])
    request = LogInRequest(csr_pem=keys.csr_pem, token=address.token)
    try:
        response = verified_port(manager, address.digest).call(lambda stub: stub.LogIn, request)
    except Unauthenticated as error:
        raise Unauthenticated(f"your session has ended; {LOG_IN_AGAIN}") from error
    except (Unavailable, Untrusted) as error:
        raise NotSent(f"your certificate cannot be renewed: {error}") from error
    if login.address().token == address.token:  # the user may have logged out or in meanwhile
        login.save(address.managers, keys.key_pem, response)
