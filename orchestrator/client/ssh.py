"""Forwards the sockets of another host to this machine through the user's own `ssh`.

One `ssh` forwards the sockets of the manager and of `swarmd` into a private directory. Commands then work as on that host. Both
`ssh` and the directory go away when this process exits, also if it is killed.
"""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
import tempfile
import threading
from dataclasses import dataclass
from pathlib import Path

from swarm.errors import InvalidArgument, Unavailable
from swarm.names import CONTROL_SOCKET, NODE_SOCKET

TIMEOUT = 30  # seconds for the host to respond; it does not limit a password prompt
_ADDRESS = re.compile(
    r"ssh://(?:(?P<user>\w[\w.@-]*)@)?(?P<host>\w[\w.-]*|\[[0-9a-fA-F:.]+\])(?::(?P<port>\d{1,5}))?(?P<path>/[\w./-]*)?",
    re.ASCII,
)
_READY = "swarm-is-connected"
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))  # RFC 9113, 3.4


@dataclass(frozen=True)
class Destination:
    options: tuple[str, ...]  # of ssh
    host: str
    run_directory: str


def parse(address: str) -> Destination:
    """Raises InvalidArgument."""
    found = _ADDRESS.fullmatch(address)
    if found is None or not 0 < int(found["port"] or 22) < 65536:
        raise InvalidArgument(f"--host {address} is no address for ssh; write ssh://[USER@]HOST[:PORT][/RUN-DIRECTORY]")
    options = [word for flag, key in (("-l", "user"), ("-p", "port")) if found[key] for word in (flag, found[key])]
    return Destination(tuple(options), found["host"].strip("[]"), (found["path"] or "").rstrip("/") or "/run/swarm")


class _Tunnel:
    def __init__(self, address: str) -> None:
        self._address, self._destination = address, parse(address)
        self._directory = Path(tempfile.mkdtemp(prefix="swarm-ssh-"))
        self._ssh: subprocess.Popen[bytes] | None = None
        self._live: dict[str, Path] = {}
        self._remover = subprocess.Popen(  # its input closes when this process exits
            ["sh", "-c", 'read -r _; rm -rf "$0"', self._directory],
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip

    def sockets(self) -> dict[str, Path]:
        if self._ssh is None or self._ssh.poll() is not None:
            self._ssh, self._live = self._connect(), {}
        for name in {CONTROL_SOCKET, NODE_SOCKET} - set(self._live):
            if _answers(self._directory / name):
                self._live[name] = self._directory / name
        if not self._live:
            raise Unavailable(
                f"{self._address}: ssh works, but nothing answers in {self._destination.run_directory}; check that swarmd "
                "runs there, that the user is root or in the group swarm, and that sshd allows forwarding"
            )
        return dict(self._live)

    def _connect(self) -> subprocess.Popen[bytes]:
        far = self._destination
        words = ["ssh", "-T", *far.options]
        # A shared connection would keep the forwarded sockets after this process.
        for option in ("ControlPath=none", "StreamLocalBindUnlink=yes", f"ConnectTimeout={TIMEOUT}"):
            words += ["-o", option]
        for name in (CONTROL_SOCKET, NODE_SOCKET):
            words += ["-L", f"{self._directory / name}:{far.run_directory}/{name}"]
        words += ["-o", "ServerAliveInterval=10", "--", far.host, f"echo {_READY}; exec cat"]
        log = self._directory / "log"
        with log.open("wb") as errors:  # ssh asks its questions on the terminal itself
            ssh = subprocess.Popen(  # Ctrl-C is for the command, which may still have something to send
                ["sh", "-c", 'trap "" INT; exec "$@"', "sh", *words],
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors,
            )  # fmt: skip
        try:
            if any(_READY.encode() in line for line in ssh.stdout or ()):
                return ssh
            said = log.read_text(errors="replace").strip().rpartition("\n")[2].rstrip(".") or "ssh exited"
            raise Unavailable(f"{self._address}: {said}; `{' '.join(('ssh', *far.options, far.host))}` must work first")
        except BaseException:
            with ssh:
                ssh.terminate()
            raise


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


def sockets_of(address: str) -> dict[str, Path]:
    """The local paths of the host's sockets that have a server, by name. Raises InvalidArgument, Unavailable."""
    with _lock:
        if address not in _tunnels:
            _tunnels[address] = _Tunnel(address)
        return _tunnels[address].sockets()
