"""Members of teams without a login: `ann` deploys in `shop`, `bob` in `blog`, and `eve` only views `shop`."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Peer, Role, TlsFiles, TlsMaterial
from swarm.rpc.servers import RpcServer

from orchestrator.api.users.sessions import UsersService
from orchestrator.core.identity.authority import Subject
from orchestrator.core.teams.visibility import is_hidden_from
from tests.support.managers.api import ServedApi
from tests.support.managers.certificates import TestAuthority

_MEMBERS = {"ann": ("shop", True), "bob": ("blog", True), "eve": ("shop", False)}


def with_rights(peer: Peer) -> Peer:
    if peer.role is not Role.USER:
        return peer
    team, deploys = _MEMBERS[peer.name]
    return replace(peer, teams=frozenset({team}), deploys=frozenset({team} if deploys else ()))


def member_certificate(authority: TestAuthority, name: str) -> TlsMaterial:
    keys = new_key_and_request(name)
    chain = authority.root.issue(keys.csr_pem, Subject(name, Role.USER, session="s.0"), now=time.time())
    return TlsMaterial(keys.key_pem, chain, authority.root.certificate_pem)


@contextmanager
def served_to_members(served: ServedApi, directory: Path) -> Iterator[str]:
    """Yields the address of a TLS port. `directory` gets the certificate of each member, of `admin` and of `viewer`."""
    authority = TestAuthority()
    own, made = authority.node("m1"), {name: member_certificate(authority, name) for name in _MEMBERS}
    made |= {"admin": authority.person("admin", Role.ADMIN), "viewer": authority.person("viewer", Role.VIEWER)}
    for name, each in made.items():
        TlsFiles(directory / name).write(each.key, each.certificate, each.ca)

    async def start() -> tuple[RpcServer, int]:
        server = RpcServer(
            with_rights=with_rights,
            audit=served.api.audit.add,
            hides=lambda *asked: is_hidden_from(served.api.snapshot, *asked),
        )
        served.api.service.register(server)
        served.api.overview.register(server, served.api.forwarder)
        api = served.api
        UsersService(api.store, api.transactions, clock=api.clock, ids=api.ids).register(server, api.forwarder)
        port = server.listen_tls("127.0.0.1:0", lambda: own)
        await server.start()
        return server, port

    server, port = served.run(start())
    try:
        yield f"127.0.0.1:{port}"
    finally:
        served.run(server.stop(0))
