"""Keeps a user's login in a directory.

The directory has the files of `TlsFiles`, links to them by Docker's names, and the file `session`. That holds a login address
with the session's token.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.host import durable
from swarm.identity.keys import check_issued
from swarm.identity.peers import TlsFiles
from swarm.text.decoding import decoded

from orchestrator.client.login.addresses import LoginAddress, digest_of, parse_address

if TYPE_CHECKING:
    from swarm.v1.users_pb2 import LogInResponse


@dataclass(frozen=True)
class StoredLogin:
    directory: Path

    @property
    def _session(self) -> Path:
        return self.directory / "session"

    def exists(self) -> bool:
        """Whether the directory has a login. That of `swarmctl cert issue` has none."""
        return os.access(self._session, os.F_OK)

    def address(self) -> LoginAddress:
        """The stored login address, which has no token after a logout. Raises FailedPrecondition."""
        try:
            return parse_address(decoded(self._session.read_bytes(), str(self._session)))
        except (OSError, InvalidArgument) as error:
            raise FailedPrecondition(f"{self._session} cannot be read; log in again with a new invitation") from error

    def save(self, managers: tuple[str, ...], key_pem: bytes, response: LogInResponse) -> None:
        check_issued(key_pem, response.certificate_pem, response.ca_pem)
        files = TlsFiles(self.directory)
        with self._locked():
            files.write(key_pem, response.certificate_pem, response.ca_pem)
            for name, target in (("key.pem", files.key), ("cert.pem", files.certificate)):
                durable.link_atomically(self.directory / name, Path(target.name))
            self._write(LoginAddress(managers, digest_of(response.ca_pem), response.session_token))

    def forget(self) -> None:
        """Removes the token and the keys. The address stays, for the next login at an identity provider."""
        with self._locked():
            self._write(replace(self.address(), token=""))
            TlsFiles(self.directory).forget_former()
            TlsFiles(self.directory).key.resolve().unlink(missing_ok=True)

    def _write(self, address: LoginAddress) -> None:
        durable.write_atomically(self._session, f"{address}\n".encode())

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Locks the login's directory during the block, because several commands may renew at once."""
        try:
            durable.make_directory(self.directory, 0o700)
            with (self.directory / "lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                yield
        except OSError as error:
            raise FailedPrecondition(f"the login cannot be saved in {self.directory}: {error.strerror}") from error
