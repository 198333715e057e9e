"""A node's private keys for the mesh, and its last status. They are in the run directory, so a reboot ends them.

No disk or backup has them, and a rebooted node needs the managers for its tasks anyway.
"""

import contextlib
import shutil
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.host.durable import write_atomically
from swarm.v1.types_pb2 import MeshStatus

from agent.network.mesh.wireguard import KEY_BYTES


@dataclass(frozen=True)
class KeyPair:
    private: bytes = field(repr=False)
    public: bytes


class KeyFiles:
    """The methods block, and raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def key(self, generation: int) -> KeyPair:
        """Creates the key if there is none."""
        from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey  # late: it takes memory

        path = self._directory / f"{generation}.key"
        if not path.exists() or path.stat().st_size != KEY_BYTES:
            self._write(path, X25519PrivateKey.generate().private_bytes_raw())
        private = path.read_bytes()
        return KeyPair(private, X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw())

    def keep_only(self, generations: Collection[int]) -> None:
        for path in self._directory.glob("*.key"):
            if path.stem not in map(str, generations):
                path.unlink()

    def last_status(self) -> MeshStatus:
        """The stored status, which a new agent reports at first.

        Without the keys in it, the other nodes would drop this one."""
        try:
            return MeshStatus.FromString((self._directory / "status").read_bytes())
        except FileNotFoundError, DecodeError:
            return MeshStatus()

    def save_status(self, status: MeshStatus) -> None:
        self._write(self._directory / "status", status.SerializeToString())

    def remove(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._directory)

    def _write(self, path: Path, data: bytes) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        write_atomically(path, data)
