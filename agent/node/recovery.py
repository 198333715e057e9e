"""Recovers a swarm that lost its quorum, restores one from a snapshot, or brings a host back: the daemon's part.

The manager program works on the manager's files (`orchestrator.manager recover | restore | rejoin`). The daemon stops the
manager before that, and starts it afterwards. It refuses to recover or restore if the swarm still has a leader, because that
would split a healthy swarm in two.
"""

import asyncio
import contextlib
import ipaddress
import logging
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, ManagerLocked, from_rpc
from swarm.basics.names import CLUSTER_PORT, ENROLMENT_PORT
from swarm.host.paths import exists
from swarm.identity.tokens import parse_token
from swarm.network.addresses import join_address, split_address, with_default_port
from swarm.rpc.channels import open_local
from swarm.text.host_names import in_ascii
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.control_pb2_grpc import ControlStub, ManagerLockStub

from agent.node import description
from agent.node.manager_process import ManagerProcess
from agent.node.member import JoinedNode
from agent.node.membership import Membership, advertised_address
from agent.node.offline import inspect_snapshot, run_offline
from agent.node.record import NodeRecord
from agent.node.role import EXPIRED, cluster_address

log = logging.getLogger(__name__)

READY_TIMEOUT = 60.0  # seconds until the manager serves again
CALL_TIMEOUT = 3.0
LOOKUP_TIMEOUT = 15.0  # seconds for DNS
QUORUM_TIME = 2.0  # seconds until a leader without a quorum steps down and its followers notice


def check_recovery(membership: Membership, request: node.RecoverRequest) -> None:
    """Raises FailedPrecondition if the recovered manager would not work, or not at the addresses of the request."""
    member, _ = _manager(membership, request.unlock_key)
    if member.role.has_expired:  # the other managers may not be lost at all
        raise FailedPrecondition(f"{EXPIRED} on each manager first")
    if request.advertise_address and advertised_address(request.advertise_address) != member.record.address:
        raise FailedPrecondition(
            f"this manager advertises {member.record.address}; to change that, first start swarmd with --advertise-addr"
        )
    _check_same_data_path(request, member.record)


async def recover(membership: Membership, *, dry_run: bool, unlock_key: str = "") -> node.RecoverResponse:
    """Rebuilds the swarm with this node's manager as the only one. Raises FailedPrecondition."""
    if dry_run:
        member, _ = _manager(membership, unlock_key)
        return _recovered(await _offline(membership, "recover", member, "--dry-run", unlock_key=unlock_key))
    async with membership.change("recovering the swarm"):
        member, manager = _manager(membership, unlock_key)
        await _refuse_if_leader_exists(manager)
        log.warning("the swarm is rebuilt from what this node's manager holds")
        async with manager.stopped():
            result = await _offline(membership, "recover", member, unlock_key=unlock_key)
        await _serves(manager)
    return _recovered(result)


async def restore(membership: Membership, request: node.RestoreRequest) -> node.RestoreResponse:
    """Creates a swarm with one manager from a snapshot. The host must be in no swarm, or have a manager of the
    same swarm, whose current state is lost. Raises InvalidArgument, FailedPrecondition."""
    _check_path(request.path)
    if membership.member is not None:
        _check_same_data_path(request, membership.member.record)
        async with membership.change("restoring a snapshot"):
            member, manager = _manager(membership, request.unlock_key)
            await _refuse_if_leader_exists(manager)
            async with manager.stopped():
                result = await _offline(membership, "restore", member, request.path, unlock_key=request.unlock_key)
            await _serves(manager)
        return _restored(result)
    address = advertised_address(request.advertise_address)
    description.check_listening(request.listen_address, address)
    data_path = description.data_path(request.data_path_address, address)
    async with membership.entering("restoring a snapshot"), membership.initializing():
        result = await run_offline("restore", membership.options, address, request.path, "--data-path-addr", data_path)
        member = membership.begin(
            NodeRecord(
                result["node_id"],
                result["cluster_id"],
                address,
                listen_address=request.listen_address or NodeRecord.listen_address,
                managers=(cluster_address(address),),
                data_path_address=data_path,
            )
        )
        await membership.manager_ready(member)
        await membership.until_ready(member)
    return _restored(result)


async def rejoin(membership: Membership, request: node.LocalRejoinRequest) -> None:
    """Replaces this host's certificates, unless they work. With addresses and no token, it only notes where the managers are.

    Raises InvalidArgument, FailedPrecondition, ManagerLocked."""
    token = str(parse_token(request.token)) if request.token else ""
    async with membership.change("rejoining the swarm"):
        if (member := membership.member) is None:
            raise FailedPrecondition("this node is not part of a swarm; `swarmctl swarm join` adds it to one")
        if request.addresses and not token:
            await _look_for_managers(member, request.addresses)
            return
        # With autolock, the manager has a certificate of its own, which only the unlock key shows.
        manager, is_locked = member.role.manager, exists(member.tls.locked_manager)
        is_cut_off = member.role.has_expired or (token and not member.session.connected_to)
        if not is_cut_off and (not is_locked or manager is None or await _knows_leader(manager)):
            return
        if is_locked:
            _manager(membership, request.unlock_key)
        known = [join_address(split_address(each)[0], ENROLMENT_PORT) for each in member.record.managers]
        flags = [f"--join={address}" for address in request.addresses or known]
        async with manager.stopped() if manager else contextlib.nullcontext():
            stdin = f"{request.unlock_key}\n{token}"
            result = await run_offline("rejoin", membership.options, member.record.address, *flags, stdin=stdin)
        if result["managers"]:  # the next session stores them
            member.record = replace(member.record, managers=tuple(result["managers"]), manager_ids=())
        member.role.renewal.request()
        if manager is not None and is_locked:
            await _unlock(manager, request.unlock_key)


async def _look_for_managers(member: JoinedNode, addresses: Sequence[str]) -> None:
    """Makes a node without a session look for its managers at these addresses.

    Only a certificate of the swarm counts at these addresses, so a wrong one does no harm."""
    found = [cluster_address(await _ip_of(each)) for each in addresses]
    if not member.session.connected_to:  # or it knows them better
        await member.change_record(member.record.with_managers(found))


async def _ip_of(address: str) -> str:
    """Resolves HOST[:PORT] to an IP address. The firewall's rules need IP addresses."""
    host, port = split_address(with_default_port(address, ENROLMENT_PORT))
    if port not in (ENROLMENT_PORT, CLUSTER_PORT):
        raise InvalidArgument(f"{address}: managers have fixed ports; leave the port out of the address")
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT):
            found = await asyncio.get_running_loop().getaddrinfo(in_ascii(host), None)
    except (OSError, UnicodeError) as error:
        raise InvalidArgument(f"this host cannot resolve {host!r}; give the manager's IP address") from error
    ip = ipaddress.ip_address(found[0][4][0])
    if ip.is_unspecified or ip.is_multicast or ip.is_link_local:
        raise InvalidArgument(f"{address} cannot be the address of a manager; `swarmctl info` shows it on its host")
    return str(ip)


async def _knows_leader(manager: ManagerProcess) -> bool:
    async with open_local(manager.control_socket) as channel:
        try:
            return bool((await ControlStub(channel).GetInfo(control.GetInfoRequest(), timeout=CALL_TIMEOUT)).leader_id)
        except grpc.RpcError:
            return False


async def _unlock(manager: ManagerProcess, key: str) -> None:
    await _serves(manager)
    async with open_local(manager.control_socket) as channel:
        try:
            request = control.UnlockRequest(unlock_key=key)
            await ManagerLockStub(channel).Unlock(request, timeout=READY_TIMEOUT, wait_for_ready=True)
        except grpc.RpcError as error:
            raise from_rpc(error, "this node's manager") from error


async def check_restore(membership: Membership, request: node.RestoreRequest) -> None:
    """Raises what `restore` would raise for this host and this file, and changes nothing."""
    _check_path(request.path)
    if membership.member is None:
        address = advertised_address(request.advertise_address)
        description.data_path(request.data_path_address, address)
        description.check_listening(request.listen_address, address)
        await inspect_snapshot(request.path)
        return
    member, manager = _manager(membership, request.unlock_key)
    _check_same_data_path(request, member.record)
    saved = await inspect_snapshot(request.path)
    if saved["cluster_id"] != member.record.cluster_id:
        raise FailedPrecondition(
            f"{request.path} is a snapshot of swarm {saved['cluster_id']}, and this host belongs to another one; "
            "leave that first (`swarmctl swarm leave`)"
        )
    await _refuse_if_leader_exists(manager)


def _check_path(path: str) -> None:
    if not Path(path).is_absolute():
        raise InvalidArgument(f"{path!r} is not an absolute path")


def _check_same_data_path(request: node.RestoreRequest | node.RecoverRequest, record: NodeRecord) -> None:
    wanted = request.data_path_address
    if wanted and description.data_path(wanted, record.address) != record.data_path_address:
        raise FailedPrecondition(
            f"this member keeps its data path {record.data_path_address or record.address}; leave out --data-path-addr"
        )


def _manager(membership: Membership, unlock_key: str) -> tuple[JoinedNode, ManagerProcess]:
    """The member and its manager process. Raises ManagerLocked if their files need the unlock key."""
    member = membership.member
    if member is None:
        raise FailedPrecondition("this node is not part of a swarm")
    if member.role.manager is None:
        raise FailedPrecondition("this node is a worker; do this on a manager")
    if exists(member.tls.locked_manager) and not unlock_key:
        raise ManagerLocked("the files of this manager can only be read with the swarm's unlock key")
    return member, member.role.manager


async def _offline(
    membership: Membership, command: str, member: JoinedNode, *arguments: str, unlock_key: str
) -> dict[str, Any]:
    """Runs an offline command on the files of this node's manager."""
    seen = ("--seen-epoch", str(member.assigned.mirror.epoch))
    stdin = f"{unlock_key}\n"
    return await run_offline(command, membership.options, member.record.address, *arguments, *seen, stdin=stdin)


async def _serves(manager: ManagerProcess) -> None:
    try:
        async with asyncio.timeout(READY_TIMEOUT):
            await manager.ready.wait()
    except TimeoutError as error:
        raise DeadlineExceeded(f"the manager does not serve yet: {manager.problem}; see its log") from error


async def _refuse_if_leader_exists(manager: ManagerProcess) -> None:
    """Raises FailedPrecondition if the swarm has a leader. Waits for a moment, because a leader that lost its quorum
    needs time to notice. A manager that is the only one may be replaced."""
    if not manager.ready.is_set():
        return
    loop = asyncio.get_running_loop()
    deadline = loop.time() + QUORUM_TIME
    async with open_local(manager.control_socket) as channel:
        while True:
            try:
                info = await ControlStub(channel).GetInfo(control.GetInfoRequest(), timeout=CALL_TIMEOUT)
            except grpc.RpcError as error:
                log.warning("this node's manager does not answer: %s", from_rpc(error))
                return
            members = info.raft.members
            if not info.leader_id or len(members) <= 1:
                return
            if loop.time() > deadline:
                break
            await asyncio.sleep(0.1)
    raise FailedPrecondition(
        f"the swarm has a leader ({info.leader_id}), {sum(member.reachable for member in members)} of {len(members)} managers "
        "can be reached: its quorum is not lost; remove managers that are gone with `swarmctl node rm --force`, or stop the "
        "others first"
    )


def _recovered(result: dict[str, Any]) -> node.RecoverResponse:
    return node.RecoverResponse(
        node_id=result["node_id"],
        last_index=result["last_index"],
        term=result["term"],
        lost=[node.LostManager(**lost) for lost in result["lost"]],
    )


def _restored(result: dict[str, Any]) -> node.RestoreResponse:
    return node.RestoreResponse(
        node_id=result["node_id"],
        cluster_id=result["cluster_id"],
        index=result["index"],
        services=result["services"],
        standby=result.get("standby", False),
        isolated=result.get("isolated", False),
        users=result.get("user_names"),
        providers=result.get("provider_names"),
    )
