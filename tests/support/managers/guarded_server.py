"""A server that answers every method of the .proto files with success, behind the real interceptor."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.identity.peers import Role
from swarm.rpc.channels import open_channel, open_enrolment_channel, open_local
from swarm.rpc.servers import RpcServer
from swarm.v1.audit_pb2 import AuditRecord

from tests.support.managers.certificates import MANAGER, WORKER, TestAuthority
from tests.support.managers.marked_world import METHODS


class Served(grpc.GenericRpcHandler):
    """`handled` has the methods whose handlers have got a request."""

    def __init__(self) -> None:
        self.records: list[AuditRecord] = []
        self.handled: list[str] = []
        self.channels: dict[Role, grpc.aio.Channel] = {}

    def service(self, handler_call_details: Any) -> Any:
        method = handler_call_details.method

        async def one(request: bytes, context: Any) -> bytes:
            self.handled.append(method)
            return b""

        async def many(requests: AsyncIterator[bytes], context: Any) -> bytes:
            return await one([each async for each in requests][-1], context)

        if METHODS[method].client_streaming:
            return grpc.stream_unary_rpc_method_handler(many)
        return grpc.unary_unary_rpc_method_handler(one)

    async def call(self, role: Role, method: str, *requests: bytes) -> None:
        """Forgets the earlier calls first."""
        del self.records[:], self.handled[:]
        await self.channels[role].stream_unary(method)(iter(requests or [b""]))


@asynccontextmanager
async def serving(directory: Path) -> AsyncIterator[Served]:
    served, authority = Served(), TestAuthority()
    own = authority.node("m1", MANAGER)
    async with AsyncExitStack() as stack:
        addresses = []
        for anonymous in (False, True):
            server = RpcServer(anonymous=anonymous, audit=served.records.append)
            server.server.add_generic_rpc_handlers((served,))
            addresses.append(f"127.0.0.1:{server.listen_tls('127.0.0.1:0', lambda: own)}")
            if not anonymous:
                server.listen_unix(directory / "socket")
            await server.start()
            stack.push_async_callback(server.stop, 0)
        holders = {
            Role.MANAGER: own,
            Role.WORKER: authority.node("w1", WORKER),
            Role.ADMIN: authority.person("ann", Role.ADMIN),
        }
        channels = {role: open_channel(addresses[0], tls, MANAGER_TLS_NAME) for role, tls in holders.items()}
        channels[Role.LOCAL] = open_local(directory / "socket")
        channels[Role.ANONYMOUS] = open_enrolment_channel(addresses[1], own.ca, MANAGER_TLS_NAME)
        served.channels = {role: await stack.enter_async_context(each) for role, each in channels.items()}
        yield served
