"""Finds the Authorization header for a remote source: in its URL, or in the build secrets that Docker defines for it."""

import base64
from urllib.parse import unquote_to_bytes, urlsplit

from swarm.basics.errors import InvalidArgument
from swarm.text.decoding import decoded

from agent.images.build.client import BuildClient


async def for_download(url: str, client: BuildClient) -> str:
    """The Authorization header for a download. Empty if there are no credentials."""
    host = urlsplit(url).hostname
    if header := _from_url(url) or await _secret(client, f"HTTP_AUTH_HEADER_{host}"):
        return header
    token = await _secret(client, f"HTTP_AUTH_TOKEN_{host}")
    return token and f"Bearer {token}"


async def for_git(url: str, client: BuildClient) -> str:
    """The Authorization header for a Git repository. Empty if there are no credentials."""
    if header := _from_url(url):
        return header
    for suffix in (f".{urlsplit(url).netloc}", ""):
        if header := await _secret(client, f"GIT_AUTH_HEADER{suffix}"):
            return header
        if token := await _secret(client, f"GIT_AUTH_TOKEN{suffix}"):
            return _basic(f"x-access-token:{token}".encode())
    return ""


def origin(url: str) -> str:
    """The scheme, host and port."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


def _from_url(url: str) -> str:
    parts = urlsplit(url)
    if parts.username is None:
        return ""
    return _basic(unquote_to_bytes(f"{parts.username}:{parts.password or ''}"))


def _basic(credentials: bytes) -> str:
    return f"Basic {base64.b64encode(credentials).decode()}"


async def _secret(client: BuildClient, secret_id: str) -> str:
    text = decoded(await client.secret(secret_id) or b"", f"the secret {secret_id}").strip()
    if not (text.isascii() and text.isprintable()):
        raise InvalidArgument(f"the secret {secret_id} must be one line of ASCII text")
    return text
