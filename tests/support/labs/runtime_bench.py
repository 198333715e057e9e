"""The container runtime of one host, for tests: root filesystems with busybox, a network namespace, and what stays behind."""

import asyncio
import contextlib
import os
import re
import shutil
import subprocess
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from agent.logs import reading
from agent.runtime import cgroups
from agent.runtime.interface import ContainerSettings
from agent.runtime.oci import OciRuntime
from orchestrator.lab.wiring import cgroups_of

APPLETS = "sh sleep echo cat ls id env mount hostname dd mkdir chown unshare true kill wc touch grep seq"
PASSWD = "root:x:0:0::/root:/bin/sh\nbob:x:1000:100::/home/bob:/bin/sh\n"
GROUP = "root:x:0:\nusers:x:100:\nextra:x:7:bob\nmore:x:8:\n"
NEEDS_CONMON = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("conmon") is None, reason="needs root, conmon and runc"
)


@dataclass
class Bench:
    """The runtime of one host, with a network namespace and root filesystems that contain busybox."""

    base: Path
    name: str
    program: str | None = None  # the OCI runtime; None: the host's best one
    runtime: OciRuntime = field(init=False)

    def __post_init__(self) -> None:
        self.runtime = self.restarted()

    def restarted(self) -> OciRuntime:
        """A new runtime for the same host, like after a restart of the agent."""
        return OciRuntime(self.base / "state", self.base / "run", f"/{self.name}", self.program)

    def settings(self, container_id: str, *arguments: str) -> ContainerSettings:
        root = self.base / "roots" / container_id
        for directory in ("bin", "etc", "tmp"):
            (root / directory).mkdir(parents=True)
        shutil.copy(shutil.which("busybox") or "/bin/busybox", root / "bin/busybox")
        for applet in APPLETS.split():
            (root / "bin" / applet).symlink_to("busybox")
        (root / "etc/passwd").write_text(PASSWD)
        (root / "etc/group").write_text(GROUP)
        return ContainerSettings(
            id=container_id,
            rootfs=root,
            arguments=arguments,
            environment=("GREETING=hello",),
            directory="/",
            user="",
            hostname=f"host-{container_id[:12]}",
            network_namespace=Path("/run/netns") / self.name,
            log_path=self.log(container_id),
        )

    def log(self, container_id: str) -> Path:
        return self.base / "state/containers" / container_id / "log"

    async def run(self, settings: ContainerSettings) -> int | None:
        """Creates and starts a container. Returns its process id."""
        await self.runtime.create(settings)
        return (await self.runtime.start(settings.id)).pid

    async def output(self, settings: ContainerSettings) -> tuple[int | None, list[str]]:
        """Runs a container until it exits. Returns the exit code and the lines of its output."""
        await self.run(settings)
        async with asyncio.timeout(60):
            ended = await self.runtime.wait(settings.id)
        lines = [line.line.decode() async for line in printed(settings.log_path)]
        await self.runtime.delete(settings.id)
        return ended.exit_code, lines

    def cgroups(self, below: str = "") -> list[Path]:
        """The host's cgroups in all hierarchies. A search of /sys/fs/cgroup would fail when other tests remove theirs."""
        return cgroups_of(f"{self.name}/{below}")

    async def leftovers(self) -> list[str]:
        """Everything that this host has left in the kernel and in its directories, except logs. Processes that were killed
        may need a moment to exit."""
        groups = [str(path) for path in self.cgroups() if path.name != self.name]
        files = [
            str(path) for place in ("state", "run") for path in (self.base / place).rglob("*") if not path.is_dir()
        ]
        for _ in range(100):
            if not self.processes():
                break
            await asyncio.sleep(0.05)
        return (
            groups
            + [path for path in files if not re.search(r"/(log(\.\d+(\.gz)?|\.tmp)?|crun)$", path)]
            + self.processes()
        )

    def processes(self) -> list[str]:
        found = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                line = path.read_bytes().replace(b"\0", b" ").decode(errors="replace")
                if str(self.base) in line:
                    found.append(line)
        return found

    def monitor_pid(self, container_id: str) -> int:
        return int((self.base / "run/containers" / container_id / "monitor.pid").read_text())


async def printed(log: Path, *, follow: bool = False) -> AsyncIterator[reading.LogLine]:
    async for lines in reading.read(log, follow=follow):
        for line in lines:
            yield line


def call(*words: str) -> None:
    subprocess.run(words, check=True, capture_output=True)


@contextlib.asynccontextmanager
async def opened(program: str | None = None) -> AsyncIterator[Bench]:
    """A bench that checks at its end that no container left anything."""
    name = f"swrt-{os.getpid()}-{uuid.uuid4().hex[:6]}"
    found = Bench(Path("/tmp") / name, name, program)
    found.base.mkdir()
    call("ip", "netns", "add", name)
    try:
        yield found
    finally:
        for state in await found.runtime.containers():
            await found.runtime.delete(state.id)
        left = await found.leftovers()
        call("ip", "netns", "del", name)
        for root in cgroups.hierarchies().roots:
            for group in (root / name / "monitors", root / name):
                with contextlib.suppress(FileNotFoundError):
                    group.rmdir()
        shutil.rmtree(found.base)
    assert left == [], "something stayed behind"


@pytest.fixture(params=["crun", "runc"])
async def bench(request: pytest.FixtureRequest) -> AsyncIterator[Bench]:
    if shutil.which(request.param) is None:
        pytest.skip(f"{request.param} is not installed")
    async with opened(request.param) as found:
        yield found
