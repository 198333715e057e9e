"""Two machines that form one swarm. They are booted once for all tests of a module."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import disks, machine
from tests.support.machines.machine import Machine
from tests.support.servers.host import execute


@pytest.fixture(scope="module")  # other modules boot machines of their own
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    """A manager with Debian 12 and a worker with Debian 13, behind ufw, with the example image `web`."""
    directory = tmp_path_factory.mktemp("machines")
    with machine.running([disks.installed("bookworm"), disks.installed("trixie")], directory) as machines:
        for host in machines:
            host.run("ufw allow 22/tcp && ufw --force enable")
            host.wait("swarmctl ps")
        client = [
            "env",
            "-u",
            "SWARM_CONTEXT",
            f"PATH={directory}:{os.environ['PATH']}",
            f"XDG_CONFIG_HOME={directory}",
        ]
        client.append(str(Path(sys.executable).with_name("swarmctl")))
        hosts = [f"--ssh={host.name},advertise-addr=eth1" for host in machines]
        print(
            execute(
                [*client, "swarm", "init", "--dispatcher-heartbeat=20s", *hosts], "swarm init --ssh", timeout=1200
            ).stderr
        )
        machines[0].copy_project("orchestrator/lab/web")
        machines[0].run("cd project/orchestrator/lab/web && cp /bin/busybox . && swarmctl image build -t web .")
        yield machines
