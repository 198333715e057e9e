"""The one place that runs subprocesses to completion.

Every run has a deadline, takes its arguments as a list (no shell) and collects the output. If the deadline passes or
the caller is cancelled, the whole process group is killed.

Never fork after gRPC is loaded: it stops its threads first, and can wait forever for a busy one. `subprocess` uses vfork.
"""

import asyncio
import contextlib
import os
import re
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InternalError, ResourceExhausted, SwarmError
from swarm.host import oom
from swarm.host.forks.client import FORKS
from swarm.host.python import agent_module

DEFAULT_TIMEOUT = 60.0
MAX_ERROR_OUTPUT = 600
_WATCHED_BYTES = 64 * 1024  # of stderr, for `kill_on`


@dataclass(frozen=True)
class Completed:
    """The result of a process that ended before its deadline."""

    arguments: tuple[str, ...]
    exit_code: int
    stdout: bytes
    stderr: bytes

    @property
    def text(self) -> str:
        return self.stdout.decode(errors="replace")

    @property
    def complaint(self) -> str:
        """The end of the program's stderr (or stdout if stderr is empty), short enough for an error message."""
        printed = (self.stderr.strip() or self.stdout.strip()).decode(errors="replace")
        return printed[-MAX_ERROR_OUTPUT:]


class CommandFailed(InternalError):
    """A process exited with a code other than 0."""

    def __init__(self, completed: Completed) -> None:
        super().__init__(
            f"`{program_name(completed.arguments)}` ended with exit code {completed.exit_code}: {completed.complaint}"
        )
        self.completed = completed


def program_name(arguments: Sequence[str]) -> str:
    """What errors call a program: its name, or that of its Python module. The other arguments may contain secrets."""
    if "-m" in arguments[:-1] and "python" in arguments[0]:
        return arguments[arguments.index("-m") + 1]
    return arguments[0]


async def start_helper(*words: str | Path, **options: Any) -> asyncio.subprocess.Process:
    """Starts a child that is no daemon, and so must not keep a daemon's OOM score. It takes asyncio's options.

    A module of the agent comes from the fork server, and always gets a new session."""
    if found := agent_module([str(word) for word in words]):
        options.pop("start_new_session", None)
        return await FORKS.start(*found, descriptors={each: each for each in options.pop("pass_fds", ())}, **options)
    process = await asyncio.create_subprocess_exec(*words, **options)
    oom.unprotect(process.pid)
    return process


async def run(
    arguments: Sequence[str | Path],
    *,
    timeout: float = DEFAULT_TIMEOUT,
    check: bool = True,
    stdin: bytes | None = None,
    env: Mapping[str, str] | None = None,
    inherit_env: bool = True,
    cwd: Path | None = None,
    pass_fds: Sequence[int] = (),
    kill_on: re.Pattern[bytes] | None = None,
) -> Completed:
    """Runs a process to completion.

    `env` is added to our own environment, or replaces it without `inherit_env`. Raises CommandFailed if `check` is set and
    the exit code is not 0, FailedPrecondition if the program is not installed, ResourceExhausted if the host cannot start
    it now, or DeadlineExceeded after `timeout` seconds.

    The process is killed as soon as the start of its stderr contains `kill_on`. This cannot be combined with `stdin`.
    """
    assert kill_on is None or stdin is None
    words = tuple(str(argument) for argument in arguments)
    try:
        process = await start_helper(
            *words,
            stdin=asyncio.subprocess.PIPE if stdin is not None else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={**(os.environ if inherit_env else {}), **env} if env is not None else None,
            cwd=cwd,
            start_new_session=True,
            pass_fds=tuple(pass_fds),
        )
    except FileNotFoundError as error:
        raise missing_program(words[0]) from error
    except (OSError, RuntimeError) as error:  # usually a temporary lack of processes, descriptors, memory or threads
        reason = error.strerror if isinstance(error, OSError) else None
        raise ResourceExhausted(
            f"the program `{program_name(words)}` could not be started: {reason or error}"
        ) from error
    try:
        async with asyncio.timeout(timeout):
            stdout, stderr = await (_output_until(process, kill_on) if kill_on else process.communicate(stdin))
    except TimeoutError as error:
        raise DeadlineExceeded(f"`{program_name(words)}` did not end within {timeout:g} s and was killed") from error
    finally:
        await kill_group(process)
    completed = Completed(words, process.returncode if process.returncode is not None else -1, stdout, stderr)
    if check and completed.exit_code != 0:
        raise CommandFailed(completed)
    return completed


async def _output_until(process: asyncio.subprocess.Process, kill_on: re.Pattern[bytes]) -> tuple[bytes, bytes]:
    assert process.stdout is not None and process.stderr is not None
    stderr = bytearray()
    async with asyncio.TaskGroup() as tasks:
        stdout = tasks.create_task(process.stdout.read())
        while chunk := await process.stderr.read(_WATCHED_BYTES):
            stderr += chunk
            if kill_on.search(stderr, 0, _WATCHED_BYTES):
                await kill_group(process)
    await process.wait()
    return stdout.result(), bytes(stderr)


def missing_program(program: str) -> SwarmError:
    """The error if a program is not installed."""
    return FailedPrecondition(
        f"the program `{program}` is not installed on this host; install its package, or in a checkout run `./dev setup`"
    )


async def kill_group(process: asyncio.subprocess.Process) -> None:
    """Kills a process that runs in its own session, with all its children, and reaps it. Unread output may be lost."""
    if process.returncode is not None:
        return
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    # `wait` returns only when the pipes are closed, and one that nobody reads never is. asyncio has no public way to close it.
    for stream in filter(None, (process.stdout, process.stderr)):
        stream._transport.close()  # type: ignore[attr-defined]
    await process.wait()
