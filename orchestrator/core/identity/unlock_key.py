"""The unlock key of a swarm with autolock, as text in Docker Swarm's format: `SWMKEY-1-…`."""

import base64
import os

from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2

PREFIX = "SWMKEY-1-"
KEY_BYTES = 32


def text_of(key: bytes) -> str:
    """The key as text. Empty if there is no key."""
    return PREFIX + base64.b64encode(key).decode().rstrip("=") if key else ""


def parse(text: str) -> bytes:
    """The key from its text form. Raises InvalidArgument if the text is not an unlock key."""
    word = text.strip()
    try:
        key = base64.b64decode(word.removeprefix(PREFIX) + "=", validate=True)
    except ValueError:
        key = b""
    if not word.startswith(PREFIX) or len(key) != KEY_BYTES:
        raise InvalidArgument(
            f"this is not an unlock key, which begins with {PREFIX} and has {len(text_of(bytes(KEY_BYTES)))} characters; "
            "`swarmctl swarm unlock-key` on another manager prints it"
        )
    return key


def update_unlock_key(cluster: types_pb2.Cluster, *, rotate: bool = False) -> types_pb2.Cluster:
    """Creates the unlock key of `cluster` if autolock is on, and clears it if autolock is off.

    `rotate` replaces an existing key. `cluster` must be a copy, because it is modified."""
    if not cluster.spec.autolock:
        cluster.unlock_key = b""
    elif rotate or not cluster.unlock_key:
        cluster.unlock_key = os.urandom(KEY_BYTES)
    return cluster
