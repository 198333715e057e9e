"""What standalone containers need, with real conmon and OCI runtimes: standard streams, restarts, pauses,
changed limits, and parts of the host."""

import asyncio
import ctypes
import os
import signal
import time
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound
from swarm.host import attaching
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime import cgroups
from agent.runtime.interface import BindMount, ContainerPhase
from agent.runtime.oci import OciRuntime
from orchestrator.docker_api.node import monitor
from tests.support.labs.runtime_bench import NEEDS_CONMON, Bench, bench, call, printed
from tests.support.waiting import eventually

__all__ = ["bench"]

pytestmark = [
    pytest.mark.cluster,
    NEEDS_CONMON,
]

LONG_ID = "0123456789abcdef" * 4


async def attached(bench: Bench, container_id: str, **options: float) -> monitor.Attachment:
    streams = bench.runtime.streams(container_id)
    return await monitor.connect(streams.socket, **options)


async def everything(attachment: monitor.Attachment) -> dict[int, bytes]:
    found = {1: b"", 2: b""}
    async with asyncio.timeout(60):
        while (piece := await attachment.read()) is not None:
            found[piece[0]] += piece[1]
    return found


async def test_a_client_that_is_there_before_the_start_gets_and_gives_everything(bench: Bench) -> None:
    script = "echo begun; echo problem >&2; cat; echo over; exit 4"
    settings = replace(bench.settings(LONG_ID, "sh", "-c", script), stdin=True, stdin_once=True)
    await bench.runtime.create(settings)
    with await attached(bench, LONG_ID) as client:
        await bench.runtime.start(LONG_ID)
        sent = os.urandom(1 << 20)
        await client.write(sent)
        client.end_input()
        assert await everything(client) == {1: b"begun\n" + sent + b"over\n", 2: b"problem\n"}
    assert (await bench.runtime.wait(LONG_ID)).exit_code == 4
    with pytest.raises(NotFound, match="does not run"):
        await attached(bench, LONG_ID)


async def test_standard_input_outlives_its_clients_unless_it_is_for_one(bench: Bench) -> None:
    settings = replace(bench.settings("c", "sh", "-c", "while read line; do echo got $line; done"), stdin=True)
    await bench.run(settings)
    for word in (b"one", b"two"):
        with await attached(bench, "c") as client:
            await client.write(word + b"\n")
            assert await client.read() == (1, b"got " + word + b"\n")
            client.end_input()
    assert (await bench.runtime.state("c")).phase is ContainerPhase.RUNNING  # type: ignore[union-attr]


async def test_a_terminal_has_the_size_that_its_client_wants(bench: Bench) -> None:
    script = "trap 'stty size' WINCH; echo ready; while true; do read line && echo $line; done"
    await bench.runtime.create(replace(bench.settings("c", "sh", "-c", script), terminal=True, stdin=True))
    with await attached(bench, "c") as client:
        await bench.runtime.start("c")
        assert await client.read() == (1, b"ready\r\n")
        attaching.resize(bench.runtime.streams("c").control, 33, 77)
        assert await client.read() == (1, b"33 77\r\n")
        await client.write(b"hello\n")
        async with asyncio.timeout(10):
            text = b""
            while text.count(b"hello") < 2:  # the terminal's echo, and the program
                text += (await client.read() or (1, b""))[1]


async def test_a_client_that_stops_reading_is_left_behind(bench: Bench) -> None:
    script = "dd if=/dev/zero bs=1M count=40 2>/dev/null; echo end >&2"
    await bench.runtime.create(replace(bench.settings("c", "sh", "-c", script), log_limit=1 << 20))
    with await attached(bench, "c", stall_timeout=0.3) as client:
        await bench.runtime.start("c")
        async with asyncio.timeout(30):
            assert (await bench.runtime.wait("c")).exit_code == 0
        with pytest.raises(DeadlineExceeded, match="was not read"):
            await everything(client)


async def test_a_container_lives_again_with_its_files_and_its_log(bench: Bench) -> None:
    settings = bench.settings("c", "sh", "-c", "echo life >>/tmp/lives; cat /tmp/lives; exit 3")
    for number in (1, 2, 3):
        before = time.time()
        await bench.run(settings)
        ended = await bench.runtime.wait("c")
        assert ended.exit_code == 3 and before - 1 < ended.ended_at < time.time() + 1
        lines = [line.line async for line in printed(settings.log_path)]
        assert len(lines) == sum(range(number + 1)), "the log goes on"
        await bench.runtime.delete("c")


async def test_a_container_stays_under_control_when_its_host_prefers_another_runtime(bench: Bench) -> None:
    """Its host was upgraded, or got another OCI runtime."""
    await bench.runtime.create(bench.settings("c", "sleep", "1000"))
    bench.program = "runc" if bench.program == "crun" else "crun"
    other = bench.restarted()
    await other.start("c")
    assert (await other.exec("c", ("echo", "hello"), timeout=30)).output == b"hello\n"
    assert await other.update(replace(bench.settings("d", "true"), id="c", pids=9)) == ()
    await other.delete("c")


async def test_an_exit_is_known_although_no_daemon_watched(bench: Bench) -> None:
    await bench.run(bench.settings("c", "true"))
    await bench.runtime.wait("c")
    before = time.time()
    await asyncio.sleep(0.1)
    state = await bench.restarted().state("c")
    assert state is not None and before - 1 < state.ended_at <= before


async def test_a_paused_container_stands_still_until_it_is_resumed_or_killed(bench: Bench) -> None:
    settings = bench.settings("c", "sh", "-c", "while true; do echo tick >>/tmp/ticks; sleep 0.02; done")
    ticks = settings.rootfs / "tmp" / "ticks"  # not the log: conmon is not paused, and may write that late
    await bench.run(settings)
    eventually(ticks.exists)
    await bench.runtime.pause("c")
    state = await bench.restarted().state("c")
    assert state is not None and state.paused and state.phase is ContainerPhase.RUNNING
    size = ticks.stat().st_size
    with pytest.raises(FailedPrecondition, match="paused"):
        await bench.runtime.exec("c", ("true",), timeout=5)
    await asyncio.sleep(0.1)
    assert ticks.stat().st_size == size
    await bench.runtime.resume("c")
    eventually(lambda: ticks.stat().st_size > size)
    await bench.runtime.pause("c")
    await bench.runtime.signal("c", signal.SIGKILL)
    async with asyncio.timeout(10):
        assert (await bench.runtime.wait("c")).exit_code == 128 + signal.SIGKILL
    with pytest.raises(FailedPrecondition):
        await bench.runtime.pause("c")


def limit(bench: Bench, controller: str, name: str) -> int:
    return int(next(Path("/sys/fs/cgroup").glob(f"{controller}/{bench.name}/c/{name}")).read_text())


async def test_a_running_container_gets_other_limits(bench: Bench) -> None:
    settings = replace(bench.settings("c", "sleep", "1000"), memory_bytes=64 << 20, nano_cpus=10**9)
    await bench.run(settings)
    access = HostAccess(cpus="0", cpu_shares=512)
    assert (
        await bench.runtime.update(replace(settings, memory_bytes=128 << 20, nano_cpus=0, pids=50, access=access)) == ()
    )
    if not (Path("/sys/fs/cgroup") / "memory").is_dir():
        return  # the names below are those of version 1
    assert limit(bench, "memory", "memory.limit_in_bytes") == 128 << 20
    assert (limit(bench, "pids", "pids.max"), limit(bench, "cpu", "cpu.shares")) == (50, 512)
    assert limit(bench, "cpuset", "cpuset.cpus") == 0
    assert limit(bench, "cpu", "cpu.cfs_quota_us") == 100_000 * (os.cpu_count() or 1), "all that the host has"
    await bench.runtime.update(replace(settings, memory_bytes=0))
    assert limit(bench, "memory", "memory.limit_in_bytes") > 1 << 40


async def test_a_privileged_container_has_the_host_in_its_hands(bench: Bench) -> None:
    script = """
    grep -E 'CapEff|Seccomp:' /proc/self/status; mount -t tmpfs none /tmp && echo mounts
    touch /sys/fs/cgroup/x 2>&1 | grep -c 'Read-only'; mount | grep ' /sys type' | grep -c 'rw,'
    ls /dev | wc -l; echo 1 >/proc/sys/vm/drop_caches && echo writes
    """
    settings = bench.settings("c", "sh", "-c", script)
    code, lines = await bench.output(replace(settings, access=HostAccess(privileged=True)))
    assert code == 0, lines
    assert int(lines[0].split()[1], 16) & (1 << 21), "CAP_SYS_ADMIN"
    assert lines[1:5] == ["Seccomp:\t0", "mounts", "0", "1"] and lines[-1] == "writes"
    assert int(lines[5]) > 15


async def test_a_container_joins_the_host_and_others(bench: Bench) -> None:
    script = (
        "for kind in pid ipc uts; do readlink /proc/self/ns/$kind; done; hostname; [ -e /dev/shm/mark ] && echo shared"
    )
    donor = bench.settings("donor", "sh", "-c", "touch /dev/shm/mark; df /dev/shm | grep -c 8192; exec sleep 1000")
    pid = await bench.run(replace(donor, access=HostAccess(ipc_mode="shareable", shm_bytes=8 << 20)))
    assert (await anext(printed(donor.log_path, follow=True))).line == b"1"
    access = HostAccess(pid_mode="container:donor", ipc_mode="container:donor", uts_mode="host", cgroup_mode="host")
    code, lines = await bench.output(replace(bench.settings("guest", "sh", "-c", script), access=access))
    expected = [
        str(Path(f"/proc/{place}/ns/{kind}").readlink())
        for place, kind in ((pid, "pid"), (pid, "ipc"), ("self", "uts"))
    ]
    assert (code, lines) == (0, [*expected, os.uname().nodename, "shared"])
    plain = bench.settings("plain", "sleep", "1000")
    await bench.run(plain)
    with pytest.raises(FailedPrecondition, match="does not share its IPC"):
        await bench.runtime.create(replace(bench.settings("x", "true"), access=HostAccess(ipc_mode="container:plain")))


async def test_later_mounts_of_the_host_reach_a_container_that_wants_them(bench: Bench) -> None:
    place = bench.base / "place"
    (place / "disk").mkdir(parents=True)
    call("mount", "--bind", str(place), str(place))
    try:
        call("mount", "--make-shared", str(place))
        settings = bench.settings("c", "sh", "-c", "until [ -e /place/disk/mark ]; do sleep 0.05; done")
        await bench.run(replace(settings, mounts=(BindMount(place, "/place", propagation="rslave"),)))
        call("mount", "-t", "tmpfs", "none", str(place / "disk"))
        (place / "disk/mark").touch()
        async with asyncio.timeout(20):
            assert (await bench.runtime.wait("c")).exit_code == 0
    finally:
        call("umount", "--recursive", str(place))


async def test_what_a_container_leaves_in_the_hosts_pid_namespace_is_killed_with_it(bench: Bench) -> None:
    settings = bench.settings("c", "sh", "-c", "sleep 4321 & exit 3")
    await bench.run(replace(settings, access=HostAccess(pid_mode="host")))
    async with asyncio.timeout(10):
        assert (await bench.runtime.wait("c")).exit_code == 3
    eventually(lambda: not cgroups.processes(cgroups.hierarchies(), f"/{bench.name}", "c"))


@pytest.mark.parametrize(
    ("access", "sentence"),
    [
        (HostAccess(security_options=["fly=high"]), "fly=high"),
        (HostAccess(security_options=["seccomp={}"]), "seccomp profile"),
        (HostAccess(device_rules=["x"]), "not a device rule"),
        (HostAccess(uts_mode="moon"), "moon"),
    ],
)
async def test_bad_access_is_refused_and_leaves_nothing(bench: Bench, access: HostAccess, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        await bench.runtime.create(replace(bench.settings("c", "true"), access=access))
    assert await bench.leftovers() == []


async def test_clearing_the_tasks_does_not_touch_standalone_containers(bench: Bench) -> None:
    directory = bench.base / "state/engine/containers/mine"
    directory.mkdir(parents=True)
    await bench.run(bench.settings("task", "sleep", "1000"))
    await bench.run(replace(bench.settings("mine", "sleep", "1000"), log_path=directory / "log"))
    assert [state.id for state in await bench.restarted().containers()] == ["mine", "task"]
    assert (directory / "bundle").is_dir() and (bench.base / "run/e/containers/mine").is_dir()
    assert bench.cgroups("engine/mine")
    await bench.runtime.delete("task")
    await bench.runtime.clear()
    assert (await bench.runtime.exec("mine", ("true",), timeout=10)).exit_code == 0
    await bench.runtime.delete("mine")
    await OciRuntime(bench.base / "state/engine", bench.base / "run/e", f"/{bench.name}/engine").clear()
    await bench.runtime.clear()
    assert not bench.cgroups()


async def test_the_hosts_message_queues_need_no_mount_on_the_host(bench: Bench) -> None:
    libc, name = ctypes.CDLL(None), f"/{bench.name}".encode()
    os.close(libc.mq_open(name, os.O_CREAT | os.O_RDWR, 0o600, None))
    try:
        settings = replace(bench.settings("c", "ls", "/dev/mqueue"), access=HostAccess(ipc_mode="host"))
        assert bench.name in (await bench.output(settings))[1]
    finally:
        libc.mq_unlink(name)
