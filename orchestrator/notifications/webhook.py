"""Sends JSON to a URL: one POST, without redirects, within a deadline.

The URL of a webhook often is its password. So errors and logs name only scheme and host (`receiver`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from urllib.parse import SplitResult, urlsplit

from swarm.errors import InvalidArgument, Unavailable

DEADLINE = 15.0  # seconds for everything
MAX_URL = 2000  # characters
MAX_LINE = 1000  # bytes of the answer's first line


def check_url(url: str) -> SplitResult:
    """Raises InvalidArgument, which does not repeat the URL."""
    wrong = InvalidArgument("the URL for notifications must be http://HOST[:PORT]/PATH or https://…")
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise wrong from None
    if parts.scheme not in ("http", "https") or not parts.hostname or port == 0 or len(url) > MAX_URL:
        raise wrong
    if "@" in parts.netloc:
        raise InvalidArgument("the URL for notifications must not hold a user's name; use a URL with a secret path")
    if not re.fullmatch(r"[!-~]+", url):
        raise InvalidArgument("the URL for notifications has characters that belong encoded, as %20 for a space")
    return parts


def receiver(url: str) -> str:
    """The URL without what may be secret: `https://chat.example/…`."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}{'/…' if parts.path.strip('/') or parts.query else ''}"


async def post(url: str, body: bytes) -> None:
    """Raises Unavailable unless the receiver accepts the message."""
    parts = check_url(url)
    try:
        async with asyncio.timeout(DEADLINE):
            answer = await _exchange(parts, body)
    except TimeoutError:
        raise Unavailable(f"{receiver(url)} did not answer within {DEADLINE:g} s") from None
    except (
        OSError,
        EOFError,
        ValueError,
        asyncio.LimitOverrunError,
    ) as error:  # ValueError: a name that DNS cannot hold
        number = error.errno if isinstance(error, OSError) else None
        reason = os.strerror(number).lower() if number is not None and number > 0 else str(error)
        raise Unavailable(f"{receiver(url)} cannot be reached: {reason}") from None
    found = re.match(r"HTTP/1\.\d (\d{3})", answer)
    if found is None:
        raise Unavailable(f"{receiver(url)} does not speak HTTP")
    if found[1].startswith("3"):
        raise Unavailable(f"{receiver(url)} redirects to another address (HTTP {found[1]}); name that one")
    if not found[1].startswith("2"):
        raise Unavailable(f"{receiver(url)} refused the message (HTTP {found[1]})")


async def _exchange(parts: SplitResult, body: bytes) -> str:
    """The first line of the answer."""
    assert parts.hostname is not None
    context = None
    if parts.scheme == "https":
        from swarm.host.tls import client_context  # only managers that send need it

        context = await asyncio.to_thread(client_context)
    port = parts.port or (443 if context is not None else 80)
    reader, writer = await asyncio.open_connection(parts.hostname, port, ssl=context, limit=MAX_LINE)
    try:
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        head = (
            f"POST {path} HTTP/1.1\r\nHost: {parts.netloc}\r\nUser-Agent: swarmctl\r\n"
            f"Content-Type: application/json; charset=utf-8\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        writer.write(head.encode("ascii") + body)
        await writer.drain()
        return (await reader.readline()).decode(errors="replace")
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
