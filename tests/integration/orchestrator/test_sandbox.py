"""What a process in a sandbox has, asked from within. Its counterparts are on loopback."""

import asyncio
import json
import os
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, ResourceExhausted

from orchestrator.features.delivery.sources import container, sandbox
from orchestrator.features.delivery.sources.confined import limits
from orchestrator.features.delivery.sources.sandbox import MountedWorkspace, Sandbox
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from tests.support.waiting import TIMEOUT, until

pytestmark = [pytest.mark.root, pytest.mark.slow]

PROBE = """
import ctypes, json, os, socket, sys, time
job = json.load(sys.stdin)
if job.get("hangs"):
    if os.fork() == 0:
        os.setsid()
        print("detached")
    time.sleep(600)
if job.get("hoards"):
    held = ctypes.CDLL(None).memfd_create(b"held", 0)  # no limit of a process counts it
    for _ in range(job["hoards"]):
        os.write(held, bytes(1 << 20))
    sys.exit()
if "changes" in job:
    def works(change):
        try:
            eval(change)
        except OSError:
            return False
        return True
    sys.exit(print(json.dumps([each for each in job["changes"] if works(each)])))
def answer(port):
    try:
        return socket.create_connection(("git.test", port), 30).recv(9).decode()
    except ConnectionRefusedError:
        return "refused"
directories = ("/", "/dev", "/etc", "/usr/lib", "/tmp", os.path.dirname(__file__))
libc = ctypes.CDLL(None)
capabilities = (ctypes.c_uint32 * 6)()
assert libc.capget((ctypes.c_uint32 * 2)(0x20080522, 0), capabilities) == 0
print(json.dumps({
    "ids": [os.getuid(), os.getgid(), os.getpid(), *os.getgroups()],
    "variables": sorted(set(os.environ) - {"LC_CTYPE"}),
    "seen": [path for path in job["paths"] if os.path.exists(path)],
    "writable": [path for path in directories if os.access(path, os.W_OK)],
    "no_new_privileges": libc.prctl(39, 0, 0, 0, 0),
    "capabilities": [any(capabilities), any(libc.prctl(23, each, 0, 0, 0) == 1 for each in range(64))],
    "filtered": libc.prctl(21, 0, 0, 0, 0) == 2,
    "user_namespace": libc.unshare(0x10000000) == 0,
    "descriptors": [each for each in range(256) if os.path.exists(each)],
    "interfaces": [name for _, name in socket.if_nameindex() if name.startswith(("lo", "eth", "en"))],
    "answers": [answer(port) for port in job["ports"]],
}))
"""


@pytest.fixture(autouse=True)
def probe(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        (package := Path(name, "probe")).mkdir()
        package.chmod(0o777)
        (package / "__main__.py").write_text(PROBE)
        monkeypatch.setattr(sandbox, "_PACKAGES", [*sandbox._PACKAGES, package])
        yield


@pytest.fixture(autouse=True, params=container.RUNTIMES)
def runtime(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """No test leaves a cgroup behind."""
    monkeypatch.setattr(container, "RUNTIMES", ("not-installed", request.param))
    monkeypatch.setattr(sandbox, "id_source", lambda: lambda: f"test-{os.getpid()}")
    yield
    for place in ("", "*/"):
        assert not list(Path("/sys/fs/cgroup").glob(f"{place}swarm-sandbox-test-{os.getpid()}"))


async def test_a_process_has_only_our_code_and_one_port() -> None:
    def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"hello")
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as server:
        with socket.create_server(("127.0.0.1", 0)) as other, tempfile.NamedTemporaryFile() as private:
            ports = [server.sockets[0].getsockname()[1], other.getsockname()[1]]
            paths = [private.name, __file__, "/proc", "/sys", "/run", "/var/lib", "/etc/shadow", sys.executable]
            box = Sandbox("git.test", ports[0], ["127.0.0.1"])
            assert await box.run("probe", {"paths": paths, "ports": ports}, {"file": private.fileno()}, TIMEOUT) == 0, (
                box.output
            )
    assert json.loads(box.output) == {
        "ids": [65533, 65533, 1],
        "variables": ["HOME", "PATH", "PYTHONPATH"],
        "seen": [sys.executable],
        "writable": ["/tmp"],
        "no_new_privileges": 1,
        "capabilities": [False, False],
        "filtered": True,
        "user_namespace": False,
        "descriptors": [0, 1, 2, 3],
        "interfaces": ["lo"],
        "answers": ["hello", "refused"],
    }


async def test_a_poll_cannot_replace_the_checkout_and_a_deployment_can_only_read_it(tmp_path: Path) -> None:
    async def working(view: container.WorkspaceView, *changes: str) -> list[str]:
        box = Sandbox("git.test", 1, [], MountedWorkspace(await workspace.ensure_mounted(), view))
        assert await box.run("probe", {"changes": changes}, {}, TIMEOUT) == 0, box.output
        return json.loads(box.output)

    with closing(SourceWorkspace(tmp_path)) as workspace:
        allowed = ["open('a', 'w')", "open('../cache/b', 'w')"]
        assert await working(container.WHOLE, *allowed, "os.rename('../files', '../cache/files')") == allowed
        reading = "open('a')"
        refused = ("open('a', 'w')", "open('../cache/b')", "open('/workspace/cache/b')")
        assert await working(container.ONLY_FILES, reading, *refused) == [reading]


async def test_no_process_outlasts_a_cancellation_or_the_deadline() -> None:
    held, inherited = os.pipe()
    box = Sandbox("git.test", 1, [])
    running = asyncio.create_task(box.run("probe", {"hangs": True}, {"file": inherited}, TIMEOUT))
    await until(lambda: b"detached" in box.output)
    running.cancel()
    await asyncio.wait([running])
    for timeout in (0.001, 0.5):
        with pytest.raises(DeadlineExceeded):
            await Sandbox("git.test", 1, []).run("probe", {"hangs": True}, {"file": inherited}, timeout)
    await check_all_exit(held, inherited)


async def check_all_exit(held: int, inherited: int) -> None:
    os.close(inherited)
    async with asyncio.timeout(TIMEOUT):
        assert await asyncio.to_thread(os.read, held, 1) == b""  # no process has the other end any more
    os.close(held)


async def test_no_process_outlasts_the_manager() -> None:
    """The death of a manager closes its end of the channel."""
    (held, inherited), (ours, theirs), box = os.pipe(), socket.socketpair(), Sandbox("git.test", 1, [])
    with ours, theirs:
        ours.sendall(box._launch_settings_json("probe"))
        process = await box._start_launcher(theirs.fileno(), inherited)
        reading = asyncio.create_task(box._communicate(process, b'{"hangs": true}'))
        await until(lambda: b"detached" in box.output)
    await check_all_exit(held, inherited)
    await reading


async def test_the_memory_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_MEMORY_BYTES", 64 << 20)
    with tempfile.TemporaryFile() as file:
        assert await Sandbox("git.test", 1, []).run("probe", {"hoards": 8}, {"file": file.fileno()}, TIMEOUT) == 0
        with pytest.raises(ResourceExhausted, match="the limit is 64 MiB"):
            await Sandbox("git.test", 1, []).run("probe", {"hoards": 96}, {"file": file.fileno()}, TIMEOUT)
