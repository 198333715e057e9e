"""What the daemons load at their start, and when they free garbage."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import packages_distributions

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


# No daemon needs these until a user needs a rare feature.
HEAVY = "prometheus_client yaml typer pyroute2 httpcore"
# swarmd and the manager start without these too.
RARE = "decimal difflib tarfile zoneinfo google.protobuf.json_format swarm.http.connection swarm.monitoring.table"
SWARMD = "import agent.main, agent.daemon, agent.images.store, agent.network.plane, agent.runtime.oci"
MANAGER = "import orchestrator.manager.__main__, orchestrator.manager.process"


def loaded_by(start: str) -> set[str]:
    program = f"import sys; before = set(sys.modules); {start}; print(*sys.modules.keys() - before)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=True)
    return set(done.stdout.split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "unwanted"),
    [
        ("import agent.network.resolver", "grpc google"),
        (
            SWARMD,
            f"{RARE} dnslib agent.images.registry.client agent.node.recovery agent.volumes.replication.capture "
            "agent.volumes.replication.transfer agent.volumes.file_lists agent.services.builds agent.images.confined "
            "swarm.builds.patterns swarm.specs.services swarm.v1.control_pb2_grpc",
        ),
        (
            MANAGER,
            f"{RARE} orchestrator.api.services.logs orchestrator.manager.offline orchestrator.docker.parts "
            "orchestrator.monitoring.panels",
        ),
        ("import orchestrator.docker_api.__main__, orchestrator.docker_api.apis", ""),
    ],
    ids=["resolver", "swarmd", "manager", "docker-api"],
)
def test_a_daemon_starts_without_the_modules_that_it_rarely_uses(start: str, unwanted: str) -> None:
    """They would stay in memory on every host. Import them in the function that needs them."""
    assert loaded_by(start) & {*HEAVY.split(), *unwanted.split()} == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "allowed"),
    [
        ("import agent.network.resolver", "dnslib"),
        (SWARMD, "asyncinotify msgpack webencodings google grpc grpc_tools typing_extensions"),
        (
            MANAGER,
            "webencodings google grpc grpc_tools typing_extensions cryptography _cffi_backend bcrypt pysyncobj rpds",
        ),
    ],
    ids=["resolver", "swarmd", "manager"],
)
def test_a_daemon_starts_with_only_the_libraries_that_every_swarm_needs(start: str, allowed: str) -> None:
    """Import the library of a new feature in the function that needs it."""
    libraries = {name.partition(".")[0] for name in loaded_by(start)} & packages_distributions().keys()
    assert libraries <= {"agent", "orchestrator", "swarm", *allowed.split()}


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
