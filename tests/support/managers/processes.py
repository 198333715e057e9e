"""Managers as processes of their own, each on what looks like its own host."""

import asyncio
import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from swarm.enrolment.joining import join
from swarm.identity.peers import TlsFiles
from swarm.rpc.channels import open_local
from swarm.v1 import control_pb2
from swarm.v1.control_pb2_grpc import ControlStub

from tests.support.ports import free_port
from tests.support.waiting import until

DEADLINE = 60.0
MODULE = [sys.executable, "-m", "orchestrator.manager"]


class Host:
    """What a manager sees of its host: directories and ports."""

    def __init__(self, directory: Path, name: str) -> None:
        self.name = name
        self.state, self.run = directory / name / "s", directory / name / "r"
        self.cluster, self.enrolment = free_port(), free_port()
        self.process: asyncio.subprocess.Process | None = None
        self.stderr = directory / f"{name}.log"

    @property
    def common(self) -> list[str]:
        return [
            "--state-dir", str(self.state), "--run-dir", str(self.run), "--advertise", "127.0.0.1",
            "--cluster-port", str(self.cluster),
        ]  # fmt: skip

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.cluster}"

    def init(self) -> dict[str, str]:
        done = subprocess.run(
            [*MODULE, "init", *self.common, "--hostname", self.name], check=True, capture_output=True, timeout=DEADLINE
        )
        made: dict[str, str] = json.loads(done.stdout)
        return made

    async def start(self, joins: str = "", *, abandoned: bool = False) -> bytes:
        """Returns what it wrote to its ready descriptor; `abandoned`: its parent process is gone before it is ready."""
        reader, writer = os.pipe()
        with self.stderr.open("ab") as output:
            self.process = await asyncio.create_subprocess_exec(
                *MODULE, "run", *self.common, "--listen", "127.0.0.1", "--enrolment-port", str(self.enrolment),
                "--metrics", "", "--join", joins, "--ready-fd", str(writer),
                pass_fds=(writer,), stderr=output, stdout=output, start_new_session=True,
            )  # fmt: skip
        os.close(writer)
        try:
            if abandoned:
                return b""
            async with asyncio.timeout(DEADLINE):
                return await asyncio.to_thread(os.read, reader, 64)
        finally:
            os.close(reader)

    async def ended(self) -> int:
        assert self.process is not None
        async with asyncio.timeout(DEADLINE):
            return await self.process.wait()

    async def stop(self, number: int = signal.SIGTERM) -> int:
        assert self.process is not None
        self.process.send_signal(number)
        return await self.ended()

    @asynccontextmanager
    async def control(self) -> AsyncIterator[ControlStub]:
        async with open_local(self.run / "control.sock") as channel:
            yield ControlStub(channel)

    async def info(self) -> control_pb2.GetInfoResponse:
        async with self.control() as stub:
            return await stub.GetInfo(control_pb2.GetInfoRequest(), timeout=DEADLINE)

    async def until(self, condition: Callable[[control_pb2.GetInfoResponse], bool]) -> control_pb2.GetInfoResponse:
        async def matching() -> control_pb2.GetInfoResponse | None:
            return info if condition(info := await self.info()) else None

        return await until(matching, period=0.05)

    async def join(self, other: Host) -> str:
        """Joins as a manager and starts; returns the node id."""
        async with other.control() as stub:
            token = (await stub.GetJoinTokens(control_pb2.GetJoinTokensRequest(), timeout=DEADLINE)).manager
        joined = await join(
            token,
            [f"127.0.0.1:{other.enrolment}"],
            files=TlsFiles(self.state / "certificates"),
            hostname=self.name,
            advertise_address=self.address,
            request_id=self.name,
        )
        assert await self.start(",".join(joined.managers)) == b"ready\n"
        return joined.node_id


def running(path: Path) -> int | None:
    """The process id of the running manager, or None if no manager runs."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        content = os.pread(descriptor, 32, 0).decode(errors="replace").strip()
        return int(content) if content.isdecimal() else None
    finally:
        os.close(descriptor)
    return None
