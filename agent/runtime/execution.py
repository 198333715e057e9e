"""Runs one command in a running container, with a timeout and a limit on the output that is kept.

The command is a child of the OCI runtime, and killing the runtime would leave the command running. So after a timeout this
module first kills those of the runtime's children that are in the container. If another process kills the runtime, the
command gets another parent. Then the runtime's pid file says which process it is. It is killed at once, or at the timeout
if it holds our pipe open, as it does with crun.

Health checks use this instead of a holder process, which would cost a Python interpreter for each check.
"""

import asyncio
import contextlib
import json
import logging
import os
import signal
from collections.abc import Callable, Collection
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, NotFound, ResourceExhausted, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.host import linux
from swarm.host.process import kill_group, missing_program

from agent.host import processes
from agent.runtime.interface import ExecResult, Program, TimedOut
from agent.runtime.monitor import unframed

log = logging.getLogger(__name__)

MAX_OUTPUT = 64 * 1024  # bytes; only the end of the output is kept
_DRAIN = 1.0  # seconds to read the remaining output; a background process may hold the pipe open
_REAPING_STEPS = 30
_REAPING_WAIT = 0.02  # seconds in which a parent reaps its killed children
_HALTING_WAIT = 0.01  # seconds between two looks at a process that should stop
_RUNTIME_FAILURE = 255  # exit code of the OCI runtime if it could not execute the command
_RUNTIME_ERRORS = (b"exec failed", b"executable file ", b"cannot exec", b"open executable: ")


def new_pid_file(directory: Path) -> Path | None:
    """A name for the pid file of one command. None if the file system is full, because health checks must still run."""
    with contextlib.suppress(OSError):
        if os.statvfs(directory).f_bavail:
            return directory / f"exec-{os.urandom(6).hex()}.pid"
    return None


async def execute(
    program: Program, *, belongs: Callable[[int], bool], timeout: float, pid_file: Path | None = None
) -> ExecResult:
    """See `Runtime.exec`. `belongs` returns whether a pid belongs to the container; only those processes are killed.

    `pid_file` is a new name for a temporary file. Without it, the command outlives a runtime that is killed."""
    assert program.process is not None
    arguments = program.process["args"]
    described = linux.memfd_create("process")
    noted = ("--pid-file", str(pid_file)) if pid_file else ()
    words = [*program.arguments, "exec", *noted, "--process", f"/proc/self/fd/{described}", program.container_id]
    try:
        os.write(described, json.dumps(program.process).encode())
        process = await asyncio.create_subprocess_exec(
            *words,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
            pass_fds=[described],
        )
    except FileNotFoundError as error:
        raise missing_program(words[0]) from error
    except RuntimeError as error:  # asyncio could not start a thread to wait for the process
        raise ResourceExhausted(f"the program `{words[0]}` could not be started: {error}") from error
    finally:
        os.close(described)
    kept = bytearray()
    assert process.stdout is not None
    reading = asyncio.ensure_future(_read(process.stdout, kept))
    try:
        async with asyncio.timeout(timeout):
            code = await process.wait()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_DRAIN):
                await asyncio.shield(reading)
    except TimeoutError:
        raise TimedOut(f"`{arguments[0]}` did not end within {timeout:g} s and was killed", bytes(kept)) from None
    finally:
        reading.cancel()
        await run_shielded(_clean_up(process, program.container_id, belongs, pid_file))
    output = bytes(kept)
    if code == _RUNTIME_FAILURE and any(complaint in output for complaint in _RUNTIME_ERRORS):
        text = unframed(output.decode(errors="replace")).strip()
        if "not found" in text or "no such file" in text:
            raise NotFound(f"the command `{arguments[0]}` is not in the container")
        raise FailedPrecondition(f"`{' '.join(arguments)}` cannot be executed: {text[-300:]}")
    return ExecResult(code if code >= 0 else 128 - code, output)


async def _clean_up(
    runtime: asyncio.subprocess.Process, container_id: str, belongs: Callable[[int], bool], pid_file: Path | None
) -> None:
    try:
        roots = {runtime.pid} if runtime.returncode is None else set()
        interrupted = runtime.returncode is None or runtime.returncode < 0
        if interrupted and pid_file and (command := processes.read_pid(pid_file)) and belongs(command):
            roots.add(command)
        left = await _kill_children_first(roots, belongs)
        await _kill_at_once(left | ({runtime.pid} if runtime.returncode is None else set()), belongs)
    except SwarmError as error:
        log.warning("what was executed in container %s may still run there: %s", container_id, error)
    if pid_file:
        with contextlib.suppress(OSError):
            pid_file.unlink()
    await kill_group(runtime)


async def _kill_children_first(roots: set[int], belongs: Callable[[int], bool]) -> set[int]:
    """Kills children before their parents, so that those reap them. Returns the processes that are left after a while.

    Otherwise the container's first process would inherit them, and most programs never reap zombies."""
    for _ in range(_REAPING_STEPS):
        roots = set(filter(belongs, roots.union(*map(processes.descendants, roots))))
        roots = {pid for pid in roots if not processes.is_zombie(pid)}
        if not roots:
            break
        await _halt(childless := [pid for pid in roots if not processes.descendants(pid)])
        for pid in childless:
            _signal(pid, signal.SIGCONT if processes.descendants(pid) else signal.SIGKILL)
        await asyncio.sleep(_REAPING_WAIT)
    return set(filter(belongs, roots))


async def _kill_at_once(roots: set[int], belongs: Callable[[int], bool]) -> None:
    """Kills the processes and their descendants, but only those that are in the container."""
    halted: set[int] = set()
    for _ in range(_REAPING_STEPS):
        await _halt(roots)
        halted |= roots
        if not (roots := set(filter(belongs, set().union(*map(processes.descendants, halted)) - halted))):
            break
    for pid in filter(belongs, halted | roots):
        _signal(pid, signal.SIGKILL)


async def _halt(pids: Collection[int]) -> None:
    """Stops the processes, so that their children are known. One that gets the signal during a fork completes that first."""
    for pid in pids:
        _signal(pid, signal.SIGSTOP)
    for _ in range(_REAPING_STEPS):
        if not any(map(processes.is_runnable, pids)):
            return
        await asyncio.sleep(_HALTING_WAIT)


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


async def _read(stream: asyncio.StreamReader, kept: bytearray) -> None:
    while piece := await stream.read(MAX_OUTPUT):
        kept += piece
        del kept[:-MAX_OUTPUT]
