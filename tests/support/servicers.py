"""Small gRPC services, for the tests of servers and channels."""

import asyncio
from typing import Any

from swarm.basics.errors import Conflict
from swarm.rpc.servers import current_peer, is_forwarded
from swarm.v1 import control_pb2
from swarm.v1.control_pb2_grpc import ControlServicer


class WhoCalls(ControlServicer):
    """Answers with who calls. WatchService streams as the test says."""

    def __init__(self) -> None:
        self.stream_began = asyncio.Event()
        self.stream_ended = asyncio.Event()
        self.tasks: set[asyncio.Task[Any] | None] = set()

    async def GetInfo(self, request, context):  # type: ignore[no-untyped-def]
        peer = current_peer()
        return control_pb2.GetInfoResponse(
            node_id=peer.name, leader_id=peer.role.value, version="forwarded" if is_forwarded() else ""
        )

    async def GetService(self, request, context):  # type: ignore[no-untyped-def]
        return control_pb2.GetServiceResponse(notices=["x" * int(request.reference)])

    async def CreateService(self, request, context):  # type: ignore[no-untyped-def]
        raise Conflict("service web: changed")

    async def RemoveService(self, request, context):  # type: ignore[no-untyped-def]
        raise ZeroDivisionError("secret detail")

    async def WatchService(self, request, context):  # type: ignore[no-untyped-def]
        try:
            self.tasks.add(asyncio.current_task())
            self.stream_began.set()
            yield control_pb2.ServiceProgress()
            # A group belongs to the task that entered it: all steps of a handler must run in one.
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.sleep(0))
                self.tasks.add(asyncio.current_task())
                yield control_pb2.ServiceProgress(converged=True)
            if request.reference == "ends":
                return
            if request.reference == "fails":
                raise Conflict("it changed")
            if request.reference == "times out":
                raise TimeoutError
            if request.reference == "is interrupted":
                raise asyncio.CancelledError  # as a call does whose channel is closed
            while request.reference == "floods":
                yield control_pb2.ServiceProgress(message="x" * (1 << 20))
            await asyncio.Event().wait()
        finally:
            self.stream_ended.set()


class Lingering(ControlServicer):
    def __init__(self, turns: int) -> None:
        self.turns, self.called, self.has_ended = turns, asyncio.Event(), False

    async def UpdateService(self, request, context):
        self.called.set()
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(self.turns):
                await asyncio.sleep(0)
            self.has_ended = True
