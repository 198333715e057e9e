"""The released versions of this program, which tests take from git."""

import os
import subprocess
import sys
from pathlib import Path

import grpc_tools
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc

from tests import GIT, ROOT
from tests.support import programs

# The commit of each release, by its feature level. Adding one freezes the stored formats of its level.
RELEASES = {
    1: "0cde787",
    3: "310f940",
    4: "1df8cc12",
    5: "6b4fd465",
    6: "52154b50",
    7: "155fef5d",
    8: "8dc9aaf7",
    9: "f6f859d3",
    10: "454cc5a9",
    11: "8acb78fb",
}
# What the released managers log when they refuse a newer feature level, and after they have lost their leader.
# The released resolver logs the last two when it is stopped.
KNOWN_ERRORS = (
    "NewerVersion: the swarm is at feature level",
    "CancelledError\nerror: the swarm is at feature level",  # an agent's session was open at that moment
    "_consume_request_iterator",
    "generator is already running",
    "signal wakeup fd",
    "ignored due to race condition",
)


def unpack(commit: str, target: Path, *paths: str) -> Path:
    """Writes the files of a release to `target`. `paths` limits them. Skips the test if there is no history."""
    if not (ROOT / ".git").exists():
        pytest.skip("this is no git checkout, so there are no earlier releases to compare with")
    if (ROOT / ".git/shallow").exists():
        pytest.skip("this clone has no history; `git fetch --unshallow` brings the earlier releases")
    done = subprocess.run([*GIT, "-C", str(ROOT), "archive", commit, *paths], capture_output=True, check=False)
    if done.returncode != 0:
        pytest.fail(
            f"the release {commit} cannot be taken from git ({done.stderr.decode().strip()}); "
            "clone the project with its history, or run `git fetch --unshallow`"
        )
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", target], input=done.stdout, check=True)
    return target


def descriptors(level: int, directory: Path) -> FileDescriptorSet:
    """The compiled .proto files of the release with this feature level. Each comes after those that it imports."""
    root = unpack(RELEASES[level], directory / str(level), "proto/swarm/v1")
    sources = [str(path) for path in sorted(root.glob("proto/swarm/v1/*.proto"))]
    include, result = Path(grpc_tools.__file__).parent / "_proto", root / "descriptors"
    assert protoc.main(["protoc", f"-I{root}/proto", f"-I{include}", "--include_imports", f"-o{result}", *sources]) == 0
    return FileDescriptorSet.FromString(result.read_bytes())


def source(level: int, directory: Path, *paths: str) -> Path:
    """Unpacks the release with this feature level, and patches it so that it runs on today's kernels."""
    root = unpack(RELEASES[level], directory, *paths)
    if level < 5:
        # New kernels refuse what nftables 1.0.6 makes of this rule, so the release could not start. The meaning is the same.
        rules = root / "agent/network/host_rules.py"
        rules.write_text(rules.read_text().replace("meta l4proto . th dport . ip", "ip protocol . th dport . ip"))
    return root


class Program:
    """One version of the program: this one, or a release.

    A release runs on the system's Python with the libraries of `locks.RELEASED`, as it did on servers.
    """

    def __init__(self, root: Path = ROOT) -> None:
        self.root = root
        self.interpreter = sys.executable if root == ROOT else str(programs.program("python", "server"))
        path = "" if root == ROOT else f"{root / 'proto'}:{root}"
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHONPATH", "SWARM"))}
        self.environment = {**inherited, "COLUMNS": "250", **({"PYTHONPATH": path} if path else {})}

    @classmethod
    def of(cls, level: int, directory: Path) -> Program:
        """The release with this feature level, written to `directory`."""
        root = source(level, directory)
        version = root / "proto/swarm/version.py"
        if not version.exists():  # the installation writes it
            version.write_text(f'VERSION = "0.{level}.0"\n')
        program = cls(root)
        program._run([program.interpreter, "proto/build_stubs.py"], 120)
        # With PYTHONDONTWRITEBYTECODE, every command and daemon would compile what it imports.
        program._run([program.interpreter, "-m", "compileall", "-q", "proto", "orchestrator", "agent"], 120)
        return program

    def package(self) -> Path:
        """Builds its package for Debian 12. Releases have one from level 5 on."""
        self._run([self.interpreter, "-m", "orchestrator.servers.package", "--debian=12"], 600)
        return next(self.root.glob("dist/*.deb"))

    def swarmctl(self, lab: str, *arguments: str, timeout: float = 90, stdin: str = "") -> str:
        """The output of a command in a lab. Raises AssertionError if it fails, TimeoutExpired if it does not exit."""
        program = "from orchestrator.swarmctl import main; main()"
        return self._run([self.interpreter, "-c", program, *arguments], timeout, stdin, SWARM_LAB=lab)

    def python(self, code: str, *arguments: str) -> str:
        """The output of a script that imports this version."""
        return self._run([self.interpreter, "-c", code, *arguments], 120)

    def _run(self, command: list[str], timeout: float, stdin: str = "", **environment: str) -> str:
        # Python looks for modules in the working directory first.
        done = subprocess.run(
            command,
            cwd=self.root,
            env={**self.environment, **environment},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout,
            check=False,
        )
        assert done.returncode == 0, f"{command}: exit {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout
