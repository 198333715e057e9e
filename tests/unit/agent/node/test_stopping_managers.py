"""A manager process that is to stop while it is being started, or while its files are worked on."""

import asyncio
import random
import signal
import sys
from pathlib import Path

import pytest

from agent.host import processes
from agent.node import manager_process
from agent.node.manager_process import ManagerProcess
from agent.node.options import Options
from tests.support.agents.manager_program import process_of
from tests.support.waiting import idle, until

SLOW_MANAGER = """
import fcntl, os, signal, sys, time
open(sys.argv[1] + ".born", "w").write(str(os.getpid()))
time.sleep(0.5)  # its imports
file = open(sys.argv[1], "a+")
fcntl.flock(file, fcntl.LOCK_EX)
file.truncate(0); file.write(str(os.getpid())); file.flush()
try:
    os.write(int(sys.argv[sys.argv.index("--ready-fd") + 1]), b"ready\\n")
except OSError:
    pass
signal.pause()
"""


@pytest.fixture
def born(tmp_path: Path) -> Path:
    """Where the manager writes its number before it does anything else."""
    return tmp_path / "run" / f"{manager_process.PID_FILE}.born"


@pytest.fixture
def manager(tmp_path: Path, request: pytest.FixtureRequest) -> ManagerProcess:
    options = Options(state=tmp_path / "state", run=tmp_path / "run")
    options.run.mkdir()
    program = (sys.executable, "-c", SLOW_MANAGER, str(options.run / manager_process.PID_FILE))
    return ManagerProcess(options, lambda: [], random.Random(1), program=program, **getattr(request, "param", {}))


async def test_a_manager_that_is_stopped_while_it_starts_does_not_stay(manager: ManagerProcess, born: Path) -> None:
    """`swarmctl swarm leave --force`, or a demotion, just after the manager had ended and was started again: it went on without
    anybody to stop it, held the cluster port, and the next membership took it for its own."""
    running = asyncio.create_task(manager.run())
    async with asyncio.timeout(30):
        await until(lambda: born.exists() and born.read_text())
        process = process_of(int(born.read_text()))
        try:
            await manager.stop()
            running.cancel()  # as the caller that stopped it does
            await asyncio.gather(running, return_exceptions=True)
            assert processes.is_zombie(process.pid)
        finally:
            process.send(signal.SIGKILL)
            await process.exited()
            process.close()


@pytest.mark.parametrize("manager", [{"ready_timeout": 0.05}], indirect=True)
async def test_a_manager_whose_files_are_worked_on_is_not_started_after_a_stop(
    manager: ManagerProcess, born: Path
) -> None:
    """A swarm was being restored on a manager, and the node was asked to leave: its manager was started once more after
    that."""

    async with asyncio.timeout(30):
        async with manager.stopped():
            running = asyncio.create_task(manager.run())
            await idle()  # it waits for the files now
            await manager.stop()  # not held up for ever by the work on the files
        await asyncio.wait({running}, timeout=1)
    assert running.done() and not born.exists()
