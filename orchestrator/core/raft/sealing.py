"""Encrypts a member's Raft log and snapshots with its own key (AES-256-GCM). The key is kept beside the node's private key.

So a copied state directory reveals nothing without the key, and any change to it is detected. To *seal* data is to encrypt
and authenticate it. Each record and each block of a snapshot is sealed separately, and its `context` (GCM's associated data)
names its position, so it cannot be decrypted at another position. Members have different keys, so data is decrypted before it
is sent and encrypted again on arrival; TLS protects it on the way. Files that were written without a key stay readable.
"""

import contextlib
import os
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.host.durable import write_atomically
from swarm.host.paths import exists

KEY_BYTES = 32
_NONCE_BYTES = 12
OVERHEAD_BYTES = _NONCE_BYTES + 16


class DecryptionFailed(InternalError):
    """Data was encrypted with a key that this member does not have."""


class Sealer:
    """Encrypts and decrypts with one key."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)

    def seal(self, data: bytes, context: bytes) -> bytes:
        nonce = os.urandom(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, data, context)

    def open(self, data: bytes, context: bytes) -> bytes:
        """Decrypts `data`. Raises DecryptionFailed if the key or the context is wrong."""
        if len(data) >= OVERHEAD_BYTES:
            with contextlib.suppress(InvalidTag):
                return self._cipher.decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], context)
        raise DecryptionFailed(
            "it is encrypted with another data key than this manager has; put the right key file back (certificates/raft.key)"
        )


def open_sealed(sealer: Sealer | None, data: bytes, context: bytes) -> bytes:
    """Decrypts `data`. Raises DecryptionFailed if the key is wrong or missing."""
    if sealer is None:
        raise DecryptionFailed(
            "it is encrypted, and this manager has no data key; put the key file back (certificates/raft.key)"
        )
    return sealer.open(data, context)


def load_or_create_sealer(path: Path | bytes | None) -> Sealer | None:
    """Returns a `Sealer` for `path`, which is either a key file or the key's bytes. Returns None if `path` is None.

    A missing key file is created with a random key. Raises FailedPrecondition if the file has the wrong size.
    """
    if path is None:
        return None
    if isinstance(path, bytes):
        return Sealer(path)
    if not exists(path):
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_atomically(path, os.urandom(KEY_BYTES))
    key = path.read_bytes()
    if len(key) != KEY_BYTES:
        raise FailedPrecondition(
            f"{path} is not a data key of {KEY_BYTES} bytes, so the Raft log cannot be decrypted; put the original file back"
        )
    return Sealer(key)
