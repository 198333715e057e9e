"""Forwards the sockets of another host's manager and `swarmd` to this machine. Commands then work as on that host.

A login takes about ten round trips, so commands share one: a control master of OpenSSH, which exits by itself when it has been
idle for a while. A command first checks that something answers through it, and otherwise logs in again. That one rule covers a
server that has rebooted, a laptop that has slept, and a user who has joined the group `swarm` since the login.
"""

import hashlib
import os
import re
import selectors
import socket
import stat
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InvalidArgument, Unavailable
from swarm.basics.names import CONTROL_SOCKET, NODE_SOCKET

from orchestrator.client import ssh

PERSIST_VARIABLE = "SWARM_SSH_PERSIST"
PERSIST, MAX_PERSIST = 300, 86_400  # seconds for which an idle connection stays open
FAILOVER_TIMEOUT = 5  # seconds for a host to respond, if there are other hosts to try
REUSE_TIMEOUT = 1.5  # the same for the connection of an earlier command, which is tried twice
_LOCK_POLL = 0.05  # seconds
_SOCKETS = frozenset((CONTROL_SOCKET, NODE_SOCKET))
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))  # RFC 9113, 3.4


class _Tunnel:
    """This process's use of the shared connection to one host."""

    def __init__(self, address: str) -> None:
        self._far, self._persist = ssh.parse(address), _persist()
        settings = self._far.settings()
        user = re.search(r"^user (.+)", settings.decode(errors="replace"), re.MULTILINE)
        self.user = user[1] if user else ""
        # The settings count too, because an alias may now mean another host.
        self._directory = _private_path(address, settings, self._persist)
        self._master = self._directory / "s"
        self._hold: socket.socket | None = None
        self._live: set[str] = set()

    def sockets(self, timeout: int) -> dict[str, Path]:
        """The local sockets that lead to the host, by name.

        It logs in if necessary. Raises FailedPrecondition, Unavailable."""
        if self._hold is not None and self._attach():
            self._live |= self._answering(_SOCKETS - self._live, ssh.TIMEOUT)
        elif not self._reuse() or self._live != _SOCKETS:
            with _locked(self._directory, timeout):
                if not self._reuse():  # another command may have been logging in
                    self._log_in(timeout)
                    self._live = self._answering(_SOCKETS, ssh.TIMEOUT)
        if not self._live:
            raise Unavailable(
                f"ssh works, but nothing answers in {self._far.run_directory}; check that swarmd "
                "runs there, that the user is root or in the group swarm, and that sshd allows forwarding"
            )
        return {name: self._directory / name for name in self._live}

    def release(self) -> None:
        if self._hold is not None:
            self._hold.close()
        self._hold = None

    def _reuse(self) -> bool:
        self._live = self._answering(_SOCKETS, REUSE_TIMEOUT) if self._attach() else set()
        return bool(self._live)

    def _attach(self) -> bool:
        """Whether a master runs. It is not idle while this process is connected to it."""
        earlier, self._hold = self._hold, _connect(self._master)
        if earlier is not None:
            earlier.close()
        return self._hold is not None

    def _log_in(self, timeout: int) -> None:
        if self._hold is not None:
            self._control("stop")  # it may only be slow, so let other commands finish with it
        self._master.unlink(missing_ok=True)
        # The user's own forwardings would keep their ports after the command.
        options = ["-S", str(self._master), "-o", "ClearAllForwardings=yes", "-o", "StreamLocalBindUnlink=yes"]
        options += ["-o", "ControlMaster=yes", "-o", f"ControlPersist={self._persist}"]
        with closing(ssh.SshConnection(self._far)) as connection:
            connection.open(options, timeout=timeout)
            self._attach()
        there = self._far.run_directory
        self._control("forward", *(f"-L{self._directory / name}:{there}/{name}" for name in _SOCKETS))

    def _control(self, command: str, *options: str) -> None:
        """Sends a command to the master. If it fails, the next probe shows that."""
        words = ["ssh", "-F", os.devnull, "-S", str(self._master), "-O", command, *options, "--", self._far.host]
        with suppress(subprocess.TimeoutExpired):
            subprocess.run(words, input=b"", capture_output=True, timeout=ssh.TIMEOUT, check=False)

    def _answering(self, names: Iterable[str], timeout: float) -> set[str]:
        """The sockets with a gRPC server at the far end, in one round trip. `ssh` itself accepts every connection."""
        found = set()
        with ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            for name in names:
                if probe := _connect(self._directory / name, _HTTP2_GREETING):
                    selector.register(stack.enter_context(probe), selectors.EVENT_READ, name)
            while selector.get_map() and (ready := selector.select(timeout)):
                timeout = ssh.TIMEOUT  # the connection works, so wait for a slow server
                for key, _ in ready:
                    selector.unregister(key.fd)
                    with suppress(OSError):
                        if os.read(key.fd, 1):
                            found.add(key.data)
        return found


def _connect(path: Path, greeting: bytes = b"") -> socket.socket | None:
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.settimeout(ssh.TIMEOUT)
        connection.connect(str(path))
        connection.sendall(greeting)
    except OSError:
        connection.close()
        return None
    return connection


@contextmanager
def _locked(directory: Path, timeout: float) -> Iterator[None]:
    """Locks the directory during the block, so that commands that start together log in once."""
    import fcntl  # Windows lacks it, and must get as far as its refusal

    directory.mkdir(exist_ok=True)
    deadline = time.monotonic() + timeout
    with (directory / "lock").open("w") as file:
        while True:
            with suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            if time.monotonic() > deadline:
                raise Unavailable("another swarmctl is still logging in there; answer its prompt, or try again")
            time.sleep(_LOCK_POLL)
        yield


def _persist() -> int:
    text = os.environ.get(PERSIST_VARIABLE) or str(PERSIST)
    with suppress(ValueError):
        if 0 <= int(text) <= MAX_PERSIST:
            return max(1, int(text))  # to ssh, 0 means for ever
    raise InvalidArgument(f"{PERSIST_VARIABLE} is {text!r}; write a number of seconds from 0 to {MAX_PERSIST}")


def _private_path(*key: object) -> Path:
    """The same path for the same key, in a directory that only this user can enter."""
    directory = ssh.socket_directory() / f"swarm-{os.geteuid()}"
    with suppress(FileExistsError):
        directory.mkdir(mode=0o700)
    found = directory.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise FailedPrecondition(
            f"{directory} is for your ssh connections, but is not private; remove it, or set TMPDIR"
        )
    return directory / hashlib.sha256(repr(key).encode()).hexdigest()[:12]


_tunnels: dict[str, _Tunnel] = {}
_lock = threading.Lock()


def sockets_of(addresses: Sequence[str]) -> tuple[str, dict[str, Path]]:
    """A host that runs a manager, or else the first that answers, and the local paths of its sockets that have a server, by
    name. It tries the last working manager first. Raises InvalidArgument, FailedPrecondition, Unavailable."""
    answered, failures = [], []
    with _lock:
        record, last = _private_path(*addresses), ""
        with suppress(OSError):
            last = record.read_text(errors="replace")
        ordered = sorted(addresses, key=lambda one: one != last)
        for address in ordered:
            if address not in _tunnels:
                _tunnels[address] = _Tunnel(address)
            try:
                sockets = _tunnels[address].sockets(ssh.TIMEOUT if address == ordered[-1] else FAILOVER_TIMEOUT)
            except (FailedPrecondition, Unavailable) as error:
                failures.append(f"{address}: {error}")
                continue
            if CONTROL_SOCKET in sockets:
                if address != ordered[0]:
                    record.write_text(address)
                return address, sockets
            answered.append((address, sockets))
    if not answered:
        raise Unavailable("\n".join(failures))
    return answered[0]


def forget_answers() -> None:
    """Makes `sockets_of` probe again, as in a new command. A host may have rebooted, or lost its manager."""
    with _lock:
        for tunnel in _tunnels.values():
            tunnel.release()


def user_of(address: str) -> str:
    """The name under which ssh logs in at an address that `sockets_of` returned. Empty if ssh does not say."""
    return _tunnels[address].user
