"""A daemon whose event loop stands still says where, and one that is asked where its tasks wait."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, sys, time, types
from swarm.host import stalls

now = 0.0  # advances only while this thread runs: a host without CPU time is not a stall
stalls.time = types.SimpleNamespace(monotonic=lambda: now)

def stand_still(seconds):
    global now
    end = now + seconds
    while now < end:
        time.sleep(0.01)
        now += 0.01

async def main():
    global now
    with stalls.reported(asyncio.get_running_loop(), threshold=0.5):
        while now < 1.0:
            await asyncio.sleep(0.01)
            now += 0.01
        stand_still(float(sys.argv[1]))
    stand_still(1.0)

asyncio.run(main())
"""


def run(seconds: float) -> str:
    words = [sys.executable, "-c", PROGRAM, str(seconds)]
    return subprocess.run(words, capture_output=True, text=True, timeout=60, check=True).stderr


def test_a_stall_is_reported_once_with_its_stack() -> None:
    logged = run(2.0)
    assert logged.count("stands still") == 1
    assert "stand_still" in logged


def test_a_loop_that_turns_is_not_reported() -> None:
    assert run(0.0) == ""


BUSY = """
import asyncio, sys, time
from swarm.host import stalls

sys.setswitchinterval(0.0001)

def work(size):
    yield from ([k for k in range(number % 7)] for number in range(size))

async def main():
    with stalls.reported(asyncio.get_running_loop(), threshold=0.0005):
        for _ in range(600):
            await asyncio.sleep(0.001)
            end = time.monotonic() + 0.002
            while time.monotonic() < end:
                for _ in work(50):
                    pass

asyncio.run(main())
"""


def test_a_busy_process_survives_its_watchdog() -> None:
    words = [sys.executable, "-c", BUSY]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0
    assert ended.stderr.count("stands still") > 10


WAITING = """
import asyncio, os, signal
from swarm.host import stalls

async def inner(event):
    await event.wait()

async def outer(event):
    await inner(event)

async def main():
    event = asyncio.Event()
    with stalls.reported(asyncio.get_running_loop()):
        task = asyncio.create_task(outer(event), name="the one that waits")
        await asyncio.sleep(0.1)
        os.kill(os.getpid(), signal.SIGUSR1)
        await asyncio.sleep(0.1)
        event.set()
        await task

asyncio.run(main())
"""


def test_sigusr1_prints_where_each_task_waits() -> None:
    words = [sys.executable, "-c", WAITING]
    logged = subprocess.run(words, capture_output=True, text=True, timeout=60, check=True).stderr
    lines = [line.strip().split(" (")[0] for line in logged.splitlines()]
    begin = lines.index("the one that waits")
    assert lines[begin + 1 : begin + 4] == ["outer", "inner", "Event.wait"]
    assert "<Future pending" in lines[begin + 4]
