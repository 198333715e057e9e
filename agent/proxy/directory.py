"""The proxy's files. They contain private keys, so they are in memory, and only root can read them.

HAProxy reads them before it gives up its privileges. The functions block, and raise OSError.
"""

import hashlib
import os
import shutil
import ssl
from collections.abc import Mapping
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.host import linux
from swarm.specs.https.secrets import pem_of

from agent.host import mounting
from agent.host.disk import text_or_empty
from agent.proxy.configuration import CHROOT, MAIN, PAGE_SUFFIX, certificate_file

_APPLIED = "applied"  # says which process runs with which files; it is missing while they may differ


class ProxyDirectory:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._written: Mapping[str, str] = {}

    def has_configuration(self) -> bool:
        return (self.path / MAIN).exists()

    def write(self, files: Mapping[str, str]) -> None:
        """Writes the files that changed, and removes the certificates and pages that are not among them."""
        certificates = self.path / certificate_file("")
        self.path.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not self.path.is_mount():
            mounting.mount_memory(self.path)
        certificates.mkdir(exist_ok=True)
        (self.path / CHROOT).mkdir(exist_ok=True)
        (self.path / CHROOT).chmod(0o711)
        (self.path / _APPLIED).unlink(missing_ok=True)
        before, self._written = self._written, {}
        # A file is written after those that it names, so that HAProxy can start at any time.
        for name in sorted(files, key=lambda name: ("/" not in name, name == MAIN)):
            if before.get(name) != files[name]:
                self._replace(name, files[name])
        for file in certificates.iterdir():
            if certificate_file(file.name) not in files:
                file.unlink()
        for file in self.path.glob(f"*{PAGE_SUFFIX}"):
            if file.name not in files:
                file.unlink()
        self._written = files

    def mark_applied(self, pid: int, files: Mapping[str, str]) -> None:
        self._replace(_APPLIED, _stamp(pid, files))

    def is_applied(self, pid: int, files: Mapping[str, str]) -> bool:
        return text_or_empty(self.path / _APPLIED) == _stamp(pid, files)

    def remove(self) -> None:
        self._written = {}
        if self.path.is_mount():
            mounting.unmount(self.path)
        shutil.rmtree(self.path, ignore_errors=True)

    def _replace(self, name: str, text: str) -> None:
        new = self.path / "new"
        new.touch(mode=0o600)
        new.write_bytes(text.encode())
        new.replace(self.path / name)


def _stamp(pid: int, files: Mapping[str, str]) -> str:
    digest = hashlib.sha256()
    for name, text in sorted(files.items()):
        digest.update(f"{name}\0{text}\0".encode())
    return f"{pid} {digest.hexdigest()}"


def usable_pem(data: bytes) -> str:
    """A chain and its key without other text. Raises InvalidArgument if OpenSSL, which HAProxy uses, refuses them."""
    pem = pem_of(data)
    with os.fdopen(linux.memfd_create("certificate"), "wb", buffering=0) as file:
        file.write(pem)
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(f"/proc/self/fd/{file.fileno()}", password="")
        except ssl.SSLError as error:
            raise InvalidArgument(f"OpenSSL refuses the certificate or its key ({error.reason or 'bad PEM'})") from None
    return pem.decode()
