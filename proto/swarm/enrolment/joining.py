"""How a host joins a swarm: the joining side.

The host has a join token and some manager addresses. First it fetches the certificate chain of a server without
trusting it, and looks for the CA certificate whose digest is in the token. If there is none, the server belongs to
another cluster and never sees the token's secret. Then the host trusts only this CA, and sends the secret and a
certificate signing request. The private key never leaves the host.
"""

import asyncio
import contextlib
import random
from collections.abc import Sequence
from dataclasses import dataclass

import grpc

from swarm.basics.errors import (
    Busy,
    InvalidArgument,
    OutcomeUnknown,
    SwarmError,
    Unauthenticated,
    Unavailable,
    from_rpc,
)
from swarm.basics.names import CLUSTER_PORT, ENROLMENT_PORT, MANAGER_TLS_NAME
from swarm.concurrency.retry import Backoff, retry
from swarm.enrolment.renewal import CertificateStore
from swarm.identity.keys import check_issued, ders_of, new_key_and_request, pem_of
from swarm.identity.peers import TlsFiles, TlsMaterial
from swarm.identity.tokens import JoinToken, ca_digest, parse_token
from swarm.network.addresses import split_address, with_default_port
from swarm.rpc.channels import open_channel, open_enrolment_channel
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import enrolment_pb2, types_pb2
from swarm.v1.enrolment_pb2_grpc import EnrolmentStub

CONNECT_TIMEOUT = 5.0  # seconds, to one address
CALL_TIMEOUT = 120.0  # seconds; a join takes long on a slow manager, or during an election
_BACKOFF = Backoff(first=0.2, maximum=2.0, attempts=3)
_BUSY_BACKOFF = Backoff(first=0.5, maximum=5.0, attempts=100)  # for hundreds of hosts that join at once

Request = enrolment_pb2.JoinRequest | enrolment_pb2.RejoinRequest


@dataclass(frozen=True)
class Joined:
    """What a new member knows about itself. Its certificate is already in the TlsFiles."""

    node_id: str
    cluster_id: str
    role: types_pb2.NodeRole.ValueType
    managers: tuple[str, ...]  # HOST:PORT of the managers' cluster ports
    firewall: types_pb2.FirewallSettings


async def join(
    token: str,
    addresses: Sequence[str],
    *,
    files: TlsFiles,
    hostname: str,
    advertise_address: str,
    request_id: str,
    availability: types_pb2.Availability.ValueType = types_pb2.AVAILABILITY_ACTIVE,
    data_path_address: str = "",
    behind_nat: bool = False,
    local_address: str = "",
    rng: random.Random | None = None,
) -> Joined:
    """Joins the cluster that `token` names, and writes key, certificate and CA certificate to `files`.

    `addresses` are enrolment ports as HOST[:PORT], tried in order. Repeating a call with the same `request_id` returns
    the same member. Raises InvalidArgument (malformed token or address), Unauthenticated (another cluster, or an
    unknown token), or Unavailable (no address answers, or the cluster has no leader).
    """
    parsed = parse_token(token)
    targets = [with_default_port(address) for address in addresses]
    if not targets:
        raise InvalidArgument("joining needs the address of at least one manager, as HOST or HOST:PORT")
    keys = new_key_and_request(hostname)
    request = enrolment_pb2.JoinRequest(
        secret=parsed.secret,
        csr_pem=keys.csr_pem,
        hostname=hostname,
        address=advertise_address,
        request_id=request_id,
        availability=availability,
        feature_level=SUPPORTED,
        data_path_address=data_path_address,
        behind_nat=behind_nat,
        local_address=local_address,
    )
    response = await send_request(targets, parsed, request, rng or random.Random())
    await store_certificate(files, keys.key_pem, response, parsed)
    return Joined(response.node_id, response.cluster_id, response.role, tuple(response.managers), response.firewall)


async def store_certificate(
    files: CertificateStore, key_pem: bytes, response: enrolment_pb2.JoinResponse, token: JoinToken
) -> None:
    """Checks the certificate that a manager has issued, and stores it. Raises SwarmError."""
    if token.digest not in map(ca_digest, ders_of(response.ca_pem)):
        raise Unauthenticated("the manager answered with another CA certificate than the join token names")
    check_issued(key_pem, response.certificate_pem, response.ca_pem)
    await asyncio.to_thread(files.write, key_pem, response.certificate_pem, response.ca_pem)


async def source_seen(managers: Sequence[str], tls: TlsMaterial) -> str:
    """The address from which a member's calls arrive at the managers' cluster ports. Empty if no manager says it."""
    for address in managers:
        async with open_channel(address, tls, MANAGER_TLS_NAME) as channel:
            with contextlib.suppress(grpc.aio.AioRpcError):
                response = await EnrolmentStub(channel).GetSource(
                    enrolment_pb2.SourceRequest(), timeout=CONNECT_TIMEOUT
                )
                return response.address
    return ""


async def send_request(
    targets: Sequence[str], token: JoinToken, request: Request, rng: random.Random
) -> enrolment_pb2.JoinResponse:
    """The network part of `join`, with its retries."""

    async def attempt() -> enrolment_pb2.JoinResponse:
        return await retry(lambda: _first_response(targets, token, request), backoff=_BUSY_BACKOFF, rng=rng, on=(Busy,))

    return await retry(attempt, backoff=_BACKOFF, rng=rng, on=(Unavailable, OutcomeUnknown))


async def _first_response(targets: Sequence[str], token: JoinToken, request: Request) -> enrolment_pb2.JoinResponse:
    """Tries the addresses in order. Skips managers that do not respond; stops at the first refusal."""
    failures: list[Unavailable] = []
    for target in targets:
        try:
            ca_pem = await fetch_ca(target, token)
            return await _call(target, ca_pem, request)
        except Unavailable as error:
            failures.append(error)
    kind = Busy if any(isinstance(error, Busy) for error in failures) else Unavailable
    raise kind("; ".join(map(str, failures))) from failures[0].__cause__


async def _call(target: str, ca_pem: bytes, request: Request) -> enrolment_pb2.JoinResponse:
    async with open_enrolment_channel(target, ca_pem, MANAGER_TLS_NAME) as channel:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                await channel.channel_ready()
        except TimeoutError as error:
            raise Unavailable(
                f"manager {target}: no trusted connection within {CONNECT_TIMEOUT:g} s; {_likely_reason(target)}"
            ) from error
        try:
            if isinstance(request, enrolment_pb2.RejoinRequest):
                return await EnrolmentStub(channel).Rejoin(request, timeout=CALL_TIMEOUT)
            return await EnrolmentStub(channel).Join(request, timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise _unless_sent(from_rpc(error, f"manager {target}")) from error


def _likely_reason(target: str) -> str:
    if split_address(target)[1] == CLUSTER_PORT:
        return f"hosts join at port {ENROLMENT_PORT}, {CLUSTER_PORT} is for members"
    return "is its certificate expired, or this host's clock wrong?"


def _unless_sent(error: SwarmError) -> SwarmError:
    """Turns a timeout into OutcomeUnknown.

    After a timeout the manager may still have served the call. The request id makes a retry safe."""
    return OutcomeUnknown(str(error)) if error.status == "DEADLINE_EXCEEDED" else error


async def fetch_ca(target: str, token: JoinToken) -> bytes:
    """The CA certificate (PEM) that `token` names, from the chain of the server at `target`.

    Raises Unauthenticated if the chain does not contain it, Unavailable if the server does not answer.
    """
    from swarm.identity.tls_chain import shown_chain  # loads OpenSSL, which commands do not need

    for der in await asyncio.to_thread(shown_chain, *split_address(target)):
        if ca_digest(der) == token.digest:
            return pem_of(der)
    raise Unauthenticated(
        f"manager {target} belongs to another cluster than the join token, or the cluster's CA was rotated since; "
        "take the current token from that cluster with `swarmctl swarm join-token`, or check the address"
    )
