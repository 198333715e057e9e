"""A user's stream ends with the session, also if no response is due."""

import time
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import grpc
import pytest
from swarm.basics.errors import PermissionDenied, Unauthenticated
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Peer, Role, TlsMaterial, check_rights_kept
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer

from orchestrator.core.identity.authority import Subject
from tests.support.managers.certificates import MANAGER, TestAuthority


async def test_no_input_arrives_after_the_session_has_ended() -> None:
    received: list[bytes] = []

    def with_rights(peer: Peer) -> Peer:
        if received:
            raise Unauthenticated("the session has ended")
        return replace(peer, role=Role.ADMIN)

    async def receive(requests: AsyncIterator[bytes], context: Any) -> bytes:
        async for request in requests:
            received.append(request)
        return b""

    authority, keys, server = TestAuthority(), new_key_and_request(""), RpcServer(with_rights=with_rights)
    own = authority.node("m1", MANAGER)
    chain = authority.root.issue(keys.csr_pem, Subject("ann", Role.USER, session="s1.0"), now=time.time())
    methods = {"RemoveNode": grpc.stream_unary_rpc_method_handler(receive)}
    server.server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("swarm.v1.Control", methods),))
    address = f"127.0.0.1:{server.listen_tls('127.0.0.1:0', lambda: own)}"
    await server.start()
    try:
        async with open_channel(address, TlsMaterial(keys.key_pem, chain, own.ca), MANAGER_TLS_NAME) as channel:
            with pytest.raises(grpc.aio.AioRpcError):
                await channel.stream_unary("/swarm.v1.Control/RemoveNode")(iter((b"first", b"second")), timeout=60)
    finally:
        await server.stop(0)
    assert received == [b"first"]


def test_a_stream_ends_if_its_user_may_no_longer_view_a_team() -> None:
    in_one = Peer("ann", Role.USER, "c", teams=frozenset({"shop"}))
    in_two = replace(in_one, teams=frozenset({"shop", "blog"}))
    check_rights_kept(in_one, in_two)
    with pytest.raises(PermissionDenied, match="has lost rights"):
        check_rights_kept(in_two, in_one)
