"""This manager's keys on disk: the key of its certificate, and the key that encrypts its log.

Normally both are in `certificates/`, where only root can read them. With autolock, the file `manager.locked` there
holds both, encrypted with the swarm's unlock key. The plain keys are then only in this process's memory.

The node's agent must work while its manager is locked. So it then has its own key, with a worker's certificate.

The writes below are ordered so that the manager can restart after an interruption at any point. It then repeats `lock`
or `unlock`.
"""

import base64
import json
import logging
from dataclasses import dataclass, replace
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.host import durable
from swarm.host.paths import exists, is_dir
from swarm.identity.peers import Role, TlsFiles, TlsMaterial

from orchestrator.core.raft.sealing import DecryptionFailed, Sealer
from orchestrator.manager.options import ManagerPaths

log = logging.getLogger(__name__)

_CONTEXT = b"manager.locked"

type Position = tuple[int, int]  # epoch and version of the cluster object that contained the unlock key


@dataclass(frozen=True)
class _Locked:
    """The content of `manager.locked`, and the unlock key that encrypts it."""

    unlock_key: bytes
    position: Position
    data_key: bytes
    tls: TlsMaterial

    def sealed(self) -> bytes:
        tls = self.tls
        fields = {
            "epoch": self.position[0],
            "version": self.position[1],
            "data_key": base64.b64encode(self.data_key).decode(),
            "tls": [pem.decode() for pem in (tls.key, tls.certificate, tls.ca)],
        }
        return Sealer(self.unlock_key).seal(json.dumps(fields).encode(), _CONTEXT)

    @classmethod
    def opened(cls, data: bytes, unlock_key: bytes) -> _Locked:
        """Decrypts the file's content. Raises DecryptionFailed if the key is wrong."""
        fields = json.loads(Sealer(unlock_key).open(data, _CONTEXT))
        tls = TlsMaterial(*(pem.encode() for pem in fields["tls"]))
        position = fields.get("epoch", 0), fields["version"]
        return cls(unlock_key, position, base64.b64decode(fields["data_key"]), tls)


def data_key(paths: ManagerPaths) -> Path | None:
    """The path of the key, or None if there is a log without a key. A new log creates the key at this path.

    The key is never replaced. It is stored beside the node's key, so that a copy of the log alone reveals nothing. A new key
    could not decrypt an existing log, and would hide that the right key is missing. Without a key, opening an encrypted log
    fails with an error, and an unencrypted log stays unencrypted."""
    key = paths.data_key
    return key if exists(key) or not has_log(paths) else None


def has_log(paths: ManagerPaths) -> bool:
    """Whether this host has a manager's log."""
    return is_dir(paths.raft) and any(path.suffix in (".journal", ".snapshot") for path in paths.raft.iterdir())


class CertificateSource:
    """Provides the newest key, certificate and CA certificate from the agent's files when it is called.

    The agent replaces the files in one step (`TlsFiles`). Each new connection checks whether they changed, which takes
    microseconds. So a renewal needs no restart."""

    def __init__(self, files: TlsFiles) -> None:
        """Raises FailedPrecondition if there is no certificate."""
        self._files = files
        self._identity = self._stat()  # before reading, so that a replacement during the read is noticed later
        self._material = files.read()

    def __call__(self) -> TlsMaterial:
        """The newest certificate, or the last good one if the files cannot be read now."""
        try:
            identity = self._stat()
            if identity != self._identity:
                self._material, self._identity = self._files.read(), identity
                log.info("the certificate was replaced by its agent")
        except FailedPrecondition as error:
            log.warning("the renewed certificate cannot be read, the last one stays in use: %s", error)
        return self._material

    def _stat(self) -> tuple[int, int]:
        path = self._files.certificate
        try:
            status = path.stat()
        except OSError as error:
            raise FailedPrecondition(f"the certificate cannot be read: {path}: {error.strerror}") from error
        return status.st_ino, status.st_mtime_ns


class ManagerKeys:
    """Provides the newest key, certificate and CA certificate when it is called.

    `read` and `write` serve the certificate renewal."""

    def __init__(self, paths: ManagerPaths, unlock_key: bytes = b"") -> None:
        """Raises FailedPrecondition if this host has no certificate, InvalidArgument if `unlock_key` is wrong."""
        self._paths = paths
        self._locked = self._open(unlock_key) if unlock_key else None
        self._plain = CertificateSource(paths.certificates)

    def _open(self, unlock_key: bytes) -> _Locked:
        path = self._paths.certificates.locked_manager
        try:
            return _Locked.opened(path.read_bytes(), unlock_key)
        except OSError as error:
            raise FailedPrecondition(f"{path}: {error.strerror}") from error
        except DecryptionFailed:
            raise InvalidArgument(
                "this is not the unlock key that this manager was locked with; if the key was rotated while the manager was "
                "down, use the one from before"
            ) from None

    def __call__(self) -> TlsMaterial:
        locked = self._locked
        return locked.tls if locked is not None else self._plain()

    read = __call__

    def write(self, key_pem: bytes, certificate_pem: bytes, ca_pem: bytes) -> None:
        """Stores a renewed certificate if the manager is locked. Otherwise the agent renews and stores it."""
        if self._locked is not None:
            self._keep(replace(self._locked, tls=TlsMaterial(key_pem, certificate_pem, ca_pem)))

    def _keep(self, locked: _Locked) -> None:
        durable.write_atomically(self._paths.certificates.locked_manager, locked.sealed())
        self._locked = locked

    @property
    def log_key(self) -> Path | bytes | None:
        """The value for `RaftConfig.data_key`."""
        return self._locked.data_key if self._locked is not None else data_key(self._paths)

    @property
    def locked_at(self) -> Position | None:
        """Which cluster object the unlock key was taken from. None if the keys are not locked."""
        return self._locked.position if self._locked is not None else None

    @property
    def agent_needs_certificate(self) -> bool:
        """Whether the agent's files still hold the manager's certificate."""
        return self._paths.certificates.read().peer.role is Role.MANAGER

    def lock(self, unlock_key: bytes, position: Position, agent: TlsMaterial | None) -> None:
        """Encrypts this manager's keys on disk with `unlock_key` and removes their plain copies.

        `agent` is the agent's new key and certificate. It is needed if `agent_needs_certificate` is set.
        """
        certificates = self._paths.certificates
        if self._locked is None:
            self._keep(_Locked(unlock_key, position, self._paths.data_key.read_bytes(), certificates.read()))
        elif (self._locked.unlock_key, self._locked.position) != (unlock_key, position):
            self._keep(replace(self._locked, unlock_key=unlock_key, position=position))
        if agent is not None:
            certificates.write(agent.key, agent.certificate, agent.ca)
            certificates.forget_former()
        durable.remove(self._paths.data_key)

    def unlock(self) -> None:
        """Stores the keys in plain form again."""
        locked, certificates = self._locked, self._paths.certificates
        if locked is None:
            return
        durable.write_atomically(self._paths.data_key, locked.data_key)
        certificates.write(locked.tls.key, locked.tls.certificate, locked.tls.ca)
        durable.remove(certificates.locked_manager)
        self._locked = None
