"""Runs scripts on servers through the user's own `ssh`, with one connection for each server.

The login shell may be any shell, so it only gets one fixed command. That command starts `sh`, which reads the script from the
first line of its input. The password for `sudo` comes before that line, and the script's own input after it. So no text of
the user and no secret is on a command line.

Errors do not name the server. `fail` adds the names.
"""

import getpass
import os
import re
import shlex
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError, Unavailable

from orchestrator.client import ssh

PARALLEL = 8  # servers at a time; by default, sshd of a jump host drops logins if more than ten are under way
PASSWORD_ATTEMPTS = 3
UPLOAD_TIMEOUT = 1800.0  # seconds
WAKE_INTERVAL = 0.2  # seconds
_SHELL = """sh -c 'read -r line; eval "$(printf %b "$line")"'"""
_START = "swarm-script-starts"  # banners and the output of the login shell's own files come before it
_PREAMBLE = f"""echo {_START}; echo {_START} >&2
export LC_ALL=C.UTF-8 PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
unset SWARM_HOST SWARM_LAB SWARM_NODE; export SWARM_CONTEXT=default
set -e; umask 022; cd /
"""
# How sudo and sudo-rs refuse a user. A path such as /etc/sudoers is part of a warning about that file.
_FORBIDDEN = re.compile("(?<!/)sudoers|not allowed|may not run|afraid I can't do that")


class ScriptResult(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def reason(self) -> str:
        """Why the script failed."""
        return self.err.strip().rpartition("\n")[2].removeprefix("Error: ") or f"a command exited with code {self.code}"


class Server:
    """A host that ssh reaches. `name` is `[ssh://][USER@]HOST[:PORT]`. Raises InvalidArgument."""

    def __init__(self, name: str) -> None:
        self.name = name.removeprefix("ssh://")
        self.address = f"ssh://{self.name}"
        self.user = ""  # who logs in; known once it is connected
        try:
            self._destination = ssh.parse(self.address)
        except InvalidArgument:
            raise InvalidArgument(f"{name!r} is no destination for ssh; write [USER@]HOST[:PORT]") from None
        if "/" in self.name:
            raise InvalidArgument(f"{name!r} has a path; write [USER@]HOST[:PORT]")
        self._connection: ssh.SshConnection | None = None
        self._sudo = ""
        self._password = b""

    @property
    def uses_sudo(self) -> bool:
        return bool(self._sudo)

    def run(
        self,
        script: str | Sequence[str],
        *,
        root: bool = True,
        stdin: bytes = b"",
        timeout: float = 60.0,
        check: bool = True,
    ) -> ScriptResult:
        """Runs a script of `sh -e`, or a list of words. Raises Unavailable, DeadlineExceeded, and with `check`
        FailedPrecondition if the script fails."""
        text = _PREAMBLE + (script if isinstance(script, str) else shlex.join(script))
        line = re.sub(rb"[^ -~]|\\", lambda found: b"\\0%03o" % found[0][0], os.fsencode(text))
        sudo, password = (self._sudo, self._password) if root else ("", b"")
        result = self._call(sudo + _SHELL, password + line + b"\n" + stdin, timeout)
        if check and result.code:
            raise FailedPrecondition(result.reason)
        return result

    def login_address(self) -> str:
        """The IPv4 address of the name that ssh connects to, after the user's configuration. Empty if it has none here."""
        name = self._destination.hostname()
        try:
            return socket.gethostbyname(name) if name else ""
        except OSError, UnicodeError:
            return ""

    def upload(self, path: Path) -> str:
        """Copies a file into a new private directory, which the caller removes. Returns its path on the server."""
        data = path.read_bytes()
        script = f"""
            directory=$(mktemp -d /var/tmp/swarmctl.XXXXXX); file=$directory/{shlex.quote(path.name)}
            if cat >"$file" && [ "$(wc -c <"$file")" -eq {len(data)} ]; then printf %s "$file"
            else rm -r "$directory"; exit 1; fi"""
        return self.run(script, stdin=data, timeout=UPLOAD_TIMEOUT).out

    def _call(self, command: str, stdin: bytes, timeout: float) -> ScriptResult:
        if self._connection is None:
            raise Unavailable("the connection is closed")
        if not self._connection.is_open:
            self._open(ask=False)
        far = self._destination
        # Without the ProxyCommand, ssh would log in again by itself if the shared connection is gone.
        words = ["ssh", *ssh.SESSION_OPTIONS, *far.options, *self._sharing("no"), "-o", "ProxyCommand=false"]
        try:
            done = subprocess.run(
                [*words, "--", far.host, command], input=stdin, capture_output=True, timeout=timeout, check=False
            )
        except subprocess.TimeoutExpired:
            raise DeadlineExceeded(f"a command did not finish within {timeout:.0f} s") from None
        if done.returncode == ssh.FAILED or done.returncode < 0:
            raise Unavailable("the ssh connection broke")
        out, err = (data.decode(errors="replace").split(f"{_START}\n", 1)[-1] for data in (done.stdout, done.stderr))
        return ScriptResult(done.returncode, out, err)

    def _sharing(self, master: str) -> list[str]:
        assert self._connection is not None
        options = (f"ControlMaster={master}", "ControlPersist=no", "ClearAllForwardings=yes")
        return ["-S", str(self._connection.directory / "s"), *(word for one in options for word in ("-o", one))]

    def _open(self, *, ask: bool) -> None:
        self._connection = self._connection or ssh.SshConnection(self._destination)
        (self._connection.directory / "s").unlink(missing_ok=True)
        self._connection.open(self._sharing("yes"), ask=ask)

    def _close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _is_root(self) -> bool:
        """Whether scripts can run as root without a password."""
        number, self.user = self.run("id -u; id -un", root=False).out.split()
        if number == "0":
            return True
        if self.run("command -v sudo", root=False, check=False).code:
            raise FailedPrecondition(f"{self.user} is not root, and sudo is not installed; log in as root")
        self._sudo = "sudo -k -n "
        return self._admitted(self.run("true", check=False))

    def _accepts(self, password: str) -> bool:
        """Tries a password for sudo, and keeps it if it is right."""
        # -k: sudo always reads the password, so it never reaches the script.
        sudo, line = "sudo -k -S -p '' ", os.fsencode(password) + b"\n"
        if accepted := self._admitted(self._call(sudo + "sh -c true", line, 60.0)):
            self._sudo, self._password = sudo, line
        return accepted

    def _admitted(self, result: ScriptResult) -> bool:
        """Whether sudo ran the command. Raises FailedPrecondition if no password would help."""
        if result.code and _FORBIDDEN.search(result.err):
            raise FailedPrecondition(f"{self.user} may not run commands with sudo; log in as root")
        return not result.code


@contextmanager
def connected(servers: Sequence[Server]) -> Iterator[dict[Server, SwarmError]]:
    """Logs in to the servers, and yields the errors of those where scripts cannot run as root.

    The first attempts are parallel and silent. Then the user answers the questions of one server at a time."""
    try:
        _, failures = each(servers, lambda server: server._open(ask=False))
        for server, error in list(failures.items()):
            if isinstance(error, FailedPrecondition) and _has_terminal():
                try:
                    server._open(ask=True)
                    del failures[server]
                except SwarmError as again:
                    failures[server] = again
        is_root, refused = each([server for server in servers if server not in failures], Server._is_root)
        failures |= refused
        passwords: list[str] = []
        for server, root in is_root.items():
            if root:
                continue
            try:
                _find_password(server, passwords)
            except SwarmError as error:
                failures[server] = error
        yield failures
    finally:
        for server in servers:
            server._close()


def _find_password(server: Server, known: list[str]) -> None:
    """Tries the password that worked last, and then asks the user."""
    if known and server._accepts(known[-1]):
        return
    if not _has_terminal():
        raise FailedPrecondition(
            f"sudo wants a password from {server.user}, and there is no terminal to ask on; "
            "use a terminal, log in as root, or allow sudo without a password"
        )
    for _ in range(PASSWORD_ATTEMPTS):
        try:
            password = getpass.getpass(f"Password for sudo on {server.name}: ")
        except EOFError:
            break
        if server._accepts(password):
            known.append(password)
            return
    raise FailedPrecondition(f"sudo did not accept the password of {server.user}")


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True


def each[T](
    servers: Sequence[Server], work: Callable[[Server], T], *, parallel: int = PARALLEL
) -> tuple[dict[Server, T], dict[Server, SwarmError]]:
    """Calls `work` for the servers in parallel. Returns the results and the errors, both in the order of `servers`."""
    results: dict[Server, T] = {}
    errors: dict[Server, Exception] = {}
    slots = threading.Semaphore(parallel)

    def attempt(server: Server) -> None:
        with slots:
            try:
                results[server] = work(server)
            except Exception as error:  # noqa: BLE001 – returned or raised below
                errors[server] = error

    # After Ctrl-C, the threads of an executor would keep the process until their work is done.
    threads = [threading.Thread(target=attempt, args=(server,), daemon=True) for server in servers]
    for thread in threads:
        thread.start()
    for thread in threads:
        # A thread that is starting a process may receive the signal of Ctrl-C. Python acts on it when this one wakes.
        while thread.is_alive():
            thread.join(WAKE_INTERVAL)
    failures = {}
    for server in filter(errors.__contains__, servers):
        if not isinstance(error := errors[server], SwarmError):
            raise error
        failures[server] = error
    return {server: results[server] for server in servers if server in results}, failures


def fail(failures: Mapping[Server, SwarmError], advice: str) -> None:
    """If there are failures, raises one error of the first one's kind. It has `advice`, and a line for each server."""
    if failures:
        lines = [f"  {server.name}: {error}" for server, error in failures.items()]
        raise type(next(iter(failures.values())))("\n".join((advice, *lines)))
