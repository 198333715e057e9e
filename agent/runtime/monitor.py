"""Starts a container's monitor, conmon. Each container has one.

conmon calls the OCI runtime, writes the container's log and records its exit code. It runs in the background and
survives the agent.

Two pipes connect us with conmon. On the first it reports the container's pid, or an error, as one line of JSON. On the
second it waits until we have moved it out of the agent's cgroup.
"""

import asyncio
import contextlib
import json
import os
import re
import select
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.basics.errors import (
    CommandNotExecutable,
    CommandNotFound,
    DeadlineExceeded,
    FailedPrecondition,
    InternalError,
    ResourceExhausted,
    SwarmError,
)
from swarm.host.process import missing_program

from agent.host import processes

if TYPE_CHECKING:
    from agent.runtime.interface import ContainerSettings  # the holder imports this module, but few others

CREATE_TIMEOUT = 60.0  # seconds; usually it takes 0.05, but an overloaded host is slower
KILL_TIMEOUT = 10.0
POLL_PERIOD = 1.0  # seconds between checks of a monitor that has not reported yet
MAX_REPORT = 64 * 1024  # bytes of the monitor's report

_FRAMED = re.compile(r'^time="[^"]*" level=\w+ msg="((?:[^"\\]|\\.)*)', re.MULTILINE)
# Docker's clients match on runc's messages.
_CRUN_TO_RUNC = (
    (
        re.compile(r"executable file `([^/]*)` not found in \$PATH: .*"),
        r'exec: "\1": executable file not found in $PATH',
    ),
    (re.compile(r"executable file `(.*)` not found(?: in \$PATH)?: .*"), r'exec: "\1": no such file or directory'),
    (re.compile(r"cannot find `` in \$PATH.*"), 'exec: "": executable file not found in $PATH'),
    (
        re.compile(r"the path `(.*)` (?:exists but it is not executable|is not a regular file).*"),
        r'exec: "\1": permission denied',
    ),
    (re.compile(r"cannot open `(.*)`: Permission denied"), r'exec: "\1": permission denied'),
    (re.compile(r"open executable: .*"), "exec: permission denied"),
)


@dataclass(frozen=True)
class MonitorFiles:
    """The paths of one container's files."""

    bundle: Path  # on disk: config.json, the exit code and the monitor's notes
    run: Path  # pid files; a reboot removes them

    @cached_property
    def configuration(self) -> Path:
        return self.bundle / "config.json"

    @cached_property
    def container_pid(self) -> Path:
        return self.run / "pid"

    @cached_property
    def monitor_pid(self) -> Path:
        return self.run / "monitor.pid"

    @cached_property
    def stderr(self) -> Path:
        """The monitor's own error output."""
        return self.run / "monitor.log"

    @cached_property
    def socket(self) -> Path:
        """Where the monitor serves the container's standard streams."""
        return self.bundle / "attach"

    @cached_property
    def control(self) -> Path:
        return self.bundle / "ctl"

    @cached_property
    def rotation(self) -> Path:
        """The limits of the log."""
        return self.bundle / "rotation.json"

    @cached_property
    def shared_memory(self) -> Path:
        """What the container has at /dev/shm if others may join its IPC namespace. Else it does not exist."""
        return self.run / "shm"

    @cached_property
    def without_namespace(self) -> Path:
        """A file that exists if the container has no process namespace of its own.

        Such a namespace would kill all its processes when it exits."""
        return self.bundle / "shares-processes"

    def exit_code(self, container_id: str) -> Path:
        return self.bundle / container_id

    @cached_property
    def exit_code_in_memory(self) -> Path:
        """The file in the run directory with the exit code, which the monitor writes first.

        It is the only one if the disk is full."""
        return self.run / "exit"


def arguments(
    files: MonitorFiles,
    settings: ContainerSettings,
    limit: int,
    *,
    conmon: Path,
    runtime: Path,
    runtime_arguments: Sequence[str],
) -> list[str]:
    """Returns the command line of a container's monitor. It starts a new log file at `limit` bytes; 0 discards the output."""
    name = settings.id
    words: list[str] = [
        *(str(conmon), "--api-version", "1", "--cid", name, "--cuuid", name, "--name", name),
        *("--runtime", str(runtime), "--bundle", str(files.bundle)),
        *("--container-pidfile", str(files.container_pid), "--conmon-pidfile", str(files.monitor_pid)),
        *("--persist-dir", str(files.run), "--exit-dir", str(files.bundle)),
        "--full-attach",  # the socket is in the bundle, whose path may be longer than that of a socket
        *("--log-path", f"k8s-file:{settings.log_path}" if limit else "none", "--log-size-max", str(limit or -1)),
        *("--log-level", "error", "--no-sync-log"),  # syncing delays the exit; Docker does not do it either
    ]
    for argument in runtime_arguments:
        words.append(f"--runtime-arg={argument}")
    if settings.terminal:
        words.append("--terminal")
    if settings.stdin:
        words += ["--stdin"] if settings.stdin_once else ["--stdin", "--leave-stdin-open"]
    return words


async def start(words: Sequence[str], files: MonitorFiles, place: Callable[[int], None], group: str) -> int:
    """Starts the monitor, which creates the container. Returns the pid of the container's first process.

    `place` moves the monitor to its cgroup before it forks. If it raises OSError, the start fails.
    `group` is the container's cgroup.
    Raises DeadlineExceeded after a timeout, and the error from `explain` if the runtime fails.
    """
    report_read, report_write = os.pipe()
    try:
        go_read, go_write = os.pipe()
    except OSError:  # no free descriptors
        os.close(report_read)
        os.close(report_write)
        raise
    try:
        try:
            process = _spawn(words, files, report_write, go_read)
        finally:
            os.close(report_write)
            os.close(go_read)
        try:
            place(process.pid)
            with contextlib.suppress(BrokenPipeError):  # it has already failed; the report says why
                os.write(go_write, b"\0")
            async with asyncio.timeout(CREATE_TIMEOUT):
                report = await _report(report_read, files, group)
        except TimeoutError:
            raise DeadlineExceeded(
                f"the container was not created within {CREATE_TIMEOUT:g} s; the host may be overloaded"
            ) from None
        finally:
            _reap(process, files)
    finally:
        os.close(report_read)
        os.close(go_write)
    return _pid(report, files)


def _spawn(words: Sequence[str], files: MonitorFiles, report: int, go: int) -> subprocess.Popen[bytes]:
    with files.stderr.open("wb") as stderr:
        try:
            return subprocess.Popen(
                words,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                cwd=files.bundle,  # the monitor creates the file `oom` here if the container runs out of memory
                env={**os.environ, "_OCI_SYNCPIPE": str(report), "_OCI_STARTPIPE": str(go)},
                pass_fds=(report, go),
                start_new_session=True,
            )
        except FileNotFoundError as error:
            raise missing_program(words[0]) from error


def _reap(process: subprocess.Popen[bytes], files: MonitorFiles) -> None:
    """Reaps the monitor's first process. Kills it if the start was interrupted before the monitor wrote its pid file.

    After that it exits by itself.
    """
    if process.poll() is None and not files.monitor_pid.exists():
        process.kill()
    process.wait(timeout=KILL_TIMEOUT)


async def _report(descriptor: int, files: MonitorFiles, group: str) -> bytes:
    """Waits for the monitor's report.

    If the OCI runtime fails, the monitor first reads the runtime's error output. A killed runtime may leave the container's
    first process behind, which keeps that pipe open. So this kills the process, and the monitor reports the failure."""
    was_abandoned = False
    while True:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(POLL_PERIOD):
                await processes.readable(descriptor)
            break
        pid = processes.read_pid(files.monitor_pid)
        left = processes.descendants(pid) if pid else []
        is_abandoned = bool(left) and all(processes.in_group(one, group) for one in left) and processes.is_asleep(pid)
        # A monitor that has just reported success looks the same.
        if was_abandoned and is_abandoned and not _has_data(descriptor):
            processes.kill_descendants(pid)
        was_abandoned = is_abandoned
    return await _line(descriptor)


async def _line(descriptor: int) -> bytes:
    """Reads until the end of a line or of the pipe."""
    os.set_blocking(descriptor, False)
    data = b""
    while b"\n" not in data and len(data) < MAX_REPORT:
        await processes.readable(descriptor)
        piece = os.read(descriptor, MAX_REPORT)
        if not piece:
            break
        data += piece
    return data


def _has_data(descriptor: int) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


def _pid(report: bytes, files: MonitorFiles) -> int:
    try:
        fields = json.loads(report)
        pid, message = int(fields.get("data", fields.get("pid", -1))), str(fields.get("message", ""))
    except ValueError, AttributeError:
        pid, message = -1, ""
    if pid > 0:
        return pid
    if not message:
        with contextlib.suppress(OSError):
            message = files.stderr.read_text(errors="replace")
    raise explain(message)


def unframed(message: str) -> str:
    """Extracts the message from the OCI runtime's log format, `time="…" level=error msg="…"`.

    The closing quote may be missing, because the monitor truncates long messages.
    """
    framed = _FRAMED.findall(message)
    if not framed:
        return message
    return re.sub(r"\\(.)", lambda escape: " " if escape[1] in "nrt" else escape[1], framed[-1])


def explain(message: str, otherwise: str = "the container cannot be created") -> SwarmError:
    """Turns a message of the OCI runtime or the monitor into a SwarmError. Unknown errors begin with `otherwise`."""
    text = " ".join(unframed(message).split())
    # runc nests its error messages; the innermost one says what happened.
    for start in ("unable to start container process: ", "runc create failed: ", "container_linux.go: "):
        text = text.rpartition(start)[2]
    text = (
        text.strip().removeprefix("error during container init: ").strip()
        or "the runtime or its monitor ended without a word; was it killed?"
    )
    for pattern, words in _CRUN_TO_RUNC:
        text = pattern.sub(words, text)
    lower = text.lower()
    if "no space left on device" in lower:
        return ResourceExhausted(f"the disk is full: {text}")
    if "executable file not found" in lower or ("exec:" in lower and "no such file or directory" in lower):
        return CommandNotFound(f"the command is not in the image: {text}")
    if "exec" in lower and any(reason in lower for reason in ("permission denied", "is a directory", "format error")):
        return CommandNotExecutable(f"the command cannot be executed: {text}")
    if "mount" in lower:
        return FailedPrecondition(f"a mount failed: {text}")
    return InternalError(f"{otherwise}: {text}")
