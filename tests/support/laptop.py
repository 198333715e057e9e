"""A user's own machine: `swarmctl` with contexts of its own."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm.identity.peers import TlsFiles

from tests.support.commands import swarmctl

TIMEOUT = 120.0  # seconds


class Laptop:
    def __init__(self, directory: Path, **variables: str) -> None:
        self.directory = directory
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        self.environment = {**inherited, "XDG_CONFIG_HOME": str(directory), **variables}

    def __call__(self, *words: str, stdin: str = "") -> str:
        """The output of a command that succeeds."""
        done = swarmctl(words, self.environment, stdin, TIMEOUT)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def refused(self, *words: str, stdin: str = "") -> str:
        """The message of a command that fails with an expected error."""
        done = swarmctl(words, self.environment, stdin, TIMEOUT)
        assert done.returncode > 1, done
        return done.stderr

    @contextmanager
    def running(self, *words: str) -> Iterator[subprocess.Popen[str]]:
        """Its `stdout` has the messages too."""
        command = [Path(sys.executable).with_name("swarmctl"), *words]
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, env=self.environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def files(self, context: str) -> TlsFiles:
        return TlsFiles(self.directory / f"swarmctl/contexts/{context}.login")
