"""What a node does before it leaves the swarm: demote its manager, then stop all tasks.

Without a leaving manager, the others must still have a quorum. They also must be able to commit its demotion now.
`refusal` checks both.
"""

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import grpc
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError, from_rpc
from swarm.basics.ids import id_source
from swarm.basics.names import some_of
from swarm.concurrency.cancellation import run_shielded
from swarm.identity.peers import Role
from swarm.rpc.channels import open_local
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub

from agent.node.member import JoinedNode
from agent.node.parts import LeaveTimeouts

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlAsyncStub

log = logging.getLogger(__name__)

CALL_TIMEOUT = 10.0
DEMOTION_TIMEOUT = 20.0  # seconds until this node is a worker
DRAIN_TIMEOUT = 30.0  # seconds for tasks to drain and stop; the rest is stopped without draining
REPORT_TIMEOUT = 3.0  # seconds for the last task statuses to reach a manager


def refusal(managers: int, reachable_others: int) -> str:
    """Why one of `managers` managers may not leave if `reachable_others` of the others respond. Empty if it may
    leave."""
    if managers <= 1:
        return "this node is the last manager: when it leaves, the swarm and everything in it is lost; --force does it"
    remaining = managers - 1
    needed = remaining // 2 + 1
    if reachable_others >= needed:
        return ""
    return (
        f"this node is one of {managers} managers, of the other {remaining} only {reachable_others} can be reached, and "
        f"{needed} of them are needed to continue: the swarm would lose its quorum; --force does it nevertheless"
    )


async def leave_managers(member: JoinedNode, *, force: bool) -> None:  # noqa: C901
    """Demotes this node if it is a manager, and waits until it is a worker. With `force`, failures are only logged."""
    try:
        if member.role.current is not Role.MANAGER:
            await _check_data(member, force=force)
            return
    except SwarmError as error:  # the certificate is missing or damaged
        if not force:
            raise
        log.warning("leaving although it is not known whether this node is a manager: %s", error)
        return
    if member.role.manager is None:
        if not force:
            raise FailedPrecondition(
                "this node is a manager, and its daemon has not adopted its manager yet; try again in a moment, or leave with "
                "--force"
            )
        return
    async with open_local(member.role.manager.control_socket) as channel:
        stub = ControlStub(channel)
        try:
            info = await stub.GetInfo(control.GetInfoRequest(), timeout=CALL_TIMEOUT)
            members = list(info.raft.members)
            others = sum(each.reachable or each.leader for each in members if each.node_id != member.record.node_id)
            reason = refusal(len(members) or info.managers, others)
            if reason and not force:
                raise FailedPrecondition(reason)
            if reason:
                return
            await _check_data(member, force=force)
            await _demote(stub, member)
        except grpc.RpcError as error:
            if not force:
                raise from_rpc(error, "this node's manager") from error
            log.warning("leaving without notifying the other managers: %s", from_rpc(error))
        except SwarmError as error:
            if not force:
                raise
            log.warning("leaving although this node is still a manager: %s", error)


async def _check_data(member: JoinedNode, *, force: bool) -> None:
    """Raises FailedPrecondition if the swarm would lose a volume, or an image that its services need, unless forced.

    Only a manager knows about the volumes. Without its answer the node may leave, and they stay on its disk."""
    if force:
        return
    try:
        reason = await member.session.why_not_leave(await asyncio.to_thread(member.volumes.empty_data_volumes))
    except SwarmError as error:
        log.warning("leaving although no manager has said whether other nodes have this node's volumes: %s", error)
    else:
        if reason:
            raise FailedPrecondition(reason)
    if images := member.kept_images.only_here():
        raise FailedPrecondition(
            f"only this node keeps the image {some_of(images)}, which services need; wait until `swarmctl image ls --swarm` "
            "shows another holder, or leave with --force"
        )


async def _demote(stub: ControlAsyncStub, member: JoinedNode) -> None:
    found = await stub.GetNode(control.GetRequest(reference=member.record.node_id), timeout=CALL_TIMEOUT)
    spec = types.NodeSpec()
    spec.CopyFrom(found.node.spec)
    spec.desired_role = types.NODE_ROLE_WORKER
    await stub.UpdateNode(
        control.UpdateNodeRequest(
            reference=found.node.id, spec=spec, version=found.node.meta.version, request_id=id_source()()
        ),
        timeout=CALL_TIMEOUT,
    )
    try:
        async with asyncio.timeout(DEMOTION_TIMEOUT):
            while member.role.current is Role.MANAGER or member.role.manager is not None:  # noqa: ASYNC110 – rare, bounded, and no event covers both
                await asyncio.sleep(0.05)
    except TimeoutError as error:
        raise DeadlineExceeded(
            f"this node is still a manager {DEMOTION_TIMEOUT:g} s after its demotion; try again, or leave with --force"
        ) from error


async def stop_tasks(member: JoinedNode, timeouts: LeaveTimeouts, *, force: bool) -> None:
    """Stops and removes all tasks, and reports this to the managers. Raises DeadlineExceeded if some tasks do not stop,
    unless `force` is set. After any failure the node stays in the swarm."""
    member.role.hold_manager()
    member.session.leave()
    try:
        await member.proxy.fail_health_checks()
        await _drain(member, timeouts.stop_request)
        member.assigned.refusing = True
        try:
            await member.tasks.remove_all(timeouts.all_stopped)
        except DeadlineExceeded:
            if not force:
                raise
            log.warning("leaving although not all tasks have stopped")
        await report(member)
        if not force:
            await _report_empty_volumes(member)
    except BaseException:
        member.assigned.refusing = False
        member.role.hold_manager(False)
        member.session.leave(False)
        await run_shielded(member.proxy.fail_health_checks(False))
        raise


async def _drain(member: JoinedNode, request_timeout: float) -> None:
    """Waits for the managers to replace this node's tasks and ask them to stop. The tasks drain as in any other
    stop, even if the session moves to another manager."""
    now = member.clock.monotonic
    ordered_until = now() + request_timeout
    drained_until = now() + DRAIN_TIMEOUT
    while member.session.started and len(member.tasks):
        if now() >= (drained_until if member.tasks.stopping else ordered_until):
            return
        await asyncio.sleep(0.05)


async def _report_empty_volumes(member: JoinedNode) -> None:
    """Reports the empty volumes to the managers, and waits briefly until they let the node leave.

    A volume is reported as empty only while no task uses it. Without this last report, `node rm` would need --force."""
    used = await asyncio.to_thread(member.volumes.named_data_volumes)
    if not any(each.empty for each in used):
        return
    member.primaries.used = used
    member.session.describe()
    with suppress(SwarmError, TimeoutError):
        async with asyncio.timeout(REPORT_TIMEOUT):
            while await member.session.why_not_leave(()):  # noqa: ASYNC110 – nothing confirms a description
                await asyncio.sleep(0.1)


async def report(member: JoinedNode) -> None:
    """Waits until the managers have confirmed the last statuses."""
    try:
        async with asyncio.timeout(REPORT_TIMEOUT):
            while member.session.unacknowledged and member.session.connected_to:  # noqa: ASYNC110 – rare and bounded
                await asyncio.sleep(0.05)
    except TimeoutError:
        log.warning("the managers did not confirm the last statuses of this node's tasks")
