"""How a node joins a swarm (`join`) or creates one (`init`).

A failed attempt is undone, so that the next one starts on a clean host.

Users say that a host is behind NAT; we only warn. A translated source does not prove that the host is unreachable: it may
have a VPN or forwarded ports.
"""

import asyncio
import errno
import ipaddress
import random
import tempfile

import grpc
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, Unavailable, from_rpc
from swarm.basics.ids import id_source
from swarm.basics.names import ENROLMENT_PORT
from swarm.concurrency.retry import Backoff, retry
from swarm.enrolment import joining
from swarm.identity.tokens import parse_token
from swarm.network.addresses import join_address
from swarm.rpc.channels import open_local
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub

from agent.network.host.routes import address_behind, networks
from agent.node import description
from agent.node.manager_process import ManagerProcess
from agent.node.member import JoinedNode
from agent.node.membership import READY_TIMEOUT, Membership, advertised_address
from agent.node.offline import run_offline
from agent.node.options import Options
from agent.node.record import NodeRecord
from agent.node.role import cluster_address
from agent.node.routing import reported

POLL_INTERVAL = 0.05  # seconds
_AVAILABILITY = {
    types.AVAILABILITY_PAUSE: "pause",
    types.AVAILABILITY_DRAIN: "drain",
}


async def init(membership: Membership, request: node.InitRequest) -> node.InitResponse:
    """Creates a swarm with this node as its first manager."""
    membership.refuse_members()
    address = advertised_address(request.advertise_address)
    description.check_listening(request.listen_address, address)
    data_path = description.data_path(request.data_path_address, address)
    needs_mesh = ":" in (data_path or address) and address != "::1"  # plain tunnels have only IPv4
    must_encrypt = request.spec.encryption.enabled
    if needs_mesh and not request.never_encrypt:
        request.spec.encryption.enabled = True
    async with membership.entering("creating a swarm"), membership.initializing():
        record = await _bootstrap(membership.options, request, address, data_path)
        member = membership.begin(record)
        tokens = await _join_tokens(await membership.manager_ready(member))
        await membership.until_ready(member)
        if must_encrypt:
            await _require_keys(member)
    return node.InitResponse(
        node_id=record.node_id,
        cluster_id=record.cluster_id,
        worker_token=tokens.worker,
        manager_token=tokens.manager,
        address=join_address(address, ENROLMENT_PORT),
        local_address=address_behind(address),
    )


async def _require_keys(member: JoinedNode) -> None:
    """Raises FailedPrecondition if this host can run no WireGuard. It has no deadline, so use it inside a timeout."""
    while not (mesh := member.data_plane.mesh_status()).peer.keys:
        if mesh.error:
            reason, _, advice = mesh.error.partition("; ")
            raise FailedPrecondition(
                f"this host cannot encrypt: {reason}; {advice or 'repair that'}, or create the swarm with --no-encrypted"
            )
        await asyncio.sleep(POLL_INTERVAL)


async def _bootstrap(options: Options, request: node.InitRequest, address: str, data_path: str) -> NodeRecord:
    """Runs `orchestrator.manager init`, which creates the CA, the certificate and the first transaction."""
    with tempfile.NamedTemporaryFile(prefix="swarm-spec-") as spec:
        spec.write(request.spec.SerializeToString())
        spec.flush()
        availability = _AVAILABILITY.get(request.availability, "active")
        arguments = ("--spec", spec.name, "--availability", availability, "--data-path-addr", data_path)
        avoided = [f"--host-network={subnet}" for subnet in reported(await asyncio.to_thread(networks))]
        made = await run_offline("init", options, address, *arguments, *avoided)
    return NodeRecord(
        made["node_id"],
        made["cluster_id"],
        address,
        listen_address=request.listen_address or NodeRecord.listen_address,
        managers=(cluster_address(address),),
        data_path_address=data_path,
        availability=request.availability,
    )


async def join(membership: Membership, request: node.LocalJoinRequest) -> node.LocalState:
    """Makes this node a member of an existing swarm."""
    membership.refuse_members()
    parse_token(request.token)
    if not request.addresses:
        raise InvalidArgument("joining needs the address of at least one manager, as HOST or HOST:PORT")
    # By default, advertise the address from which this host reaches the managers. Other nodes can usually reach it too.
    address = advertised_address(
        request.advertise_address or await asyncio.to_thread(description.towards, request.addresses[0])
    )
    description.check_listening(request.listen_address, address)
    if request.behind_nat and request.data_path_address:
        raise InvalidArgument("a host behind NAT has no address for --data-path-addr; leave one of the two flags out")
    if request.behind_nat:
        description.check_own(address)
    data_path = description.data_path(request.data_path_address, address)
    async with membership.entering("joining a swarm"):
        async with membership.undone_on_failure():
            joined = await _enrol(membership, request, address, data_path)
            member = membership.begin(
                NodeRecord(
                    joined.node_id,
                    joined.cluster_id,
                    address,
                    listen_address=request.listen_address or NodeRecord.listen_address,
                    managers=joined.managers,
                    data_path_address=data_path,
                    behind_nat=request.behind_nat,
                    availability=request.availability,
                )
            )
            member.firewall.use(joined.firewall)
        try:
            async with asyncio.timeout(READY_TIMEOUT):
                if joined.role == types.NODE_ROLE_MANAGER:
                    await membership.manager_ready(member)
                await membership.until_ready(member)
        except TimeoutError as error:
            words = membership.local_state().message
            raise DeadlineExceeded(
                f"this node has joined, but has no session with a manager after {READY_TIMEOUT:g} s ({words}); "
                "it keeps trying"
            ) from error
    state, warnings = membership.local_state(), []
    if not request.behind_nat and (ipaddress.ip_address(address).is_private or address_behind(address)):
        source = await joining.source_seen(joined.managers, membership.tls.read())
        warnings.append(_nat_warning(address, source))
    if request.try_tunnels:
        warnings.append(await _tunnel_warning(member))
    state.warning = "\n".join(filter(None, warnings))
    return state


async def _tunnel_warning(member: JoinedNode) -> str:
    """A warning if the tunnels of a new member do not work, or else "".

    The node stays a member anyway, and they begin to work when the cause is gone."""
    if error := member.data_plane.mesh_status().error:
        return f"this host cannot encrypt, so it gets no tasks of encrypted networks: {error}"
    ports = await member.closed_tunnel_ports()
    if not ports:
        return ""
    where = "from this host to all others" if member.record.behind_nat else "between all hosts"
    return (
        "this host's tunnels reach no manager, so its containers cannot reach those of other hosts; "
        f"open {' and '.join(f'{port}/udp' for port in ports)} {where}, also in the provider's firewall"
    )


def _nat_warning(address: str, source: str) -> str:
    """A warning if this host's calls reach the managers from another address, or else "".

    Other nodes may reach the host anyway."""
    if source not in ("", address) and address_behind(address):
        return (
            f"this host advertises {address}, which is on none of its interfaces, but its calls reach the managers from "
            f"{source}; other nodes may refuse them, so run `swarmctl swarm leave` and join with --advertise-addr {source}"
        )
    if source in ("", address) or description.is_own(source):
        return ""
    return (
        f"this host advertises {address}, but its calls reach the managers from {source}, so it seems to be behind NAT; "
        f"unless other nodes can reach {address}, run `swarmctl swarm leave` and join again with --behind-nat, "
        f"or behind 1:1 NAT with --advertise-addr {source}"
    )


async def _enrol(
    membership: Membership, request: node.LocalJoinRequest, address: str, data_path: str
) -> joining.Joined:
    local_address = address_behind(address)
    try:
        return await joining.join(
            request.token,
            list(request.addresses),
            files=membership.tls,
            hostname=membership.options.hostname,
            advertise_address=address,
            request_id=id_source()(),
            availability=request.availability or types.AVAILABILITY_ACTIVE,
            data_path_address=data_path,
            behind_nat=request.behind_nat,
            local_address=local_address,
        )
    except Unavailable as error:
        cause = error.__cause__  # a firewall drops the packets, or responds with "host unreachable"
        if not isinstance(cause, TimeoutError) and getattr(cause, "errno", None) != errno.EHOSTUNREACH:
            raise
        source = await asyncio.to_thread(description.towards, request.addresses[0]) or address
        if request.behind_nat:
            source = "PUBLIC-ADDRESS-OF-THE-ROUTER"
        elif local_address:
            source = address
        raise Unavailable(
            f"{error}; if a firewall is in the way, run `swarmctl swarm update --firewall --allow-from {source}` on a "
            "manager and repeat, or add this host with `swarmctl node add`"
        ) from error


async def _join_tokens(manager: ManagerProcess) -> control.GetJoinTokensResponse:
    """Asks our own manager for the join tokens, and retries until it leads. It has no deadline, so use it inside a
    timeout."""
    async with open_local(manager.control_socket) as channel:

        async def ask() -> control.GetJoinTokensResponse:
            try:
                return await ControlStub(channel).GetJoinTokens(control.GetJoinTokensRequest(), timeout=5.0)
            except grpc.RpcError as error:
                raise from_rpc(error, "this node's manager") from error

        backoff = Backoff(first=0.05, maximum=0.5)
        return await retry(ask, backoff=backoff, rng=random.Random(), on=(Unavailable, DeadlineExceeded))
