"""What the daemons load at their start, and when they free garbage."""

import subprocess
import sys

import pytest
from swarm.host.footprint import SMALL_BLOCKS


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    ["agent.main", "agent.network.resolver", "orchestrator.manager.__main__", "orchestrator.docker_api.__main__"],
)
def test_a_daemon_leaves_imports_and_tls_as_python_has_them(program: str) -> None:
    """Webhooks, log servers and metrics use TLS on asyncio without any preparation."""
    code = f"""
import sys
finders = list(sys.meta_path)
import {program}
import asyncio, socket
assert sys.meta_path == finders

async def greet():
    ours, theirs = socket.socketpair()
    theirs.sendall(b"this is no TLS")
    await asyncio.open_connection(sock=ours, ssl=True, server_hostname="server")
asyncio.run(greet())
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=False)
    assert "ssl.SSLError" in done.stderr, done.stderr


SWARMD = "import agent.main, agent.daemon, agent.images.store, agent.network.plane, agent.runtime.oci"
MANAGER = "import orchestrator.manager.__main__, orchestrator.manager.process"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "mebibytes"),
    [
        ("import agent.network.resolver", 18),
        (SWARMD, 49),
        (MANAGER, 57),
        ("import orchestrator.docker_api.__main__, orchestrator.docker_api.apis", 31),
    ],
    ids=["resolver", "swarmd", "manager", "docker-api"],
)
def test_a_daemon_starts_within_its_memory(start: str, mebibytes: int) -> None:
    """Import a heavy library or a whole feature in the function that needs it. All other imports belong at the top."""
    program = f"{start}; print(open('/proc/self/status').read().partition('RssAnon:')[2].split()[0])"
    command = [sys.executable, "-c", program]
    for _ in range(2):  # the first run may have to compile the modules
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert int(done.stdout) >> 10 < mebibytes


@pytest.mark.slow
def test_a_new_manager_counts_as_small() -> None:
    """Otherwise it would keep the garbage of its calls for ten minutes. Load less code, or raise the limit."""
    program = f"import sys; {MANAGER}; print(sys.getallocatedblocks())"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=True)
    assert int(done.stdout) < SMALL_BLOCKS - 40_000  # room for the objects of a small swarm


@pytest.mark.slow
def test_a_large_process_frees_garbage_once_it_has_grown_by_a_quarter() -> None:
    code = """
import asyncio, gc, sys, weakref
from swarm.host import footprint

async def main():
    keeping = asyncio.create_task(footprint.keep_small(0.001))
    await asyncio.sleep(0)
    class Cycle: ...
    cycle = Cycle()
    cycle.own, cycle.load = cycle, [object() for _ in range(sys.getallocatedblocks() // 3)]
    gone = asyncio.Event()
    weakref.finalize(cycle, gone.set)
    del cycle
    await gone.wait()

gc.disable()
footprint.SMALL_BLOCKS = 0
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", code], check=True, timeout=60)
