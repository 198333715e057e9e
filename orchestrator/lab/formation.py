"""Forms one swarm from a lab's hosts, even if some of them already are members.

`plan_formation` decides from the state that each host reports. Hosts outside a swarm join the existing one. A new swarm
is created only if no host is in one, because a second swarm would split the lab. `form_swarm` carries out the plan.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import grpc
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, SwarmError, Unavailable, first_error, from_rpc
from swarm.basics.names import ENROLMENT_PORT
from swarm.network.addresses import join_address
from swarm.rpc.channels import open_local
from swarm.v1 import control_pb2, control_pb2_grpc, node_pb2, types_pb2

from orchestrator.client.labs import command, up_command
from orchestrator.lab import hosts, registry, wiring
from orchestrator.lab.layout import LabHost, LabLayout

type Say = Callable[[str], None]

# Timeouts in seconds. They are long, because a small board needs minutes for what takes a second elsewhere.
# `orchestrator.client.reminders` shows the progress.
JOIN_TIMEOUT = 900.0
LEADER_TIMEOUT = 300.0
CALL_TIMEOUT = 20.0  # for one call to one manager
SETTLE_TIMEOUT = 900.0  # for a join or leave that an interrupted command has left unfinished


@dataclass(frozen=True)
class Formation:
    """The plan: `initializer` creates a swarm (None if one exists), then `joining` join it through one of `managers`."""

    initializer: LabHost | None
    joining: tuple[LabHost, ...]
    managers: tuple[LabHost, ...]


def plan_formation(layout: LabLayout, states: Mapping[str, node_pb2.LocalState]) -> Formation:
    """Decides which host creates a swarm and which hosts join. `states` has each host's reported state, by host name.

    Raises FailedPrecondition if the hosts are in different swarms, or if none of them is a manager of their swarm.
    """
    members = [host for host in layout.hosts if states[host.name].state != "inactive"]
    outside = tuple(host for host in layout.hosts if host not in members)
    if not members:
        initializer = layout.managers[0]
        return Formation(initializer, tuple(host for host in outside if host is not initializer), (initializer,))
    if expired := [host.name for host in members if states[host.name].certificate_expired]:
        raise FailedPrecondition(
            f"the certificates of {', '.join(expired)} have expired; run `swarmctl --lab {layout.name} swarm rejoin`"
            f" and repeat `{up_command(layout.name)}`"
        )
    swarms: dict[str, list[str]] = {}
    for host in members:
        swarms.setdefault(states[host.name].cluster_id, []).append(host.name)
    if len(swarms) > 1:
        parts = " and ".join(", ".join(names) for names in swarms.values())
        stranger = min(swarms.values(), key=len)[0]
        raise FailedPrecondition(
            f"the hosts of lab {layout.name!r} are in different swarms: {parts}; remove the hosts of one swarm from it"
            f" (`swarmctl --lab {layout.name} --node {stranger} swarm leave --force`) and repeat `{up_command(layout.name)}`"
        )
    # Use the host's current role, not the planned one: it may have been promoted or demoted.
    managers = tuple(host for host in members if states[host.name].role == types_pb2.NODE_ROLE_MANAGER)
    if not managers:
        names = ", ".join(host.name for host in members)
        raise FailedPrecondition(
            f"{names} of lab {layout.name!r} belong to a swarm that has no manager here any more; let each leave"
            f" (`swarmctl --lab {layout.name} --node {members[0].name} swarm leave --force`) and repeat"
            f" `{up_command(layout.name)}`, or remove the lab with `{command('down', layout.name)}`"
        )
    return Formation(None, outside, managers)


async def form_swarm(
    layout: LabLayout, say: Say, *, with_registry: bool = True, address_pools: Sequence[str] = ()
) -> None:
    """Creates the swarm if there is none, starts its registry, and lets the remaining hosts join.

    Without `with_registry` a new swarm has no default registry. An existing swarm keeps what it has."""
    with_registry &= not layout.options.ipv6  # buildah takes no IPv6 address in an image's name
    formation = plan_formation(layout, await _settled_states(layout))
    initializer = formation.initializer
    if initializer is not None:
        say(f"Creating the swarm on {initializer.name}")
        spec = types_pb2.ClusterSpec(name=layout.name, default_registry=layout.registry if with_registry else "")
        spec.address_pools.extend(address_pools)
        if layout.options.encrypted:
            spec.encryption.enabled = True
        request = node_pb2.InitRequest(
            advertise_address=initializer.address, listen_address=initializer.address, spec=spec
        )
        await hosts.initialize(initializer, request, JOIN_TIMEOUT)
    try:
        response = await ask_managers(
            layout, lambda stub: stub.GetCluster(control_pb2.GetClusterRequest(), timeout=CALL_TIMEOUT), LEADER_TIMEOUT
        )
    except Unavailable as error:
        raise Unavailable(f"{error}{recovery_advice(layout, formation)}") from error
    if response.cluster.spec.default_registry == layout.registry or registry.exists(layout):
        say(f"Starting the registry on {layout.registry}{'' if with_registry else ', which this lab had before'}")
        await registry.issue_certificate(layout, formation.managers[0], response.cluster.ca.certificate_pem)
        await registry.start(layout)
    if formation.joining:
        await join_hosts(layout, formation, say)


async def running_managers(layout: LabLayout) -> tuple[LabHost, ...]:
    """The hosts that respond and are managers now. Raises FailedPrecondition if there is none."""
    states = await asyncio.gather(*map(hosts.daemon_state, layout.hosts))
    found = tuple(
        host
        for host, state in zip(layout.hosts, states, strict=True)
        if state is not None and state.cluster_id and state.role == types_pb2.NODE_ROLE_MANAGER
    )
    if not found:
        raise FailedPrecondition(f"no manager of lab {layout.name!r} runs; start them with `{up_command(layout.name)}`")
    return found


async def join_hosts(layout: LabLayout, formation: Formation, say: Say) -> None:
    """Lets the plan's hosts join the swarm, which must exist."""
    tokens = await ask_managers(
        layout, lambda stub: stub.GetJoinTokens(control_pb2.GetJoinTokensRequest(), timeout=CALL_TIMEOUT), JOIN_TIMEOUT
    )
    addresses = [join_address(host.address, ENROLMENT_PORT) for host in formation.managers]
    say(f"Joining {', '.join(host.name for host in formation.joining)}")
    async with errors_ungrouped(), asyncio.TaskGroup() as group:
        for host in formation.joining:
            if host.role == "worker":
                group.create_task(hosts.join(host, tokens.worker, addresses, JOIN_TIMEOUT))
        for host in formation.joining:
            if host.role == "manager":  # one at a time, as Raft changes its membership one member at a time
                await hosts.join(host, tokens.manager, addresses, JOIN_TIMEOUT)


def recovery_advice(layout: LabLayout, formation: Formation) -> str:
    """Advice for the "no leader" error if some managers have lost their disks and cannot come back by themselves."""
    blank = [host.name for host in formation.joining if host.role == "manager"]
    if not blank:
        return ""
    left = formation.managers[0].name
    return (
        f". {', '.join(blank)} of lab {layout.name!r} must join again: if too few managers are left for a majority,"
        f" `swarmctl --lab {layout.name} --node {left} swarm recover --force` continues with {left} alone"
    )


async def _settled_states(layout: LabLayout, timeout: float = SETTLE_TIMEOUT) -> dict[str, node_pb2.LocalState]:
    """The state of each host, once no host is joining or leaving. Raises DeadlineExceeded."""
    busy = ""
    try:
        async with asyncio.timeout(timeout):
            while True:
                found: dict[str, node_pb2.LocalState] = {}
                busy = ""
                for host in layout.hosts:
                    state = await hosts.daemon_state(host)
                    if state is None:
                        busy = f"swarmd of {host.name} does not respond: {hosts.last_lines(host.log)}"
                    elif state.state == "pending" and not state.cluster_id:
                        busy = f"{host.name} is still {state.message}"
                    else:
                        found[host.name] = state
                if not busy:
                    return found
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise DeadlineExceeded(f"{busy}; repeat `{up_command(layout.name)}` later") from None


async def ask_managers[T](
    layout: LabLayout, call: Callable[[control_pb2_grpc.ControlAsyncStub], Awaitable[T]], timeout: float
) -> T:
    """Calls the managers in turn until one responds. After `timeout` seconds, it raises the last error."""
    last: SwarmError = DeadlineExceeded(f"no manager of lab {layout.name!r} responded within {timeout:g} s")
    try:
        async with asyncio.timeout(timeout):
            while True:
                for host in layout.hosts:  # all hosts, because a worker may have been promoted
                    if not host.control_socket.exists():
                        continue
                    async with open_local(host.control_socket) as channel:
                        try:
                            return await call(control_pb2_grpc.ControlStub(channel))
                        except grpc.RpcError as error:
                            last = from_rpc(error, host.name)
                await asyncio.sleep(0.1)
    except TimeoutError:
        raise last from None


async def reasons(layout: LabLayout, names: set[str]) -> str:
    """Why these hosts are not ready, as `m2, m3: REASON; w1: REASON`. Empty if no reason is known."""
    by_reason: dict[str, list[str]] = {}
    for host in layout.hosts:
        if host.name not in names:
            continue
        state = await hosts.daemon_state(host)
        reason = "swarmd does not respond" if state is None else state.message
        if not await wiring.link_is_up(layout, host):
            reason = f"its network link is down; connect it with `{command('heal', layout.name, host.name)}`"
        if state is not None and not reason and state.state != "active":
            reason = f"its membership is {state.state}"
        if reason:
            by_reason.setdefault(reason, []).append(host.name)
    return "; ".join(f"{', '.join(found)}: {reason}" for reason, found in by_reason.items())


@asynccontextmanager
async def errors_ungrouped() -> AsyncIterator[None]:
    """Raises the first SwarmError of a TaskGroup instead of the group, so that users see one sentence."""
    try:
        yield
    except BaseExceptionGroup as group:
        if group.subgroup(SwarmError) is None:
            raise
        raise first_error(group) from group
