"""Two swarms that the previous release has created. One still runs it, and the other was upgraded to this version."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.rules.feature_levels import SUPPORTED

from tests import ROOT
from tests.support.compatibility.outcomes import Outcome, breaks
from tests.support.lab import TestLab, isolate
from tests.support.older_labs import feature_level, lab_of, restart
from tests.support.programs import DOCKER
from tests.support.releases import Program
from tests.support.waiting import eventually

SCRIPTS = ROOT / "tests/cluster/compatibility/scripts"
GRACE = 120  # seconds that this version may need longer than the release, because the machine is busy
RETRIES = 5  # the two swarms do not start their tasks at the same instant, and only a lasting difference is a break


@dataclass(frozen=True)
class Swarm:
    """A lab and the client of its version. The client runs in the network of a host, which has no way out."""

    program: Program
    lab: TestLab
    home: Path

    def install_client(self) -> None:
        (programs := self.home / "bin").mkdir(parents=True)
        (programs / "swarmctl").symlink_to(Path(self.program.interpreter).with_name("swarmctl"))
        (programs / "docker").symlink_to(DOCKER)

    def start(self, *command: str, directory: Path, **streams: Any) -> subprocess.Popen[str]:
        manager = self.lab.host("m1")
        environment = {name: value for name, value in self.program.environment.items() if "proxy" not in name.lower()}
        environment |= {
            "HOME": str(directory),
            "PATH": f"{self.home / 'bin'}:{os.environ['PATH']}",
            "SWARM_LAB": self.lab.name,
            "DOCKER_HOST": f"unix://{manager.docker_socket}",
        }
        inside = ["nsenter", f"--net={manager.namespace_path}", *command]
        return subprocess.Popen(inside, cwd=directory, env=environment, text=True, start_new_session=True, **streams)

    def run_many(self, commands: list[dict[str, Any]]) -> list[Outcome]:
        """See scripts/run_commands.py."""
        script = (self.program.interpreter, str(SCRIPTS / "run_commands.py"))
        with self.start(*script, directory=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            output, _ = process.communicate(json.dumps(commands))
        assert process.returncode == 0
        return [Outcome.of_command(*json.loads(line)) for line in output.splitlines()]


class _Line:
    """A line of a shell script that runs in the background."""

    def __init__(self, swarm: Swarm, line: str, directory: str) -> None:
        self._output, self._errors = (tempfile.TemporaryFile("w+", errors="replace") for _ in range(2))  # noqa: SIM115
        streams = {"stdin": subprocess.DEVNULL, "stdout": self._output, "stderr": self._errors}
        self._process = swarm.start("bash", "-c", line, directory=swarm.home / directory, **streams)

    def finish(self, timeout: float) -> Outcome:
        try:
            code = self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            code = None
        with self._output, self._errors:
            self._output.seek(0)
            self._errors.seek(0)
            return Outcome.of_command(code, self._output.read(), self._errors.read())


@dataclass(frozen=True)
class Pair:
    released: Swarm
    upgraded: Swarm

    def on_both[T](self, function: Callable[[Swarm], T]) -> tuple[T, T]:
        with ThreadPoolExecutor() as threads:
            before, now = threads.map(function, (self.released, self.upgraded))
        return before, now

    def run(self, line: str, directory: str, timeout: float) -> tuple[Outcome, Outcome]:
        """Runs the line in both swarms at once. Both get it even if it fails, so that their states stay alike."""
        old, new = (_Line(swarm, line, directory) for swarm in (self.released, self.upgraded))
        before = old.finish(timeout)
        return before, new.finish(1 if before.code is None else GRACE)

    def compare(self, line: str, directory: str, timeout: float) -> tuple[Outcome, list[str]]:
        """Returns the outcome of the release, and the breaks."""
        before, now = self.run(line, directory, timeout)
        first = breaks(line, before, now)
        for _ in range(RETRIES):
            if not breaks(line, before, now):
                return before, []
            time.sleep(2)
            now = _Line(self.upgraded, line, directory).finish(timeout)
        return before, first


@contextlib.contextmanager
def pair_of(program: Program, directory: Path) -> Iterator[Pair]:
    with lab_of(program, 1, 2) as kept, lab_of(program, 1, 2) as upgraded:
        names = [host.name for host in kept.layout.hosts]
        for lab in (kept, upgraded):
            program.swarmctl(lab.name, "swarm", "update", "--dispatcher-heartbeat", "30s")
        restart(upgraded, Program(), *names)
        upgraded.wait_ready(timeout=120)
        eventually(lambda: feature_level(upgraded, directory) == SUPPORTED, timeout=60)
        pair = Pair(Swarm(program, kept, directory / "before"), Swarm(Program(), upgraded, directory / "now"))
        for swarm in (pair.released, pair.upgraded):
            swarm.install_client()
            # The manuals name servers that do not exist.
            isolate(swarm.lab, *names)
            subprocess.run(["ip", "-n", swarm.lab.layout.switch_namespace, "link", "set", "uplink", "down"], check=True)
        yield pair
