"""The protocol between agent and resolver on `RUN/resolver.sock`: JSON messages with a length prefix.

A request is {"op": "ping" | "update"}. An update carries `networks` and `containers` by id; null removes an
entry. If `complete` names one of the two, the update replaces all its entries. Repeating an update changes nothing.
The request {"op": "asked"} returns the large `services` that containers asked for (`demand`).
"""

import asyncio
import json
from typing import Any

RESOLVER_ADDRESS = "127.0.0.11"
# The resolver's port inside a container. Port 53 is redirected to it, so a container may run its own DNS server.
RESOLVER_PORT = 9953

SOCKET = "resolver.sock"
STATE = "resolver.json"
PID = "resolver.pid"
MODULE = "agent.network.resolver"
VERSION = 6  # the agent replaces a resolver of another version
MAX_MESSAGE_BYTES = 64 << 20

type Message = dict[str, Any]


async def read_message(reader: asyncio.StreamReader) -> Message | None:
    """Returns the next message; None at the end of the stream. Raises ValueError if it is malformed."""
    try:
        length = int.from_bytes(await reader.readexactly(4), "big")
        if length > MAX_MESSAGE_BYTES:
            raise ValueError(f"a message of {length} bytes is longer than {MAX_MESSAGE_BYTES}")
        message = json.loads(await reader.readexactly(length))
    except EOFError:
        return None
    if not isinstance(message, dict):
        raise ValueError("a message must be a JSON object")
    return message


def encoded(message: Message) -> bytes:
    data = json.dumps(message).encode()
    return len(data).to_bytes(4, "big") + data


async def write_message(writer: asyncio.StreamWriter, message: Message) -> None:
    writer.write(encoded(message))
    await writer.drain()
