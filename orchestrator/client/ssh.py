"""Runs the user's own `ssh`, and explains why a login failed."""

import contextlib
import os
import platform
import re
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InvalidArgument, Unavailable

TIMEOUT = 30  # seconds for the host to respond; it does not limit a password prompt
FAILED = 255  # the exit code of ssh for its own errors
SESSION_OPTIONS = ("-T", "-o", "RemoteCommand=none")  # the user's settings for interactive logins do not apply
_IPV6 = r"(?:[0-9a-fA-F]{0,4}:){2,7}[0-9a-fA-F.]*"  # as for ssh itself, it needs brackets only before a port
_ADDRESS = re.compile(
    rf"ssh://(?:(?P<user>\w[\w.@-]*)@)?(?P<host>{_IPV6}|\[[0-9a-fA-F:.]+\]|\w[\w.-]*)"
    r"(?::(?P<port>\d{1,5}))?(?P<path>/[\w./-]*)?",
    re.ASCII,
)
# The path of a socket has at most 104 bytes on macOS, and ssh gives `:` and `%` in it a meaning.
_USABLE_FOR_SOCKETS = re.compile(r"[\w./-]{1,54}", re.ASCII)
_READY = "swarm-is-connected"


@dataclass(frozen=True)
class SshDestination:
    options: tuple[str, ...]  # of ssh
    host: str
    run_directory: str

    @property
    def command(self) -> str:
        """What the user types to log in."""
        return " ".join(("ssh", *self.options, self.host))

    def hostname(self) -> str:
        """The host's real name or address; `host` may be an alias. Empty if ssh does not say."""
        found = re.search(rb"^hostname (\S+)", self.settings(), re.MULTILINE)
        return found[1].decode(errors="replace") if found else ""

    def settings(self) -> bytes:
        """What the user's configuration says about the host, as `ssh -G` prints it. Empty if that fails."""
        words = ["ssh", "-G", *self.options, "--", self.host]
        try:
            return subprocess.run(words, input=b"", capture_output=True, timeout=TIMEOUT, check=True).stdout
        except OSError, subprocess.SubprocessError:
            return b""


def parse(address: str) -> SshDestination:
    """Parses an address that begins with `ssh://`. Raises InvalidArgument."""
    found = _ADDRESS.fullmatch(address)
    if found is None or not 0 < int(found["port"] or 22) < 65536:
        raise InvalidArgument(f"--host {address} is no address for ssh; write ssh://[USER@]HOST[:PORT][/RUN-DIRECTORY]")
    options = [word for flag, key in (("-l", "user"), ("-p", "port")) if found[key] for word in (flag, found[key])]
    return SshDestination(tuple(options), found["host"].strip("[]"), (found["path"] or "").rstrip("/") or "/run/swarm")


def socket_directory() -> Path:
    """The temporary directory, if `ssh` can have sockets below it. Raises FailedPrecondition."""
    if platform.system() == "Windows":
        raise FailedPrecondition("swarmctl cannot use ssh on Windows; install and run it in WSL")
    directory = tempfile.gettempdir()
    return Path(directory if _USABLE_FOR_SOCKETS.fullmatch(directory) else "/tmp")


class SshConnection:
    """An `ssh` that stays logged in until it is closed or this process exits. `directory` is for its sockets."""

    def __init__(self, destination: SshDestination) -> None:
        self.destination = destination
        self.directory = Path(tempfile.mkdtemp(prefix="swarm-ssh-", dir=socket_directory()))
        self._ssh: subprocess.Popen[bytes] | None = None
        self._remover = subprocess.Popen(  # its input closes when this process exits
            ["sh", "-c", 'read -r _; rm -rf "$0"', self.directory],
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip

    @property
    def is_open(self) -> bool:
        return self._ssh is not None and self._ssh.poll() is None

    def open(self, options: Sequence[str], *, ask: bool = True, timeout: int = TIMEOUT) -> None:
        """Logs in. Without `ask`, neither `ssh` nor that of a jump host can ask the user a question.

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


def _failure(log: str, far: SshDestination) -> FailedPrecondition | Unavailable:
    advice = f"`{far.command}` must work first"
    if "Host key verification failed" in log:
        what = "has changed" if "HAS CHANGED" in log else "is not known"
        return FailedPrecondition(f"the host key {what}; {advice}")
    # If a jump host fails, its reason comes before the news that the connection closed.
    lines = [line.strip().rstrip(".") for line in log.splitlines() if line.strip()]
    reasons = [line for line in lines if not re.search("Connection closed by|stdio forwarding failed", line)]
    said = (reasons or lines or ["ssh exited"])[-1]
    return (FailedPrecondition if "Permission denied" in said else Unavailable)(f"{said}; {advice}")
