"""The protocol between agent and resolver on `RUN/resolver.sock`: JSON messages with a length prefix.

A request is {"op": "ping" | "update" | "stop"}. An update carries `networks` and `containers` by id; null removes an
entry. If `complete` names one of the two, the update replaces all its entries. Repeating an update changes nothing.
The request {"op": "asked"} returns the large `services` that containers asked for (resolver_demand).
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

SOCKET = "resolver.sock"
STATE = "resolver.json"
PID = "resolver.pid"
VERSION = 5  # the agent replaces a resolver of another version
MAX_MESSAGE_BYTES = 64 << 20

Message = dict[str, Any]


async def read_message(reader: asyncio.StreamReader) -> Message | None:
    """Returns the next message; None at the end of the stream. Raises ValueError if it is malformed."""
    try:
        length = int.from_bytes(await reader.readexactly(4), "big")
        if length > MAX_MESSAGE_BYTES:
            raise ValueError(f"a message of {length} bytes is longer than {MAX_MESSAGE_BYTES}")
        message = json.loads(await reader.readexactly(length))
    except asyncio.IncompleteReadError:
        return None
    if not isinstance(message, dict):
        raise ValueError("a message must be a JSON object")
    return message


async def write_message(writer: asyncio.StreamWriter, message: Message) -> None:
    data = json.dumps(message).encode()
    writer.write(len(data).to_bytes(4, "big") + data)
    await writer.drain()


def socket_path(run_dir: Path) -> Path:
    return run_dir / SOCKET
