"""Polls a stack's Git repository from a sandbox, if the stack's team may connect to the repository's server.

A *workspace* is the file system that holds the checkout. `known_commit` is the commit that the last poll found.
"""

import asyncio
import json
import socket
from contextlib import suppress
from enum import IntEnum, auto
from functools import partial
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition, PermissionDenied, SwarmError
from swarm.network.subnets import is_public
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.networking.ports import published_numbers
from swarm.specs.teams.egress import METADATA, is_open
from swarm.specs.teams.limits import task_limits
from swarm.specs.teams.ownership import who_can
from swarm.text.host_names import in_ascii
from swarm.v1.sources_pb2 import Source
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.store import Snapshot
from orchestrator.core.teams.sources import team_of_source
from orchestrator.features.delivery.sources.container import WHOLE
from orchestrator.features.delivery.sources.sandbox import MountedWorkspace, Sandbox
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from orchestrator.validation.sources import server_of

FETCH_TIMEOUT = 300.0  # seconds


class PollResult(NamedTuple):
    commit: str = ""
    tree: str = ""  # empty if no files were written
    subject: str = ""
    known_hosts: str = ""
    error: str = ""  # the next poll may succeed
    refusal: str = ""  # why this commit can never be checked out; `tree` is then the commit


async def poll(snapshot: Snapshot, source: Source, known_commit: str, workspace: SourceWorkspace | None) -> PollResult:
    """Asks the repository for its newest commit. If that is new and a workspace is given, writes its files there.

    Errors are returned in the result, not raised."""
    if workspace is not None and workspace.namespace is None and known_commit:  # most polls find nothing to write
        polled = await poll(snapshot, source, known_commit, None)
        if polled.error or polled.commit == known_commit:
            return polled
    try:
        return await _poll_in_sandbox(snapshot, source, known_commit, workspace)
    except SwarmError as error:
        return PollResult(error=str(error))


async def _poll_in_sandbox(
    snapshot: Snapshot, source: Source, known_commit: str, workspace: SourceWorkspace | None
) -> PollResult:
    """Polls the repository from a sandbox. Errors of Git are returned in the result.

    Raises SwarmError if the server's name does not resolve, the team may not connect to it, or the sandbox cannot start,
    times out or is killed."""
    spec, server = source.spec, server_of(source.spec.url)
    job = {name: getattr(spec, name) for name in ("url", "branch", "path", "username", "password", "ssh_key", "ca_pem")}
    job |= {"known_hosts": spec.known_hosts or source.status.known_hosts, "known_commit": known_commit}
    team = team_of_source(snapshot, source)
    addresses = _addresses_allowed_for_team(snapshot, team, await _resolve_host(team, server.host), server.port)
    sandbox = Sandbox(server.host, server.port, addresses)
    sandbox.tunnel = partial(allowed_lfs_addresses, snapshot, team, addresses)
    code = None
    try:
        if workspace is not None:
            sandbox.workspace = MountedWorkspace(await workspace.ensure_mounted(), WHOLE)
        code = await sandbox.run(f"{__package__}.confined.fetching", job, {}, FETCH_TIMEOUT)
    finally:
        if code != 0 and workspace is not None:  # it may be half written
            workspace.clear()
    last_line = sandbox.output.decode(errors="replace").strip().rpartition("\n")[2]
    if code != 0:
        return PollResult(error=last_line.removeprefix("Error: ") or "the leader's Git process ended without a result")
    polled = PollResult(**json.loads(last_line))
    if polled.error and sandbox.connection_error:
        return polled._replace(error=f"{sandbox.connection_error} ({polled.error})")
    return polled


async def _resolve_host(team: TeamSpec | None, host: str) -> list[str]:
    """Resolves a host name to its addresses. Raises FailedPrecondition if the name is invalid or the lookup fails.

    A team gets only IPv4 addresses: tasks have no IPv6, so teams have no egress rules for it."""
    family = socket.AF_UNSPEC if team is None else socket.AF_INET
    try:
        found = await asyncio.get_running_loop().getaddrinfo(
            in_ascii(host), None, family=family, type=socket.SOCK_STREAM
        )
    except socket.gaierror as error:
        raise FailedPrecondition(f"the leader cannot resolve {host}: {error.strerror}") from error
    except UnicodeError as error:
        raise FailedPrecondition(f"the leader cannot resolve {host}: it is not a valid host name") from error
    return [str(entry[4][0]) for entry in found]


async def allowed_lfs_addresses(
    snapshot: Snapshot, team: TeamSpec | None, server: list[str], host: str, port: int
) -> list[str]:
    """Returns the addresses at which a host with Git LFS files may be reached. Raises SwarmError if there is none.

    `server` has the addresses of the Git server. For a team, its egress rules decide. Without a team, a public Git server
    may name only public addresses, and a private one may name no loopback address. Otherwise the Git server could probe our
    network."""
    addresses = await _resolve_host(team, host)
    if team is not None:
        return _addresses_allowed_for_team(snapshot, team, addresses, port)
    least = max(map(_address_scope, server))
    if allowed := [each for each in addresses if _address_scope(each) >= least]:
        return allowed
    place = (
        "loopback address, which leads to the leader itself"
        if _address_scope(addresses[0]) is _AddressScope.LOOPBACK
        else "private address"
    )
    raise PermissionDenied(f"the host has a {place}; make the Git server give a public address for its LFS files")


class _AddressScope(IntEnum):
    LOOPBACK = auto()
    PRIVATE = auto()
    PUBLIC = auto()


def _address_scope(address: str) -> _AddressScope:
    parsed = ip_address(address)
    parsed = getattr(parsed, "ipv4_mapped", None) or parsed
    if parsed.is_loopback or parsed.is_unspecified:
        return _AddressScope.LOOPBACK
    is_metadata = any(parsed in IPv4Network(each) for each in METADATA)
    return _AddressScope.PUBLIC if is_public(parsed) and not is_metadata else _AddressScope.PRIVATE


def _addresses_allowed_for_team(
    snapshot: Snapshot, team: TeamSpec | None, addresses: list[str], port: int
) -> list[str]:
    """The addresses to which the team may connect. Raises PermissionDenied if there is none."""
    if team is None:
        return addresses
    if allowed := [
        each for each in addresses if may_connect(snapshot, team, each, port, is_own=_is_local_address(each))
    ]:
        return allowed
    if _address_scope(first := addresses[0]) is _AddressScope.LOOPBACK:
        raise PermissionDenied(f"{first} is the leader itself, to which no team may connect")
    place = f"{first}:{port}"
    advice = who_can(team.name, f"--allow-add egress={place}")
    raise PermissionDenied(f"team {team.name} may not connect to {place}; {advice}")


def may_connect(snapshot: Snapshot, team: TeamSpec, address: str, port: int, *, is_own: bool) -> bool:
    """Whether a task of the team on the leader's host would be allowed to connect to this address and port. Pure.

    `is_own` says that the address belongs to the leader's host."""
    if _address_scope(address) is _AddressScope.LOOPBACK:
        return False
    is_node = is_own or any(node.description.address == address for node in snapshot.nodes)
    is_node |= snapshot.cluster is not None and address in snapshot.cluster.spec.proxy.addresses
    published = (each for service in snapshot.services for each in service.spec.ports if not each.host_ip)
    is_published = is_node and (port in PROXY_PORTS or any(port in published_numbers(each) for each in published))
    egress = task_limits(snapshot.cluster, team).egress
    return is_open(egress, IPv4Network(address), port, is_host=is_own, is_public=is_published)


def _is_local_address(address: str) -> bool:
    """Whether this host has the address.

    It binds a UDP socket to the address and connects it there, which works only for a local address and sends no packet."""
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind((address, 0))
        probe.connect((address, 1))
        return True
    return False
