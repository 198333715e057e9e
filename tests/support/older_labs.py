"""Labs that a released version has built, and hosts that change their version."""

import contextlib
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from orchestrator.lab import hosts
from orchestrator.lab.layout import load
from tests.support.lab import TestLab, lab_name
from tests.support.releases import Program
from tests.support.waiting import eventually


@contextlib.contextmanager
def lab_of(program: Program, managers: int, workers: int) -> Iterator[TestLab]:
    """A new lab for the block, which runs this version."""
    size = ("--managers", str(managers), "--workers", str(workers))
    with lab_name() as name:
        program.swarmctl(name, "lab", "up", "--name", name, *size, timeout=300)
        layout = load(name)
        assert layout is not None
        yield TestLab(layout)


def restart(lab: TestLab, program: Program, *names: str) -> None:
    """Stops the daemons and managers of these hosts, and then starts them in another version. Containers continue."""
    processes = [hosts.processes(lab.host(name)) for name in names]
    stopped = {pid for found in processes for pid in (found.daemon, found.manager) if pid is not None}
    hosts.kill(stopped, signal.SIGTERM)
    eventually(lambda: not any(stopped & hosts.processes(lab.host(name)).all for name in names), timeout=60)
    with ThreadPoolExecutor() as pool:
        list(
            pool.map(
                lambda name: program.swarmctl(lab.name, "lab", "start", "--name", lab.name, name, timeout=300), names
            )
        )


def feature_level(lab: TestLab, directory: Path) -> int:
    file = directory / "state"
    file.unlink(missing_ok=True)
    lab.swarmctl("swarm", "snapshot", "save", str(file))
    return int(lab.json("swarm", "snapshot", "inspect", str(file))["feature_level"])
