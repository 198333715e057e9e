"""One GET request in HTTP/2 without TLS (RFC 9113), for its status alone.

The status is the first header on a new connection, so it needs no table of earlier headers (RFC 7541).
"""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Iterable

from agent.containers.url_checks import MAX_RESPONSE, USER_AGENT

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEADERS, _RST_STREAM, _SETTINGS = 1, 3, 4  # types of frames
_ACK, _END_STREAM, _END_HEADERS, _PADDED, _PRIORITY = 1, 1, 4, 8, 32  # their flags
_HEAD = 9  # bytes before a frame's payload
_INDEXED = dict(enumerate((200, 204, 206, 304, 400, 404, 500), 0x88))  # the statuses of the static table
_DIGITS = ["00000", "00001", "00010", *(f"{code:06b}" for code in range(0b011001, 0b100000))]  # in Huffman's code
# Changes of the table's size may precede the header. Its name is an index, or written out: plain or in Huffman's code.
_STATUS = re.compile(
    rb"(?:[\x20-\x3e]|\x3f[\x80-\xff]*[\x00-\x7f])*(?:([\x88-\x8e])|"
    rb"(?:[\x08-\x0e\x18-\x1e\x48-\x4e]|[\x00\x10\x40](?:\x07:status|\x85.{5}))(?:\x03(\d{3})|[\x82\x83](.{2,3})))",
    re.DOTALL,
)


async def get_status(
    connection: socket.socket, host: str, target: str, headers: Iterable[tuple[str, str]] = ()
) -> AsyncIterator[int]:
    """Yields the status of the response, if there is one. Raises OSError."""
    loop = asyncio.get_running_loop()
    request = {":method": "GET", ":scheme": "http", ":authority": host, ":path": target, "user-agent": USER_AGENT}
    block = b"".join(b"\0" + _literal(name) + _literal(value) for name, value in (*request.items(), *headers))
    opening = _PREFACE + _frame(_SETTINGS, 0, 0) + _frame(_HEADERS, _END_STREAM | _END_HEADERS, 1, block)
    await loop.sock_sendall(connection, opening)
    unread, received = b"", 0
    while received < MAX_RESPONSE and (data := await loop.sock_recv(connection, 4096)):
        unread, received = unread + data, received + len(data)
        while len(unread) >= (end := _HEAD + int.from_bytes(unread[:3])):
            kind, flags, payload, unread = unread[3], unread[4], unread[_HEAD:end], unread[end:]
            if kind == _SETTINGS and not flags & _ACK:
                await loop.sock_sendall(connection, _frame(_SETTINGS, _ACK, 0))
            if kind == _HEADERS:
                yield status_of(payload[bool(flags & _PADDED) + 5 * bool(flags & _PRIORITY) :])
            if kind in (_HEADERS, _RST_STREAM):
                return


def status_of(block: bytes) -> int:
    """The status with which the first header block of a connection begins. 0 if there is none."""
    if (found := _STATUS.match(block)) is None:
        return 0
    indexed, plain, coded = found.groups()
    if not coded:
        return _INDEXED[indexed[0]] if indexed else int(plain)
    digits = re.match(f"({'|'.join(_DIGITS)})" * 3, "".join(f"{byte:08b}" for byte in coded))
    return int("".join(str(_DIGITS.index(code)) for code in digits.groups())) if digits else 0


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def _literal(text: str) -> bytes:
    """The text after its length. From 127, the rest of the length follows in groups of seven bits."""
    data = text.encode()
    length, rest = [min(len(data), 127)], len(data) - 127
    while rest >= 128:
        length.append(rest % 128 + 128)
        rest //= 128
    return bytes([*length, rest] if rest >= 0 else length) + data
