"""The log driver `fluentd`: the forward protocol (github.com/fluent/fluentd/wiki/Forward-Protocol-Specification-v1).

Each line is one message, `[tag, time, record]`. With `fluentd-request-ack` the server confirms each message.
"""

import struct
from collections.abc import Mapping, Sequence

import msgpack
from swarm.specs.containers.log_drivers import FLUENTD_SCHEMES, server_address
from swarm.specs.syntax.quantities import truth

from agent.logs.connections import Stream
from agent.logs.origin import LogOrigin
from agent.logs.reading import LogLine

DEFAULT_ADDRESS, DEFAULT_PORT = "tcp://127.0.0.1:24224", 24224


def event_time(at_ns: int) -> msgpack.ExtType:
    """Fluentd's extension type 0: seconds and nanoseconds."""
    return msgpack.ExtType(0, struct.pack(">II", *divmod(at_ns, 10**9)))


def record(line: LogLine, origin: LogOrigin) -> dict[str, str]:
    """The Fluentd record of a line.

    It has the same keys as in Docker's driver, so that existing dashboards work. Labels and variables cannot replace them."""
    return {
        **origin.attributes,
        "container_id": origin.container_id,
        "container_name": f"/{origin.name}",
        "source": line.stream,
        "log": line.line.decode(errors="replace"),
    }


class Fluentd:
    """A `Destination`."""

    def __init__(self, options: Mapping[str, str], origin: LogOrigin) -> None:
        address = options.get("fluentd-address", DEFAULT_ADDRESS)
        scheme, host, port = server_address(address, FLUENTD_SCHEMES, "fluentd-address")
        self._stream = Stream(host, 0 if scheme == "unix" else port or DEFAULT_PORT)
        self._origin = origin
        self._exact = truth(options.get("fluentd-sub-second-precision", "false"), "fluentd-sub-second-precision")
        self._confirmed = truth(options.get("fluentd-request-ack", "false"), "fluentd-request-ack")

    async def send(self, lines: Sequence[LogLine]) -> None:
        pack = msgpack.Packer(unicode_errors="replace").pack
        events = [
            [
                self._origin.tag,
                event_time(line.at_ns) if self._exact else line.at_ns // 10**9,
                record(line, self._origin),
            ]
            for line in lines
        ]
        if not self._confirmed:
            await self._stream.send(b"".join(map(pack, events)))
            return
        for line, event in zip(lines, events, strict=True):
            chunk = f"{self._origin.container_id}.{line.at_ns}"
            await self._stream.send(pack([*event, {"chunk": chunk}]))
            response = b""
            while chunk.encode() not in response:
                response += await self._stream.receive()

    def close(self) -> None:
        self._stream.close()
