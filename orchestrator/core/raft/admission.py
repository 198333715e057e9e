"""Lets a manager ask to become a Raft member, or to stop being one.

A new manager proves its identity with its certificate (role manager) and sends its address. It may ask any member:
followers respond with the leader's address. The leader adds the manager as a *learner*, a member without a vote. It brings
the learner up to date, promotes it to a voter, and then responds. A manager may repeat the request safely: the leader then only
updates its address. If the manager has lost its log and started a new one, the leader first removes the old member.

Any manager that gets the request also tries the address in it, so that managers find each other without a leader.
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import grpc
from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff, retry
from swarm.identity.peers import Role, TlsMaterial, peer_from_auth_context
from swarm.rpc.channels import open_channel
from swarm.v1 import raft_pb2 as pb
from swarm.v1 import raft_pb2_grpc as rpc

from orchestrator.core.consensus import Leadership, Member
from orchestrator.core.raft.config import RaftConfig

log = logging.getLogger(__name__)

_ANY_MANAGER = Role.MANAGER.value  # every manager's certificate has this TLS name
_CHANGE_TIMEOUT = 20.0
_ATTEMPT_TIMEOUT = 25.0
_RETRY_BACKOFF = Backoff(first=0.05, maximum=1.0)

type _Call = Callable[[rpc.RaftMembershipAsyncStub, float], Awaitable[pb.RaftMembershipResponse]]


async def join_cluster(
    addresses: Iterable[str], tls: TlsMaterial, member: Member, timeout: float, *, feature_level: int = 1
) -> tuple[Member, ...]:
    """Asks the managers at `addresses` to add this manager to their log. Returns all members once it is a voter.

    `member` is `RaftNode.member`, whose id must match the certificate. The RaftNode must be started, and the manager must
    already serve its cluster port with `RaftNode.register`. After `timeout` seconds it raises the last error: Unavailable, or
    FailedPrecondition if the managers refuse it. The call may be repeated safely.
    """
    response = await _call_leader(
        addresses,
        tls,
        lambda stub, left: stub.Join(
            pb.RaftJoinRequest(address=member.address, feature_level=feature_level, log_id=member.log_id), timeout=left
        ),
        timeout,
    )
    return tuple(Member(m.node_id, m.address) for m in response.members)


async def leave_cluster(addresses: Iterable[str], tls: TlsMaterial, timeout: float) -> None:
    """Removes the member that owns the certificate `tls` from the log."""
    await _call_leader(addresses, tls, lambda stub, left: stub.Leave(pb.RaftLeaveRequest(), timeout=left), timeout)


async def ask_supported_feature_level(address: str, tls: TlsMaterial, timeout: float) -> int:
    """The highest feature level that the manager at `address` supports. Raises Unavailable if it does not answer."""
    response = await _call_manager(
        address, tls, lambda stub, left: stub.List(pb.RaftListRequest(), timeout=left), timeout
    )
    return max(1, response.feature_level)


async def _call_leader(
    addresses: Iterable[str], tls: TlsMaterial, call: _Call, timeout: float
) -> pb.RaftMembershipResponse:
    """Asks each manager in turn, follows redirects to the leader, and retries until the deadline."""
    known = list(dict.fromkeys(addresses))
    if not known:
        raise InvalidArgument("the managers cannot be reached, because no address of a manager is known")
    deadline = asyncio.get_running_loop().time() + timeout
    request = _LeaderRequest(known, tls, call, deadline, Unavailable(f"no manager answered at {', '.join(known)}"))
    try:
        async with asyncio.timeout_at(deadline):
            return await retry(
                request.ask_each_manager,
                backoff=_RETRY_BACKOFF,
                rng=random.Random(),
                on=(Unavailable, FailedPrecondition),
            )
    except TimeoutError:
        raise request.last_error from None


@dataclass
class _LeaderRequest:
    """A call that only the leader can serve, with the managers' addresses and the last error, which each attempt updates."""

    addresses: list[str]  # of the managers, in the order in which they are asked
    tls: TlsMaterial
    call: _Call
    deadline: float  # on the event loop's clock
    last_error: SwarmError  # the caller gets it at the deadline

    async def ask_each_manager(self) -> pb.RaftMembershipResponse:
        """Tries each address once, until a manager serves the call, refuses it, or names the leader.

        Raises Unavailable or FailedPrecondition if another attempt may succeed.
        """
        for address in list(self.addresses):
            left = min(_ATTEMPT_TIMEOUT, self.deadline - asyncio.get_running_loop().time())
            if left <= 0:
                break
            try:
                response = await _call_manager(address, self.tls, self.call, left)
            except Unavailable as error:
                raise_if_cancelled()
                self.last_error = error
                continue
            except FailedPrecondition as error:  # it may be temporary, for example while another manager joins
                self.last_error = error
                raise
            if response.done:
                return response
            if leader := response.leader.address:
                self.addresses = list(dict.fromkeys([leader, *self.addresses]))  # the next attempt asks it first
                raise Unavailable(f"the request must be repeated at the leader, manager {response.leader.node_id}")
            self.last_error = Unavailable("the managers have no leader at the moment; try again later")
        raise self.last_error


async def _call_manager(address: str, tls: TlsMaterial, call: _Call, timeout: float) -> pb.RaftMembershipResponse:
    async with open_channel(address, tls, _ANY_MANAGER) as channel:
        try:
            return await call(rpc.RaftMembershipStub(channel), timeout)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                raise Unavailable(f"the manager at {address} did not answer in time") from error
            raise from_rpc(error, address) from error


class MembershipNode(Protocol):
    """The part of `RaftNode` that the membership service uses. A protocol, because `node` imports this module."""

    @property
    def config(self) -> RaftConfig: ...

    def leadership(self) -> Leadership: ...

    def members(self) -> Sequence[Member]: ...

    def try_announced_address(self, member: Member) -> None: ...

    async def add_member(self, member: Member, *, timeout: float) -> None: ...

    async def remove_member(self, node_id: str, *, timeout: float) -> None: ...


class MembershipService(rpc.RaftMembershipServicer):
    """Lets managers join and leave. Runs on the manager's server; followers respond with the leader's address."""

    def __init__(self, node: MembershipNode) -> None:
        self._member_node = node

    async def Join(
        self, request: pb.RaftJoinRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.RaftMembershipResponse:
        """Adds the calling manager as a member, unless its version is too old or the swarm does not want it as a manager."""
        if not request.address.rpartition(":")[0]:
            raise InvalidArgument(f"{request.address!r} is not an address of the form HOST:PORT")
        supported, required = max(1, request.feature_level), self._member_node.config.required_level()
        if supported < required:
            raise FailedPrecondition(
                f"the swarm is at feature level {required}, this manager supports up to {supported}; "
                "install a newer version of swarmctl on its host"
            )
        member = Member(_authenticated_caller_id(context), request.address, request.log_id)
        self._member_node.try_announced_address(member)

        async def add() -> None:
            if reason := self._member_node.config.why_unwanted(member.node_id):
                raise FailedPrecondition(f"manager {member.node_id} may not join the other managers, because {reason}")
            await self._member_node.add_member(member, timeout=_CHANGE_TIMEOUT)

        return await self._run_if_leader(add)

    async def Leave(
        self, request: pb.RaftLeaveRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.RaftMembershipResponse:
        """Removes the calling manager from the members."""
        caller = _authenticated_caller_id(context)

        async def remove() -> None:
            if any(member.node_id == caller for member in self._member_node.members()):
                await self._member_node.remove_member(caller, timeout=_CHANGE_TIMEOUT)

        return await self._run_if_leader(remove)

    async def List(
        self, request: pb.RaftListRequest, context: grpc.aio.ServicerContext[Any, Any]
    ) -> pb.RaftMembershipResponse:
        """Returns the members as this manager knows them, and the feature level that it supports."""
        return self._build_response(done=True)

    async def _run_if_leader(self, action: Callable[[], Awaitable[None]]) -> pb.RaftMembershipResponse:
        """Runs `action` if this manager is the leader and is ready. Otherwise the response names the leader, if known."""
        if not self._member_node.leadership().ready:
            return self._build_response(done=False)
        await action()
        return self._build_response(done=True)

    def _build_response(self, *, done: bool) -> pb.RaftMembershipResponse:
        leadership, members = self._member_node.leadership(), self._member_node.members()
        response = pb.RaftMembershipResponse(
            done=done,
            members=[pb.RaftMember(node_id=m.node_id, address=m.address) for m in members],
            feature_level=self._member_node.config.feature_level,
        )
        for member in members:
            if member.node_id == leadership.leader_id and not leadership.is_leader:
                response.leader.node_id, response.leader.address = member.node_id, member.address
        return response


def _authenticated_caller_id(context: grpc.aio.ServicerContext[Any, Any]) -> str:
    return peer_from_auth_context(context.auth_context()).name
