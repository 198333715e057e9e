"""The log driver `syslog`: RFC 3164 and RFC 5424 over UDP, TCP, TLS or the host's own socket."""

import os
import socket
import ssl
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from swarm.host.tls import client_context
from swarm.specs.containers.log_drivers import FACILITIES, SYSLOG_SCHEMES, server_address
from swarm.specs.syntax.quantities import truth
from swarm.text.escaping import one_line

from agent.logs.connections import Datagrams, Stream
from agent.logs.origin import LogOrigin
from agent.logs.reading import LogLine

DEFAULT_PORTS = {"udp": 514, "tcp": 514, "tcp+tls": 6514}
LOCAL_SOCKET = "/dev/log"
MAX_DATAGRAM = 32 << 10  # bytes; longer messages are cut because they do not fit in a datagram
ERROR, INFORMATION = 3, 6  # severities for stderr and stdout
DAEMON = 3  # the default facility


def message(line: LogLine, origin: LogOrigin, *, style: str, facility: int, host: str) -> bytes:
    """One message without framing. `style` is a value of the option `syslog-format`, or "" for the host's own
    syslog."""
    tag = one_line(origin.tag)  # it may come from a label; a line break would begin another message
    priority = facility * 8 + (ERROR if line.stream == "stderr" else INFORMATION)
    at = datetime.fromtimestamp(line.at_ns // 10**9, UTC).replace(microsecond=line.at_ns % 10**9 // 1000)
    process = os.getpid()
    if style.startswith("rfc5424"):
        when = at.isoformat(timespec="microseconds" if style.endswith("micro") else "seconds").replace("+00:00", "Z")
        tag = tag.replace(" ", "_")  # a space ends a field of the header
        head = f"<{priority}>1 {when} {host} {tag} {process} {tag} - "
    else:
        when = at.astimezone().strftime("%b %e %H:%M:%S")
        place = f"{host} " if style else ""
        head = f"<{priority}>{when} {place}{tag}[{process}]: "
    return head.encode() + line.line


class Syslog:
    """A `Destination`."""

    def __init__(self, options: Mapping[str, str], origin: LogOrigin) -> None:
        scheme, host, port = server_address(
            options.get("syslog-address", f"unixgram://{LOCAL_SOCKET}"), SYSLOG_SCHEMES, "syslog-address"
        )
        self._origin = origin
        self._style = options.get("syslog-format", "")
        facility = options.get("syslog-facility", str(DAEMON))
        self._facility = int(facility) if facility.isdecimal() else FACILITIES.index(facility)
        self._counted = scheme == "tcp+tls" and self._style.startswith("rfc5424")  # RFC 5425 frames messages by length
        port = port or DEFAULT_PORTS.get(scheme, 0)
        if scheme in ("udp", "unixgram"):
            self._connection: Datagrams | Stream = Datagrams(host, port)
        else:
            self._connection = Stream(host, port, tls(options) if scheme == "tcp+tls" else None)

    async def send(self, lines: Sequence[LogLine]) -> None:
        host = socket.gethostname()
        messages = [
            message(line, self._origin, style=self._style, facility=self._facility, host=host) for line in lines
        ]
        if isinstance(self._connection, Datagrams):
            for each in messages:
                await self._connection.send(each[:MAX_DATAGRAM])
        elif self._counted:
            await self._connection.send(b"".join(b"%d %s" % (len(each), each) for each in messages))
        else:
            await self._connection.send(b"".join(each + b"\n" for each in messages))

    def close(self) -> None:
        self._connection.close()


def tls(options: Mapping[str, str]) -> ssl.SSLContext:
    """The TLS settings from the driver's options. Raises OSError if a file cannot be read."""
    authority, certificate = options.get("syslog-tls-ca-cert"), options.get("syslog-tls-cert")
    context = client_context(authority)
    if truth(options.get("syslog-tls-skip-verify", "false"), "syslog-tls-skip-verify"):
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(Path(certificate), options.get("syslog-tls-key"))
    return context
