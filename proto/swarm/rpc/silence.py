"""Finds out why no connection works although the other host's port is open: a wrong clock, or a path that drops large packets.

It needs nothing that these faults break, and nothing new on the other host. It only begins a few TLS handshakes:

* With TCP's segments limited to a small size, a handshake passes any path. If a large one then gets no response, the path drops
  large packets without telling the sender.
* In TLS 1.2, the random number of the server begins with its time (RFC 5246, 7.4.1.2). gRPC's library keeps to that. Others
  send only random bytes, so the time counts only if two handshakes agree.

Nobody is authenticated. So the result may explain a problem, but must never decide anything.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from swarm.basics.clock import Clock
from swarm.identity.peers import BACKDATED_SECONDS
from swarm.network.addresses import split_address

TIMEOUT = 3.5  # seconds for a handshake, in which TCP sends a packet several times
SMALL_SEGMENT = 536  # bytes; every path of IPv4 carries that
_PADDING = [f"{number:0250}" for number in range(40)]  # names of protocols, which fill even a jumbo frame
_TIME = slice(11, 15)  # of the server's first bytes: after the headers of the record and the message, and the version


@dataclass(frozen=True)
class SilenceCause:
    """What was found about another host. It is false if that is nothing."""

    loses_large_packets: bool = False
    clock_ahead: float = 0.0  # seconds, and negative if it is behind; 0 if certificates allow for the difference

    def __bool__(self) -> bool:
        return self.loses_large_packets or bool(self.clock_ahead)

    def explained(self, other: str, own: str) -> tuple[str, str]:
        """The cause, and the advice. `other` and `own` name the two hosts."""
        if self.loses_large_packets:
            return (
                f"the network between {own} and {other} passes small packets, but drops large ones",
                "give the interfaces of both hosts an MTU that it can carry; if unsure: `ip link set INTERFACE mtu 1280`",
            )
        hours = abs(self.clock_ahead) / 3600
        amount = f"{hours / 24:.0f} days" if hours >= 48 else f"{hours:.1f} hours"
        return (
            f"the clock of {other} is {amount} {'ahead of' if self.clock_ahead > 0 else 'behind'} that of {own}",
            "correct the wrong clock, for example with chrony; the node then returns by itself",
        )


type Examine = Callable[[str], Awaitable[SilenceCause]]  # `examine` with its clock


async def examine(address: str, clock: Clock) -> SilenceCause:
    """Looks for the reason why a host is silent. `address` is IP:PORT of a daemon's TLS port. Takes at most twice TIMEOUT."""
    if (first := await _clock_ahead(address, clock)) is None:
        return SilenceCause()
    second, *large = await asyncio.gather(_clock_ahead(address, clock), _is_lost(address), _is_lost(address))
    if second is None:
        return SilenceCause()
    is_wrong = abs(first - second) <= 2 * TIMEOUT and abs(second) > BACKDATED_SECONDS
    return SilenceCause(all(large), second if is_wrong else 0.0)


async def _clock_ahead(address: str, clock: Clock) -> float | None:
    try:
        return int.from_bytes((await _handshake(address, is_large=False))[_TIME]) - clock.wall()
    except OSError:
        return None


async def _is_lost(address: str) -> bool:
    try:
        await _handshake(address, is_large=True)
    except OSError as error:
        return isinstance(error, TimeoutError)
    return False


async def _handshake(address: str, *, is_large: bool) -> bytes:
    """Waits until it is the client's turn again, and returns the first bytes of the server. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["h2", *_PADDING] if is_large else ["h2"])
    incoming, outgoing, received = ssl.MemoryBIO(), ssl.MemoryBIO(), b""
    tls, loop = context.wrap_bio(incoming, outgoing), asyncio.get_running_loop()

    def has_to_send() -> bool:
        with suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        return outgoing.pending > 0

    host, port = split_address(address)
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as connection:
        connection.setblocking(False)
        if not is_large:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SMALL_SEGMENT)
        async with asyncio.timeout(TIMEOUT):
            await loop.sock_connect(connection, (host, port))
            has_to_send()
            await loop.sock_sendall(connection, outgoing.read())
            while not has_to_send():
                if not (data := await loop.sock_recv(connection, 1 << 14)):
                    raise ConnectionResetError("the server closed the connection")
                incoming.write(data)
                received = received if len(received) >= _TIME.stop else received + data
    return received
