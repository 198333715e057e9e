"""Exchanges single TCP segments with the agents of other hosts, through the ingress network.

A tunnel may lose only TCP, for example if a network card computes its checksums wrongly. Hosts cannot connect to each other
there, because all bridges have one address. So a segment goes to the MAC of the other bridge, and leaves its checksum to the
card, as the kernel's own do. It is a reset to a link-local multicast address, which no host tracks, forwards or answers.

Containers and other hosts can send such segments too, until the socket drops the real ones. That must not look like silence.
"""

import contextlib
import ctypes
import socket
import struct
from collections.abc import Callable, Iterable

MAX_FRAMES = 200  # in one read, so that a container that sends them cannot keep the agent busy
_GROUP = socket.inet_aton("224.0.0.254")  # for experiments (RFC 4727)
_ADDRESSES = bytes(4) + _GROUP
_REQUEST, _REPLY = 1, 2  # destination ports
_IPV4, _RESET = 0x0800, 0x04
_SOL_PACKET, _PACKET_STATISTICS, _PACKET_VNET_HDR, _SO_ATTACH_FILTER = 263, 6, 15, 26
_NEEDS_CHECKSUM = 1
_IP_AT, _TCP_AT, _TCP_BYTES = 14, 34, 20
_OFFLOAD = struct.pack("=BBHHHH", _NEEDS_CHECKSUM, 0, 0, 0, _TCP_AT, 16)  # a `virtio_net_hdr`, before each frame
_FRAME_BYTES = len(_OFFLOAD) + _TCP_AT + _TCP_BYTES
_PSEUDO_HEADER = _ADDRESSES + struct.pack("!HH", socket.IPPROTO_TCP, _TCP_BYTES)
# Classic BPF, which keeps the real traffic out: load the destination, compare it, accept, drop.
_FILTER = ((0x20, 0, 0, _IP_AT + 16), (0x15, 0, 1, int.from_bytes(_GROUP)), (0x06, 0, 0, _FRAME_BYTES), (0x06, 0, 0, 0))


def _sum(data: bytes) -> int:
    """The sum of RFC 1071. It is 0 for data with a correct checksum."""
    return int.from_bytes(data) % 0xFFFF


def _packet(port: int) -> bytes:
    start = struct.pack("!BxH4xBB", 0x45, 20 + _TCP_BYTES, 1, socket.IPPROTO_TCP)
    segment = struct.pack("!HH8xBB2xH2x", port, port, 0x50, _RESET, _sum(_PSEUDO_HEADER))
    return _IPV4.to_bytes(2) + start + (0xFFFF - _sum(start + _ADDRESSES)).to_bytes(2) + _ADDRESSES + segment


_PACKETS = {port: _packet(port) for port in (_REQUEST, _REPLY)}


class TcpEcho:
    """Exchanges single TCP segments with the agents of other hosts. It never blocks. The constructor raises OSError."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in _FILTER))
        where = struct.pack("HP", len(_FILTER), ctypes.addressof(program))
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, where)
        self._socket.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        self._bridge, self._mac = "", b""

    def close(self) -> None:
        self._socket.close()

    def read(self, bridge: str, askers: Callable[[], Iterable[bytes]] = tuple) -> set[bytes] | None:
        """Answers the requests that have arrived at the bridge. Returns the MACs that have answered ours.

        Returns None if segments were lost or must wait. It then answers all `askers`, whose requests may be among them."""
        _, dropped = struct.unpack(
            "II", self._socket.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8)
        )  # since the last call
        is_flooded = dropped > 0
        answered: set[bytes] = set()
        asking: set[bytes] = set()
        with contextlib.suppress(OSError):  # all is read, or the bridge is gone
            for _ in range(MAX_FRAMES):
                data, (_, _, kind, _, mac) = self._socket.recvfrom(_FRAME_BYTES)
                segment = data[-_TCP_BYTES:]
                is_intact = data[0] & _NEEDS_CHECKSUM or not _sum(_PSEUDO_HEADER + segment)  # virtual links need none
                if kind == socket.PACKET_HOST and is_intact:
                    (asking if segment[3] == _REQUEST else answered).add(mac)
            is_flooded = True
        if not answered or bridge != self._bridge:  # it may have been replaced
            self._bind(bridge)
        self._send({*askers(), *asking} if is_flooded else asking, _REPLY)
        return None if is_flooded else answered

    def _bind(self, bridge: str) -> None:
        with contextlib.suppress(OSError):  # it is gone
            self._socket.bind((bridge, _IPV4))
            self._bridge, self._mac = bridge, self._socket.getsockname()[4]

    def ask(self, macs: Iterable[bytes]) -> None:
        self._send(macs, _REQUEST)

    def _send(self, macs: Iterable[bytes], port: int) -> None:
        for mac in macs:
            with contextlib.suppress(OSError):  # like a lost packet
                self._socket.send(_OFFLOAD + mac + self._mac + _PACKETS[port])
