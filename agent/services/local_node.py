"""The gRPC service `LocalNode` on the daemon's socket: this node's state, and init, join, leave, recover, restore."""

from typing import Any

from swarm.v1 import node_pb2 as node
from swarm.v1.node_pb2_grpc import LocalNodeServicer

from agent.node import joining
from agent.node.membership import Membership

# If `swarmctl` disconnects during a call, the operation still completes or is rolled back.


class LocalNodeService(LocalNodeServicer):
    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    async def GetState(self, request: node.GetStateRequest, context: Any) -> node.LocalState:
        return self._membership.published_state()

    async def Init(self, request: node.InitRequest, context: Any) -> node.InitResponse:
        return await joining.init(self._membership, request)

    async def Join(self, request: node.LocalJoinRequest, context: Any) -> node.LocalState:
        return await joining.join(self._membership, request)

    async def Rejoin(self, request: node.LocalRejoinRequest, context: Any) -> node.LocalState:
        from agent.node import recovery

        await recovery.rejoin(self._membership, request)
        return self._membership.local_state()

    async def Leave(self, request: node.LeaveRequest, context: Any) -> node.LocalState:
        return await self._membership.leave(request.force)

    async def Recover(self, request: node.RecoverRequest, context: Any) -> node.RecoverResponse:
        from agent.node import recovery

        recovery.check_recovery(self._membership, request)
        return await recovery.recover(self._membership, dry_run=request.dry_run, unlock_key=request.unlock_key)

    async def Restore(self, request: node.RestoreRequest, context: Any) -> node.RestoreResponse:
        from agent.node import recovery

        return await recovery.restore(self._membership, request)

    async def CheckRestore(self, request: node.RestoreRequest, context: Any) -> node.RestoreResponse:
        from agent.node import recovery

        await recovery.check_restore(self._membership, request)
        return node.RestoreResponse()
