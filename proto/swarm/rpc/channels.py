"""The one place that opens gRPC channels.

`open_channel` uses mutual TLS. The peer's certificate must carry an expected name: a node's id, or `swarm-manager` for
any manager. The address alone proves nothing. `open_local` connects to a socket on this host.

A `patient` channel is for transfers: it outlasts gaps of the network, and so notices a dead host late (`keepalive`).
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from swarm.rpc.keepalive import DEAD_PEER_TIMEOUT, GAP_TIMEOUT, PATIENT_AGENT

if TYPE_CHECKING:
    from swarm.audit.accounts import Account
    from swarm.identity.peers import TlsMaterial

MAX_MESSAGE_BYTES = 4 << 20
CONNECT_TIMEOUT = 5.0

# Keepalive detects a cut link within about 3 s. TCP alone would need many minutes.
_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 1500),
    # Servers drop a connection when its client is out of reach for a moment (`keepalive`). Without pings an idle client
    # would not notice that, and its next call would fail.
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    # This also limits one connection attempt, with its TCP and TLS handshakes. A busy manager needs more than 250 ms
    # for them. TCP repeats a lost SYN after a second, so 2 s allow for one loss.
    ("grpc.min_reconnect_backoff_ms", 2000),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_channelz", 0),
    ("grpc.use_local_subchannel_pool", 1),  # a channel with a renewed certificate must not reuse an old connection
]

# Options for a caller that has no other peer to turn to, so that giving up on a slow host gains nothing.
SLOW_HANDSHAKE = {"grpc.min_reconnect_backoff_ms": 10_000}

# Options for a lasting stream that receives little. gRPC would answer most messages with a ping, to measure the bandwidth.
SMALL_RESPONSES = {"grpc.http2.bdp_probe": 0, "grpc.http2.lookahead_bytes": 1 << 20}

# gRPC would follow most responses with a ping, to measure the bandwidth. This fixed window is larger than that of ssh,
# which may forward the socket.
_FOR_SOCKETS: dict[str, int | str] = {
    "grpc.default_authority": "localhost",
    "grpc.http2.bdp_probe": 0,
    "grpc.http2.lookahead_bytes": MAX_MESSAGE_BYTES,
}

# gRPC also gives its keepalive timeout to TCP. Pings are rare, because they wait behind the data on a slow link.
_PATIENT: dict[str, int | str] = {
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": round(1000 * GAP_TIMEOUT),
    "grpc.secondary_user_agent": PATIENT_AGENT,
}

# A manager has thousands of sessions, and each ping costs it time. A cut link shows sooner anyway, when TCP cannot deliver a
# heartbeat. Pings find a manager that hangs, before the leader gives up the nodes behind it.
_FOR_SESSIONS = {
    **SMALL_RESPONSES,
    "grpc.min_reconnect_backoff_ms": 60_000,  # the agent decides how long it waits for a handshake
    "grpc.enable_retries": 0,
}

# The kernel probes these connections (`keepalive.probe_servers`), so pings only find a process that hangs.
_FOR_LINKS: dict[str, int | str] = {
    "grpc.keepalive_time_ms": 30_000,
    "grpc.keepalive_timeout_ms": round(1000 * DEAD_PEER_TIMEOUT),
    **SMALL_RESPONSES,
}


def open_channel(
    address: str,
    tls: TlsMaterial,
    expected_name: str,
    options: Mapping[str, int] | None = None,
    *,
    patient: bool = False,
) -> grpc.aio.Channel:
    """A channel to `address` (HOST:PORT). The server's certificate must be from our CA and carry `expected_name`.

    Without a key in `tls`, the calls are anonymous."""
    credentials = grpc.ssl_channel_credentials(tls.ca, tls.key or None, tls.certificate or None)
    merged = {**_options(patient), **(options or {}), "grpc.ssl_target_name_override": expected_name}
    return grpc.aio.secure_channel(_target(address), credentials, options=list(merged.items()))


def _options(patient: bool) -> dict[str, int | str]:
    return dict(_OPTIONS) | (_PATIENT if patient else {})


def _target(address: str) -> str:
    """gRPC's target for an address. Without a scheme, gRPC would start its DNS resolver even for an IP address."""
    if re.fullmatch(r"\[[0-9a-f:]+\]:[0-9]+", address):
        return f"ipv6:{address}"
    return f"ipv4:{address}" if re.fullmatch(r"[0-9.]+:[0-9]+", address) else address


def open_session_channel(address: str, tls: TlsMaterial, expected_name: str, ping: float) -> grpc.aio.Channel:
    """Like `open_channel`, for the session of an agent. It pings every `ping` seconds, and waits as long for the response."""
    pings = dict.fromkeys(("grpc.keepalive_time_ms", "grpc.http2.ping_timeout_ms"), round(1000 * ping))
    return open_channel(address, tls, expected_name, _FOR_SESSIONS | pings)


def open_enrolment_channel(address: str, ca_pem: bytes, expected_name: str) -> grpc.aio.Channel:
    """A channel for joining hosts, which have no certificate yet. The server must have one from the CA in `ca_pem`."""
    return grpc.aio.secure_channel(
        address,
        grpc.ssl_channel_credentials(ca_pem),
        options=[*_OPTIONS, ("grpc.ssl_target_name_override", expected_name)],
    )


def open_local(socket: Path, account: Account | None = None) -> grpc.aio.Channel:
    """A channel to the socket of a daemon on this host. `account` names the user for the audit log."""
    return grpc.aio.insecure_channel(f"unix:{socket}", options=_local_options(account))


def open_blocking_channel(address: str, tls: TlsMaterial, expected_name: str, *, patient: bool = False) -> grpc.Channel:
    """Like `open_channel`, for programs without an event loop (`swarmctl`)."""
    return _open_blocking(address, tls, expected_name, _options(patient))


def open_link_channel(address: str, tls: TlsMaterial, expected_name: str) -> grpc.Channel:
    """Like `open_blocking_channel`, for a stream that is mostly idle. Call `keepalive.probe_servers` once it has begun."""
    return _open_blocking(address, tls, expected_name, dict(_OPTIONS) | _FOR_LINKS)


def _open_blocking(address: str, tls: TlsMaterial, expected_name: str, options: dict[str, int | str]) -> grpc.Channel:
    credentials = grpc.ssl_channel_credentials(tls.ca, tls.key, tls.certificate)
    return grpc.secure_channel(
        address, credentials, [*options.items(), ("grpc.ssl_target_name_override", expected_name)]
    )


def open_blocking_enrolment(address: str, ca_pem: bytes, expected_name: str) -> grpc.Channel:
    """Like `open_enrolment_channel`, for programs without an event loop."""
    options = [*_OPTIONS, ("grpc.ssl_target_name_override", expected_name)]
    return grpc.secure_channel(address, grpc.ssl_channel_credentials(ca_pem), options=options)


def open_blocking_local(socket: Path, account: Account | None = None, *, patient: bool = False) -> grpc.Channel:
    """Like `open_local`, for programs without an event loop."""
    return grpc.insecure_channel(f"unix:{socket}", options=_local_options(account, patient))


def _local_options(account: Account | None, patient: bool = False) -> list[tuple[str, int | str]]:
    named = [("grpc.primary_user_agent", account.user_agent)] if account else []
    return [*(_options(patient) | _FOR_SOCKETS).items(), *named]
