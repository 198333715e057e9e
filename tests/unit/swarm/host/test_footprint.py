"""What the daemons load at their start."""

from __future__ import annotations

import subprocess
import sys

import pytest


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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "unwanted"),
    [
        ("import agent.network.resolver", "grpc google"),
        (
            "import agent.main, agent.daemon, agent.images.store, agent.network.plane, agent.runtime.oci",
            "dnslib agent.images.registry.client agent.node.recovery agent.volumes.replication.capture "
            "agent.volumes.replication.transfer swarm.http.connection swarm.monitoring.table",
        ),
        (
            "import orchestrator.manager.__main__, orchestrator.manager.process",
            "orchestrator.api.services.logs orchestrator.manager.offline swarm.http.connection swarm.monitoring.table",
        ),
        ("import orchestrator.docker_api.__main__, orchestrator.docker_api.apis", ""),
    ],
    ids=["resolver", "swarmd", "manager", "docker-api"],
)
def test_a_daemon_starts_without_the_modules_that_it_rarely_uses(start: str, unwanted: str) -> None:
    """They would stay in memory on every host. Import them in the function that needs them."""
    program = f"import sys; {start}; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=True)
    assert set(done.stdout.split()) & {*HEAVY.split(), *unwanted.split()} == set()
