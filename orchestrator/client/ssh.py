"""Runs the user's own `ssh`, and forwards the sockets of another host to this machine through it.

One `ssh` forwards the sockets of the manager and of `swarmd` into a private directory. Commands then work as on that host. Both
`ssh` and the directory go away when this process exits, also if it is killed.
"""

from __future__ import annotations

import contextlib
import os
import platform
import re
import socket
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm.errors import FailedPrecondition, InvalidArgument, Unavailable
from swarm.names import CONTROL_SOCKET, NODE_SOCKET

TIMEOUT = 30  # seconds for the host to respond; it does not limit a password prompt
FAILOVER_TIMEOUT = 5  # the same, if there are other hosts to try
FAILED = 255  # the exit code of ssh for its own errors
SESSION_OPTIONS = ("-T", "-o", "RemoteCommand=none")  # the user's settings for interactive logins do not apply
_IPV6 = r"(?:[0-9a-fA-F]{0,4}:){2,7}[0-9a-fA-F.]*"  # as for ssh itself, it needs brackets only before a port
_ADDRESS = re.compile(
    rf"ssh://(?:(?P<user>\w[\w.@-]*)@)?(?P<host>{_IPV6}|\[[0-9a-fA-F:.]+\]|\w[\w.-]*)"
    r"(?::(?P<port>\d{1,5}))?(?P<path>/[\w./-]*)?",
    re.ASCII,
)
# The path of a socket has at most 104 bytes on macOS, and ssh gives `:` and `%` in it a meaning.
_USABLE_FOR_SOCKETS = re.compile(r"[\w./-]{1,60}", re.ASCII)
_READY = "swarm-is-connected"
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))  # RFC 9113, 3.4


@dataclass(frozen=True)
class Destination:
    options: tuple[str, ...]  # of ssh
    host: str
    run_directory: str

    @property
    def command(self) -> str:
        """What the user types to log in."""
        return " ".join(("ssh", *self.options, self.host))


def parse(address: str) -> Destination:
    """Raises InvalidArgument."""
    found = _ADDRESS.fullmatch(address)
    if found is None or not 0 < int(found["port"] or 22) < 65536:
        raise InvalidArgument(f"--host {address} is no address for ssh; write ssh://[USER@]HOST[:PORT][/RUN-DIRECTORY]")
    options = [word for flag, key in (("-l", "user"), ("-p", "port")) if found[key] for word in (flag, found[key])]
    return Destination(tuple(options), found["host"].strip("[]"), (found["path"] or "").rstrip("/") or "/run/swarm")


class Connection:
    """An `ssh` that stays logged in until it is closed or this process exits. `directory` is for its sockets."""

    def __init__(self, destination: Destination) -> None:
        if platform.system() == "Windows":
            raise FailedPrecondition("swarmctl cannot use ssh on Windows; install and run it in WSL")
        self.destination = destination
        usable = _USABLE_FOR_SOCKETS.fullmatch(tempfile.gettempdir())
        self.directory = Path(tempfile.mkdtemp(prefix="swarm-ssh-", dir=None if usable else "/tmp"))
        self._ssh: subprocess.Popen[bytes] | None = None
        self._remover = subprocess.Popen(  # its input closes when this process exits
            ["sh", "-c", 'read -r _; rm -rf "$0"', self.directory],
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip

    @property
    def is_open(self) -> bool:
        return self._ssh is not None and self._ssh.poll() is None

    def open(self, options: Sequence[str], *, ask: bool = True, timeout: int = TIMEOUT) -> None:
        """Without `ask`, neither `ssh` nor that of a jump host can ask the user a question.

        Raises FailedPrecondition if a host key or the login was refused, and Unavailable for other failures."""
        far, log = self.destination, self.directory / "log"
        words = ["ssh", *SESSION_OPTIONS, *far.options, *options, *(() if ask else ("-o", "BatchMode=yes"))]
        words += ["-o", f"ConnectTimeout={timeout}", "-o", "ServerAliveInterval=10"]
        with log.open("wb") as errors:  # ssh asks its questions on the terminal itself
            ssh = self._ssh = subprocess.Popen(  # Ctrl-C is for the command, which may still have something to send
                ["sh", "-c", 'trap "" INT; exec "$@"', "sh", *words, "--", far.host, f"echo {_READY}; exec cat"],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, start_new_session=not ask,
                env=None if ask else {**os.environ, "SSH_ASKPASS_REQUIRE": "never"},
            )  # fmt: skip
        try:
            answer = ""
            for line in ssh.stdout or ():
                if _READY.encode() in line:
                    return
                answer = line.decode(errors="replace").strip() or answer
            with contextlib.suppress(subprocess.TimeoutExpired):
                if answer and ssh.wait(timeout) != FAILED:  # cloud images name the right user in this way
                    raise Unavailable(f"the host ended the login with {answer!r}; `{far.command}` must work first")
            raise _failure(log.read_text(errors="replace"), far)
        except BaseException:
            with ssh:
                ssh.terminate()
            raise

    def close(self) -> None:
        if self._ssh is not None:
            with self._ssh as ssh:
                ssh.terminate()
        self._remover.communicate()


def _failure(log: str, far: Destination) -> FailedPrecondition | Unavailable:
    advice = f"`{far.command}` must work first"
    if "Host key verification failed" in log:
        what = "has changed" if "HAS CHANGED" in log else "is not known"
        return FailedPrecondition(f"the host key {what}; {advice}")
    # If a jump host fails, its reason comes before the news that the connection closed.
    lines = [line.strip().rstrip(".") for line in log.splitlines() if line.strip()]
    reasons = [line for line in lines if not re.search("Connection closed by|stdio forwarding failed", line)]
    said = (reasons or lines or ["ssh exited"])[-1]
    return (FailedPrecondition if "Permission denied" in said else Unavailable)(f"{said}; {advice}")


class _Tunnel:
    def __init__(self, address: str) -> None:
        self._address, self.connection = address, Connection(parse(address))
        self._live: dict[str, Path] = {}

    def sockets(self, timeout: int) -> dict[str, Path]:
        here, there = self.connection.directory, self.connection.destination.run_directory
        if not self.connection.is_open:
            # A shared connection would keep the forwarded sockets after this process.
            options = ["-o", "ControlPath=none", "-o", "StreamLocalBindUnlink=yes"]
            for name in (CONTROL_SOCKET, NODE_SOCKET):
                options += ["-L", f"{here / name}:{there}/{name}"]
            try:
                self.connection.open(options, timeout=timeout)
            except (FailedPrecondition, Unavailable) as error:
                raise Unavailable(f"{self._address}: {error}") from None
            self._live = {}
        for name in {CONTROL_SOCKET, NODE_SOCKET} - set(self._live):
            if _answers(here / name):
                self._live[name] = here / name
        if not self._live:
            raise Unavailable(
                f"{self._address}: ssh works, but nothing answers in {there}; check that swarmd "
                "runs there, that the user is root or in the group swarm, and that sshd allows forwarding"
            )
        return dict(self._live)


def _answers(path: Path) -> bool:
    """Whether a gRPC server is at the far end. `ssh` itself accepts every connection."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(TIMEOUT)
        probe.connect(str(path))
        probe.sendall(_HTTP2_GREETING)
        return bool(probe.recv(1))
    return False


_tunnels: dict[str, _Tunnel] = {}
_lock = threading.Lock()


def sockets_of(addresses: Sequence[str]) -> tuple[str, dict[str, Path]]:
    """The first of the hosts that runs a manager, or else the first that answers, and the local paths of its sockets that
    have a server, by name. Raises InvalidArgument, Unavailable."""
    answered, failures = [], []
    with _lock:
        for address in sorted(addresses, key=lambda one: not (one in _tunnels and _tunnels[one].connection.is_open)):
            if address not in _tunnels:
                _tunnels[address] = _Tunnel(address)
            try:
                sockets = _tunnels[address].sockets(TIMEOUT if address == addresses[-1] else FAILOVER_TIMEOUT)
            except Unavailable as error:
                failures.append(error)
                continue
            if CONTROL_SOCKET in sockets:
                return address, sockets
            answered.append((address, sockets))
    if not answered:
        raise Unavailable("\n".join(map(str, failures)))
    return answered[0]
