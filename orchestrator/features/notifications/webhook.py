"""Sends JSON to a URL: one POST, without redirects, within a deadline.

The URL of a webhook often is its password. So errors and logs name only scheme and host (`redacted_url`).
"""

import asyncio
import re
from urllib.parse import urlsplit

from swarm.basics.errors import InvalidArgument, Unavailable

TIMEOUT = 15.0  # seconds for the whole request
MAX_URL = 2000  # characters


def check_url(url: str) -> None:
    """Raises InvalidArgument unless the URL is valid for a webhook. The error never quotes the URL, which may be secret."""
    wrong = InvalidArgument(
        f"the URL for notifications must be http://HOST[:PORT]/PATH or https://…, with at most {MAX_URL} characters"
    )
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise wrong from None
    if parts.scheme not in ("http", "https") or not parts.hostname or port == 0 or len(url) > MAX_URL:
        raise wrong
    if "@" in parts.netloc:
        raise InvalidArgument(
            "the URL for notifications must not have USER@ or a password in it; use a URL with a secret path"
        )
    if not re.fullmatch(r"[!-~]+", url):
        raise InvalidArgument(
            "the URL for notifications has special characters; percent-encode them, as %20 for a space"
        )


def redacted_url(url: str) -> str:
    """The URL without what may be secret: `https://chat.example/…`."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc}{'/…' if parts.path.strip('/') or parts.query else ''}"


async def post(url: str, body: bytes, timeout: float = TIMEOUT) -> None:
    """Sends a message. Raises Unavailable unless the receiver accepts the message."""
    from swarm.http import client as http  # only managers that send need it

    check_url(url)
    try:
        async with asyncio.timeout(timeout):
            response = await http.fetch(
                "POST", url, {"Content-Type": "application/json; charset=utf-8"}, body, max_body=0
            )
    except TimeoutError:
        raise Unavailable(f"{redacted_url(url)} did not answer within {timeout:g} s") from None
    except http.NotHttp:
        raise Unavailable(f"{redacted_url(url)} does not speak HTTP; check the scheme and the port") from None
    except http.HttpError as error:
        raise Unavailable(f"{redacted_url(url)} cannot be reached: {error}") from None
    if 300 <= response.status < 400:
        raise Unavailable(f"{redacted_url(url)} redirects to another address (HTTP {response.status}); use that one")
    if not 200 <= response.status < 300:
        raise Unavailable(f"{redacted_url(url)} refused the message (HTTP {response.status})")
