"""Commands that are run in a container, on a host where something is lacking or ends meanwhile."""

import asyncio
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import DeadlineExceeded, SwarmError

from agent.host import processes
from agent.runtime.execution import execute, new_pid_file
from agent.runtime.interface import Program
from tests.support.waiting import until


async def test_a_check_that_no_thread_can_wait_for_is_one_failed_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """The host had no thread left for a moment: each container whose check was due then was stopped at once as unhealthy,
    however many failures in a row its check allows."""

    async def no_thread(*_: object, **__: object) -> Any:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(asyncio, "create_subprocess_exec", no_thread)
    with pytest.raises(SwarmError, match="could not be started: can't start new thread"):  # a monitor counts it as one
        await execute(Program(("runc",), {"args": ("true",)}, "t1"), belongs=lambda _: True, timeout=30)


async def test_what_was_run_is_ended_although_its_process_goes_while_it_is_looked_at(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A health check took too long, and its process ended just when it was to be killed: the OCI runtime that had started it
    stayed for ever, one more each time."""
    script = tmp_path / "runtime"
    script.write_text("#!/bin/sh\nexec sleep 1000\n")
    script.chmod(0o755)

    def gone(*_: object) -> Iterator[Path]:
        raise FileNotFoundError

    ended: list[int] = []
    kill = os.killpg

    def kill_group(pid: int, number: int) -> None:
        ended.append(pid)
        kill(pid, number)

    monkeypatch.setattr(os, "killpg", kill_group)
    monkeypatch.setattr(Path, "glob", gone)
    assert processes.descendants(os.getpid()) == []
    with pytest.raises(DeadlineExceeded):
        await execute(Program((str(script),), {"args": ["check"]}, "t1"), belongs=lambda _: False, timeout=0.5)
    assert ended


def test_a_full_file_system_gets_no_pid_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The runtime would fail to write it, and each health check would fail with it."""
    assert new_pid_file(tmp_path) != new_pid_file(tmp_path)
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((0,) * 10))
    assert new_pid_file(tmp_path) is None


@pytest.mark.slow
async def test_a_child_that_starts_just_before_the_signal_is_killed_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script, gate = tmp_path / "runtime", tmp_path / "gate"
    os.mkfifo(gate)
    script.write_text(f"#!/bin/sh\nread line < {gate}\nsetsid sleep 30\ntrue\n")
    script.chmod(0o755)
    children: list[int] = []
    kill = os.kill

    def late_kill(pid: int, number: int) -> None:
        if not children:
            gate.write_text("\n")
            while not (found := processes.descendants(pid)) or os.getsid(found[0]) != found[0]:
                time.sleep(0.01)
            children.extend(found)
        kill(pid, number)

    monkeypatch.setattr(os, "kill", late_kill)
    with pytest.raises(DeadlineExceeded):
        await execute(Program((str(script),), {"args": ["check"]}, "t1"), belongs=lambda _: True, timeout=0.3)
    await until(lambda: processes.is_zombie(children[0]))
