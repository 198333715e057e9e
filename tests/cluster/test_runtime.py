"""Containers with real conmon and runc: their life, their limits, and the cleanup after crashes."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import (
    AlreadyExists,
    CommandNotFound,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
)
from swarm.host import linux
from swarm.host.process import run
from swarm.rpc import conversation as talk
from swarm.v1.containers_pb2 import HostAccess

from agent.exec.debugger import debugger
from agent.host import mounting, processes
from agent.logs.files import size_and_time
from agent.logs.last_line import last_line
from agent.runtime import cgroups, usage
from agent.runtime.cdi import CdiFiles, Edits, device_nodes
from agent.runtime.interface import (
    BindMount,
    ContainerEnded,
    ContainerPhase,
    ExecSettings,
    Runtime,
    Terminal,
    TmpfsMount,
)
from agent.runtime.observation import MONITOR_LOST
from agent.runtime.oci import OciRuntime
from tests.support.agents.exec_client import ID, Client
from tests.support.cdi import write_gpus
from tests.support.labs.runtime_bench import NEEDS_CONMON, Bench, bench, printed
from tests.support.waiting import idle

__all__ = ["bench"]

pytestmark = [pytest.mark.cluster, NEEDS_CONMON]


@pytest.mark.essential
async def test_the_life_of_a_container(bench: Bench) -> None:
    runtime: Runtime = bench.runtime
    settings = bench.settings(
        "c", "sh", "-c", "trap 'exit 7' TERM; echo out; echo err >&2; while true; do sleep 0.1; done"
    )
    assert await runtime.state("c") is None
    await runtime.create(settings)
    created = await runtime.state("c")
    assert created is not None and created.phase is ContainerPhase.CREATED and created.pid > 0
    assert not settings.log_path.exists() or settings.log_path.read_text() == "", "nothing runs before start"
    with pytest.raises(AlreadyExists):
        await runtime.create(settings)
    started = await runtime.start("c")
    assert (started.phase, started.pid) == (ContainerPhase.RUNNING, created.pid)
    assert (await runtime.start("c")).pid == created.pid, "start is repeatable"
    waiting = asyncio.create_task(runtime.wait("c"))
    lines = printed(settings.log_path, follow=True)
    async with asyncio.timeout(30):
        assert {(line.stream, line.line) for line in [await anext(lines), await anext(lines)]} == {
            ("stdout", b"out"),
            ("stderr", b"err"),
        }
    used = await runtime.stats("c")
    assert used.pids >= 1 and used.memory_bytes > 0
    await runtime.signal("c", signal.SIGTERM)
    async with asyncio.timeout(30):
        ended = await waiting
    assert (ended.phase, ended.exit_code, ended.out_of_memory) == (ContainerPhase.EXITED, 7, False)
    assert await runtime.wait("c") == ended == await runtime.state("c")
    await runtime.signal("c", signal.SIGKILL)  # not an error
    with pytest.raises(ContainerEnded):
        await runtime.start("c")
    with pytest.raises(FailedPrecondition):
        await runtime.exec("c", ("true",), timeout=5)
    await runtime.delete("c")
    await runtime.delete("c")
    assert await runtime.state("c") is None and await runtime.containers() == []
    assert settings.log_path.exists(), "the log belongs to the agent"
    for gone in (runtime.start("c"), runtime.wait("c"), runtime.stats("c"), runtime.signal("c", 15)):
        with pytest.raises(NotFound):
            await gone


@pytest.mark.essential
async def test_what_a_container_sees(bench: Bench) -> None:
    (bench.base / "hosts").write_text("10.0.0.1 me\n")
    script = """
    id; hostname; env; cat /etc/hosts; echo x 2>/dev/null >/etc/hosts || echo hosts-read-only
    echo x 2>/dev/null >/proc/sys/kernel/hostname || echo proc-read-only
    mkdir /sys/fs/cgroup/*/x 2>/dev/null || echo cgroup-read-only
    wc -c </proc/keys; ls /sys/firmware | wc -l; ls /proc | grep -c '^[0-9]'
    grep -E 'CapEff|CapBnd|Seccomp:|NoNewPrivs' /proc/self/status
    unshare -m true 2>/dev/null || echo no-new-namespaces
    touch /scratch/a && mount | grep -c ' /scratch type tmpfs'
    echo null >/dev/null && touch /dev/shm/a && echo devices
    cat /proc/sys/net/ipv4/ip_unprivileged_port_start
    """
    settings = replace(
        bench.settings("c", "sh", "-c", script),
        user="bob",
        groups=("more",),
        mounts=(BindMount(bench.base / "hosts", "/etc/hosts", True), TmpfsMount("/scratch", 1 << 20)),
        sysctls={"net.ipv4.ip_unprivileged_port_start": "80"},
    )
    code, lines = await bench.output(settings)
    text = "\n".join(lines)
    assert code == 0, text
    assert lines[0] == "uid=1000(bob) gid=100(users) groups=7(extra),8(more),100(users)"
    assert lines[1] == "host-c"
    for expected in ("GREETING=hello", "HOME=/home/bob", "HOSTNAME=host-c", "10.0.0.1 me", "hosts-read-only"):
        assert expected in lines
    for expected in ("proc-read-only", "cgroup-read-only", "no-new-namespaces", "devices", "80"):
        assert expected in lines, text
    assert "Seccomp:\t2" in lines and "CapEff:\t0000000000000000" in lines and "CapBnd:\t00000000a80425fb" in lines


CALLS = """
import ctypes, errno, os, socket, sys, tempfile
libc, seccomp = ctypes.CDLL(None, use_errno=True), ctypes.CDLL("libseccomp.so.2")
def call(name, *arguments):
    words = [ctypes.c_long(argument) for argument in (*arguments, 0, 0, 0, 0, 0, 0)[:6]]
    result = libc.syscall(ctypes.c_long(seccomp.seccomp_syscall_resolve_name(name.encode())), *words)
    return "done" if result >= 0 else errno.errorcode[ctypes.get_errno()]
for line in sys.argv[1:]:
    name, *numbers = line.split()
    print(line, call(name, *(int(number, 0) for number in numbers)))
for family in (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6, socket.AF_NETLINK, socket.AF_PACKET):
    socket.socket(family, socket.SOCK_RAW if family in (socket.AF_NETLINK, socket.AF_PACKET) else socket.SOCK_STREAM).close()
os.waitpid(os.posix_spawn("/bin/true", ["true"], {}), 0)
with tempfile.TemporaryFile() as file:
    os.fsync(file.fileno())
print("ordinary work is done")
"""


async def test_calls_that_reach_the_kernel_or_the_host_are_refused(bench: Bench) -> None:
    """The host's own Python makes the calls. Without the filter, they would succeed or fail with other errors."""
    dangerous = (
        *(f"socket {family} 5 0" for family in ("38", "40", "0x100000026", "0x100000028")),  # AF_ALG, AF_VSOCK
        *("mount", "umount2", "bpf", "keyctl", "add_key", "io_uring_setup", "userfaultfd", "perf_event_open", "setns"),
        *("unshare 0x10000000", "clone 0x10000011", "open_by_handle_at", "init_module", "kexec_load", "pivot_root"),
    )
    settings = bench.settings("c", "/usr/bin/python3", "-c", CALLS, *dangerous)
    for name in ("lib", "lib64"):
        (settings.rootfs / name).symlink_to(f"usr/{name}")
    code, lines = await bench.output(replace(settings, mounts=(BindMount(Path("/usr"), "/usr", read_only=True),)))
    assert (code, lines) == (0, [*(f"{one} EPERM" for one in dangerous), "ordinary work is done"])


@pytest.mark.parametrize(
    ("change", "error", "sentence"),
    [
        ({"arguments": ("nothere",)}, CommandNotFound, r'exec: "nothere": executable file not found in \$PATH$'),
        ({"user": "nobody-knows"}, InvalidArgument, "/etc/passwd"),
        ({"mounts": (BindMount(Path("/does/not/exist"), "/x"),)}, NotFound, "/does/not/exist"),
        ({"network_namespace": Path("/run/netns/does-not-exist")}, Exception, "does-not-exist"),
        ({"capabilities_add": ("FLY",)}, InvalidArgument, "FLY"),
    ],
)
async def test_what_cannot_be_created_says_why_and_leaves_nothing(
    bench: Bench, change: dict[str, object], error: type[Exception], sentence: str
) -> None:
    settings = replace(bench.settings("c", "sleep", "100"), **change)  # type: ignore[arg-type]
    with pytest.raises(error, match=sentence):
        await bench.runtime.create(settings)
    assert await bench.runtime.containers() == []
    assert await bench.leftovers() == []


async def test_exit_codes_and_signals(bench: Bench) -> None:
    assert (await bench.output(bench.settings("a", "sh", "-c", "exit 42")))[0] == 42
    await bench.run(bench.settings("b", "sleep", "1000"))
    await bench.runtime.signal("b", signal.SIGKILL)
    async with asyncio.timeout(30):
        assert (await bench.runtime.wait("b")).exit_code == 128 + signal.SIGKILL


@pytest.mark.essential
async def test_limits_are_enforced_and_running_out_of_memory_is_reported(
    bench: Bench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    hungry = bench.settings("c", "sh", "-c", "dd if=/dev/zero of=/dev/null bs=200M count=1")
    await bench.run(replace(hungry, memory_bytes=16 << 20, nano_cpus=500_000_000, pids=20, cpu_shares_nano=10**9))
    async with asyncio.timeout(60):
        ended = await bench.runtime.wait("c")
    assert ended.exit_code == 137 and ended.out_of_memory
    assert "memory limit" in ended.reason
    assert (await bench.runtime.state("c")) == ended
    # conmon's note about this is in the container's directory, not in the agent's working directory.
    assert list(Path.cwd().iterdir()) == []


@pytest.mark.parametrize("is_recent", [True, False])
async def test_only_a_recent_kill_for_memory_explains_an_exit(bench: Bench, is_recent: bool) -> None:
    hog = "dd if=/dev/zero of=/dev/null bs=200M count=1"
    settings = bench.settings("c", "sh", "-c", f"{hog}; {hog}; until [ -e /end ]; do sleep 0.1; done; exit 1")
    await bench.runtime.create(replace(settings, memory_bytes=16 << 20))
    await bench.runtime.start("c")
    async with asyncio.timeout(60):
        while await bench.runtime.memory_kills("c") < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        seen = bench.base / "run/containers/c/memory-kills"
        os.utime(seen, (0, seen.stat().st_mtime + (60 if is_recent else -60)))
        (settings.rootfs / "end").touch()
        ended = await bench.restarted().wait("c")
    assert (ended.exit_code, ended.out_of_memory) == (1, is_recent)


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.parametrize("hangs_up", [False, True])
async def test_a_command_of_exec_gets_signals_and_ends_without_its_client(
    bench: Bench, has_terminal: bool, hangs_up: bool
) -> None:
    await bench.runtime.create(bench.settings("c", "sleep", "600"))
    await bench.runtime.start("c")
    client = Client(bench.base)
    wanted = ExecSettings(("sh", "-c", "sh -c 'echo ready; exec sleep 600'; exit 3"), terminal=has_terminal)
    program, terminal = bench.runtime.program("c", wanted), Terminal(24, 80) if has_terminal else None
    client.reader, client.writer = await client.sessions.begin(ID, program, stdin=False, terminal=terminal)
    client.talk.connected()
    await client.until(b"ready")
    if hangs_up:
        client.talk.say(talk.HANG_UP)
        client.writer.write(client.talk.outgoing)
    else:
        client.talk.say(talk.SIGNAL, bytes([signal.SIGTERM]))
        assert await client.code() == 128 + signal.SIGTERM
    async with asyncio.timeout(60):
        while sum("600" in each.command for each in await bench.runtime.running_processes("c")) > 1:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    client.writer.close()


async def test_rlimits_that_the_host_refuses_do_not_stop_a_container(bench: Bench) -> None:
    settings = replace(
        bench.settings("c", "sh", "-c", "ulimit -n; ulimit -c"), ulimits=(("nofile", 99, 1 << 40), ("core", 0, 0))
    )
    assert await bench.output(settings) == (0, ["99", "0"])


async def test_a_container_outlives_the_agent_that_started_it(bench: Bench) -> None:
    """A separate process creates and starts the container, and is killed. A new runtime then waits for the
    container's end."""
    # The pause lets `touch` finish: it is killed when the script exits.
    script = "while [ ! -e /tmp/stop ]; do sleep 0.05; done; sleep 0.5; echo bye; exit 3"
    settings = bench.settings("c", "sh", "-c", script)
    program = f"""
import asyncio, os, signal, sys
from pathlib import Path, PosixPath
from agent.runtime.interface import *
from agent.runtime.oci import OciRuntime
async def main():
    runtime = OciRuntime(Path({str(bench.base / "state")!r}), Path({str(bench.base / "run")!r}), {bench.name!r})
    await runtime.create({repr(settings).replace(repr(settings.rank), str(settings.rank))})
    await runtime.start("c")
    os.killpg(0, signal.SIGKILL)
asyncio.run(main())
"""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, start_new_session=True, cwd=Path(__file__).parents[2]
    )
    async with asyncio.timeout(60):
        assert await process.wait() == -signal.SIGKILL
    runtime = bench.restarted()
    (found,) = await runtime.containers()
    assert (found.id, found.phase) == ("c", ContainerPhase.RUNNING)
    waiting = asyncio.create_task(runtime.wait("c"))
    assert (await runtime.exec("c", ("touch", "/tmp/stop"), timeout=30)).exit_code == 0
    async with asyncio.timeout(30):
        assert (await waiting).exit_code == 3
    assert await last_line(settings.log_path) == "bye"


async def test_a_killed_monitor_takes_its_container_with_it_and_says_so(bench: Bench) -> None:
    pid = await bench.run(bench.settings("c", "sleep", "1000"))
    waiting = asyncio.create_task(bench.runtime.wait("c"))
    await idle()
    os.kill(bench.monitor_pid("c"), signal.SIGKILL)
    async with asyncio.timeout(30):
        ended = await waiting
    assert (ended.exit_code, ended.reason, ended.before_boot) == (137, MONITOR_LOST, False)
    assert not Path(f"/proc/{pid}/root/bin").exists()
    assert await bench.restarted().state("c") == ended


async def test_after_a_restart_of_the_host_containers_have_ended(bench: Bench) -> None:
    await bench.run(bench.settings("c", "sleep", "1000"))
    os.kill(bench.monitor_pid("c"), signal.SIGSTOP)  # so that it records nothing
    await bench.runtime.signal("c", signal.SIGKILL)
    os.kill(bench.monitor_pid("c"), signal.SIGKILL)
    shutil.rmtree(bench.base / "run")
    async with asyncio.timeout(30):
        ended = await bench.restarted().wait("c")
    assert (ended.phase, ended.exit_code, ended.reason) == (ContainerPhase.EXITED, 137, MONITOR_LOST)
    assert ended.before_boot


async def test_a_pid_of_another_process_is_not_touched(bench: Bench) -> None:
    await bench.run(bench.settings("c", "true"))
    await bench.runtime.wait("c")
    bystander = await asyncio.create_subprocess_exec("sleep", "1000")
    try:
        for name in ("pid", "monitor.pid"):
            (bench.base / "run/containers/c" / name).write_text(str(bystander.pid))
        await bench.runtime.signal("c", signal.SIGKILL)
        await bench.runtime.delete("c")
        assert bystander.returncode is None and Path(f"/proc/{bystander.pid}/exe").exists()
    finally:
        bystander.kill()
        await bystander.wait()


async def test_an_interrupted_creation_leaves_nothing(bench: Bench) -> None:
    for number in range(8):
        creating = asyncio.create_task(bench.runtime.create(bench.settings(f"c{number}", "sleep", "1000")))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.004 * number):
                await asyncio.shield(creating)
        creating.cancel()
        await asyncio.gather(creating, return_exceptions=True)
        await bench.runtime.delete(f"c{number}")
    assert await bench.leftovers() == []


async def test_a_mount_that_a_killed_runc_left_is_removed(tmp_path: Path) -> None:
    left = tmp_path / "run" / "runc" / "c" / "runc.EdQn6r"
    left.parent.mkdir(parents=True)
    left.touch()
    await run(("mount", "--bind", "/bin/true", str(left)), timeout=30)
    try:
        await OciRuntime(tmp_path / "state", tmp_path / "run", f"/swarm-test-{os.getpid()}").delete("c")
        assert not left.parent.exists()
    finally:
        await run(("umount", str(left)), timeout=30, check=False)


async def test_exec_is_bounded_in_time_and_output(bench: Bench) -> None:
    await bench.run(replace(bench.settings("c", "sleep", "1000"), user="bob"))
    result = await bench.runtime.exec("c", ("sh", "-c", "id -u; echo $GREETING; echo problem >&2; exit 3"), timeout=30)
    assert result.exit_code == 3
    assert sorted(result.output.split()) == [b"1000", b"hello", b"problem"], "the two streams are joined in any order"
    flood = await bench.runtime.exec(
        "c", ("sh", "-c", "dd if=/dev/zero bs=1M count=2 2>/dev/null; echo; echo end"), timeout=30
    )
    assert len(flood.output) == 64 * 1024 and flood.output.endswith(b"end\n")
    with pytest.raises(NotFound, match="nothere"):
        await bench.runtime.exec("c", ("nothere",), timeout=30)
    for milliseconds in (*range(20, 200, 20), 500):  # the command may be starting when the time is up
        with pytest.raises(DeadlineExceeded, match=r"`sh` did not end .* killed"):
            await bench.runtime.exec("c", ("sh", "-c", "sleep 555; true"), timeout=milliseconds / 1000)
    inside = await bench.runtime.exec("c", ("sh", "-c", "cat /proc/[0-9]*/cmdline"), timeout=30)
    assert b"555" not in inside.output.replace(b"cat", b"")


async def test_a_command_is_ended_if_its_runtime_is_killed(bench: Bench) -> None:
    await bench.run(bench.settings("c", "sleep", "1000"))
    run = bench.base / "run/containers/c"
    running = asyncio.create_task(bench.runtime.exec("c", ("sh", "-c", "sleep 555; true"), timeout=600))
    async with asyncio.timeout(60):
        command = 0
        while not (command and processes.descendants(command)):
            await asyncio.sleep(0.02)
            command = max(map(processes.read_pid, run.glob("exec-*.pid")), default=0)
        handles = [processes.Handle(pid, linux.pidfd_open(pid)) for pid in (command, *processes.descendants(command))]
        runtime = int(Path(f"/proc/{command}/stat").read_text().split()[3])
        assert runtime in processes.descendants(os.getpid())
        with processes.Handle(runtime, linux.pidfd_open(runtime)) as killed:
            killed.send(signal.SIGKILL)
            await processes.readable(killed.descriptor)
        running.cancel()  # stands in for the timeout
        await asyncio.gather(running, return_exceptions=True)
        for handle in handles:
            with handle:
                await handle.exited()
    assert not list(run.glob("exec-*"))
    assert (await bench.runtime.exec("c", ("true",), timeout=30)).exit_code == 0, "the container goes on"


async def test_an_init_reaps_and_forwards(bench: Bench) -> None:
    if not any(shutil.which(name) for name in ("docker-init", "tini-static", "catatonit")):
        pytest.skip("this host has no init program")
    settings = bench.settings("c", "sh", "-c", "cat /proc/1/comm; exec sleep 1000")
    await bench.run(replace(settings, init=True))
    waiting = asyncio.create_task(bench.runtime.wait("c"))
    line = await anext(printed(settings.log_path, follow=True))
    assert line.line not in (b"sh", b"sleep")
    await bench.runtime.signal("c", signal.SIGTERM)
    async with asyncio.timeout(30):
        assert (await waiting).exit_code == 128 + signal.SIGTERM


async def test_a_terminal_is_one(bench: Bench) -> None:
    settings = replace(bench.settings("c", "sh", "-c", "[ -t 0 ] && [ -t 1 ] && echo $TERM"), terminal=True)
    assert await bench.output(settings) == (0, ["xterm\r"])


async def test_a_read_only_root_can_be_written_nowhere(bench: Bench) -> None:
    settings = replace(bench.settings("c", "sh", "-c", "touch /x 2>&1 || touch /dev/shm/x"), read_only=True)
    code, lines = await bench.output(settings)
    assert code == 0 and "Read-only file system" in lines[0]


async def test_six_at_once_and_their_removal(bench: Bench) -> None:
    many = [bench.settings(f"c{number}", "sleep", "1000") for number in range(6)]
    await asyncio.gather(*(bench.run(settings) for settings in many))
    states = await bench.restarted().containers()
    assert [(state.id, state.phase) for state in states] == [(f"c{n}", ContainerPhase.RUNNING) for n in range(6)]
    await asyncio.gather(*(bench.runtime.delete(settings.id) for settings in many))
    assert await bench.leftovers() == []


async def test_nothing_stays_when_the_last_container_is_gone_and_the_node_leaves(bench: Bench) -> None:
    await bench.run(bench.settings("c", "/bin/sleep", "1000"))
    await bench.runtime.delete("c")
    await bench.runtime.clear()
    assert not bench.cgroups()
    assert not list((bench.base / "run").iterdir())
    await bench.runtime.clear()


def version_2() -> Path | None:
    return cgroups.hierarchies().unified


@pytest.mark.skipif(version_2() is None, reason="no version 2 of control groups is mounted")
async def test_groups_of_version_2(bench: Bench) -> None:
    """Uses only cgroup v2, like a host that has no other."""
    root = version_2()
    assert root is not None
    host = cgroups.Hierarchies(unified=root)
    inner = root / bench.name / "c" / "inner"
    inner.mkdir(parents=True)
    program = await asyncio.create_subprocess_exec("sleep", "1000")
    watched = await asyncio.create_subprocess_exec("sleep", "1000")
    try:
        (inner / "cgroup.procs").write_text(str(program.pid))
        monitors = cgroups.monitor_groups(host, f"/{bench.name}", "0::/system.slice/swarmd.service")
        assert monitors == [root / bench.name / cgroups.MONITORS]
        monitors[0].mkdir()
        (monitors[0] / "cgroup.procs").write_text(str(watched.pid))
        assert processes.in_group(program.pid, f"/{bench.name}/c")
        assert not processes.in_group(watched.pid, f"/{bench.name}/c")
        assert cgroups.processes(host, f"/{bench.name}", "c") == {program.pid}
        used = usage.stats(host, f"/{bench.name}", "c", 0)
        assert used is not None and used.cpu_seconds >= 0
        for frozen in (True, False):
            assert await cgroups.freeze(host, f"/{bench.name}", "c", frozen=frozen)
            assert cgroups.is_frozen(host, f"/{bench.name}", "c") == frozen
        assert not cgroups.remove(host, f"/{bench.name}", "c") and not cgroups.remove_parent(host, f"/{bench.name}")
        cgroups.kill(host, f"/{bench.name}", "c")
        assert await program.wait() == -signal.SIGKILL
        assert watched.returncode is None, "the monitor is no process of the container"
        assert "populated 0" in (root / bench.name / "c" / "cgroup.events").read_text()
        assert cgroups.remove(host, f"/{bench.name}", "c")
    finally:
        for process in (program, watched):
            if process.returncode is None:
                process.kill()
                await process.wait()
        cgroups.remove(host, f"/{bench.name}", "c")
        assert cgroups.remove_parent(host, f"/{bench.name}")


@pytest.mark.parametrize("capabilities", [(), ("SYS_PTRACE",)])
async def test_a_container_does_not_reach_the_host_through_a_debug_shell(
    bench: Bench, capabilities: tuple[str, ...]
) -> None:
    """A container that may trace processes opened the files of the host in /proc/PID/root of the shell."""
    (bench.base / "secret").write_text("of the host")
    look = f"while ! cat /proc/[0-9]*/root{bench.base}/secret 2>/dev/null; do sleep 0.05; done"
    settings = replace(bench.settings("c", "sh", "-c", look), capabilities_add=capabilities)
    pid = await bench.run(settings)
    assert pid is not None
    words = ("sh", "-c", "hostname; ls /proc/1/root/bin/busybox; cat /proc/1/root/proc/1/comm; sleep 1; exit 7")
    apart = bench.runtime.may_trace("c")
    command = debugger(pid, words, bench.runtime.bind_mounts("c"), apart=apart).arguments
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (7, "host-c\n/proc/1/root/bin/busybox\nsh\n")
    assert apart == bool(capabilities) == ("SYS_PTRACE" in done.stderr)
    assert [line async for line in printed(settings.log_path)] == []


@pytest.mark.parametrize("apart", [False, True])
async def test_a_debug_shell_resolves_names_as_its_container_does(bench: Bench, apart: bool) -> None:
    texts = {"hostname": "own\n", "hosts": "192.0.2.1 neighbour\n", "resolv.conf": "nameserver 127.0.0.11\n"}
    of_host = {name: Path("/etc", name).read_bytes() for name in (*texts, "nsswitch.conf")}
    (etc := bench.base / "it's $etc").mkdir()
    for name, text in texts.items():
        (etc / name).write_text(text)
    mounts = tuple(BindMount(etc / name, f"/etc/{name}") for name in texts)
    pid = await bench.run(replace(bench.settings("c", "sleep", "600"), mounts=mounts))
    assert pid is not None

    async def debug(script: str) -> subprocess.CompletedProcess[str]:
        command = debugger(pid, ("sh", "-c", script), bench.runtime.bind_mounts("c"), apart=apart).arguments
        return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60, check=False)

    done = await debug("cd /etc; cat hostname hosts resolv.conf; grep ^hosts: nsswitch.conf; test -w hosts")
    assert (done.returncode, done.stdout) == (1, "".join(texts.values()) + "hosts: files dns\n")
    assert of_host == {name: Path("/etc", name).read_bytes() for name in of_host}

    (etc / "hosts").unlink()
    done = await debug("cat /etc/resolv.conf")
    assert done.stdout == texts["resolv.conf"] and "/etc/hosts is that of the host" in done.stderr


async def test_a_read_only_mount_covers_the_file_systems_below_it(bench: Bench) -> None:
    outer, other = bench.base / "outer", bench.base / "other"
    for directory in (outer / "disk", outer / "own", other):
        directory.mkdir(parents=True)
    mounting.mount_shared_memory(outer / "disk", 1 << 20)
    try:
        script = "for place in /x /x/disk /x/own; do touch $place/file 2>/dev/null && echo $place; done"
        mounts = (BindMount(outer, "/x", read_only=True), BindMount(other, "/x/own"))
        _, writable = await bench.output(replace(bench.settings("c", "sh", "-c", script), mounts=mounts))
        (outer / "disk" / "of-the-host").touch()
    finally:
        mounting.unmount(outer / "disk")
    assert writable == ["/x/own"]


@pytest.mark.essential
async def test_mounts_in_a_read_only_mount_get_their_mount_points(bench: Bench) -> None:
    site, uploads, config = bench.base / "site", bench.base / "uploads", bench.base / "config"
    for directory in (site, uploads):
        directory.mkdir(parents=True)
    config.write_text("configured\n")
    mounts = (
        BindMount(site, "/site/", read_only=True),
        BindMount(uploads, "/site/uploads"),
        TmpfsMount("/site/var/cache"),
        BindMount(config, "/site/conf/site.conf", read_only=True),
    )
    script = "cd /site; cat conf/*; for one in . conf uploads var/cache; do touch $one/f 2>/dev/null && echo $one; done"
    _, lines = await bench.output(replace(bench.settings("c", "sh", "-c", script), mounts=mounts))
    assert lines == ["configured", "uploads", "var/cache"]


@pytest.mark.parametrize("compress", [False, True])
async def test_a_log_rotates_and_a_follower_loses_no_line(bench: Bench, compress: bool) -> None:
    """The first burst comes while no agent runs. The container waits for a file before each further one."""
    script = "for n in 0 1 2 3; do seq ${n}0001 $((n + 1))0000; until [ -e /tmp/$n ]; do sleep 0.02; done; done"
    settings = replace(bench.settings("c", "sh", "-c", script), log_limit=300_000, log_files=3, log_compress=compress)
    log = settings.log_path
    await bench.run(settings)
    async with asyncio.timeout(60), contextlib.aclosing(printed(log, follow=True)) as follower:
        followed = [int((await anext(follower)).line) for _ in range(10_000)]
        waiting = asyncio.create_task(bench.restarted().wait("c"))
        for burst in range(4):
            while (await last_line(log)) != f"{burst + 1}0000" or size_and_time(log)[0] > 300_000:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
            kept = [int(line.line) async for line in printed(log)]
            assert len(kept) > 3500 and kept == list(range(kept[0], kept[-1] + 1))
            (settings.rootfs / "tmp" / str(burst)).touch()
        await waiting
        followed += [int((await anext(follower)).line) for _ in range(30_000)]
    assert followed == list(range(1, 40_001))
    assert any(log.parent.glob("log.*.gz")) == compress


async def test_a_log_is_within_its_limit_when_a_burst_ends_the_container(bench: Bench) -> None:
    settings = replace(bench.settings("c", "seq", "20000"), log_limit=100_000)
    _, lines = await bench.output(settings)
    assert lines[-1400:] == [str(number) for number in range(18_601, 20_001)]
    assert size_and_time(settings.log_path)[0] <= 100_000


@pytest.mark.parametrize("stage", ["createContainer", "prestart"])
async def test_a_vendors_hook_writes_into_a_read_only_root(bench: Bench, stage: str) -> None:
    script = "cat /etc/driver; touch /new 2>/dev/null || echo read-only; touch /dev/shm/a && pwd"
    settings = bench.settings("c", "sh", "-c", script)
    # NVIDIA's older hook starts on the host, and enters the container's mount namespace.
    enter = """nsenter --mount --target $(grep -o '"pid": *[0-9]*' | grep -o '[0-9]*')""" if stage == "prestart" else ""
    write = f"{enter} sh -c 'echo linked > {settings.rootfs}/etc/driver'"
    edits = Edits(hooks=((stage, {"path": "/bin/sh", "args": ["sh", "-c", write], "env": ["PATH=/usr/bin:/bin"]}),))
    settings = replace(settings, read_only=True, directory="/not/in/image", cdi_edits=(edits,))
    assert await bench.output(settings) == (0, ["linked", "read-only", "/not/in/image"])
    (settings.rootfs / "from-the-host").touch()


@pytest.mark.parametrize("privileged", [False, True])
async def test_a_user_opens_its_cdi_device(bench: Bench, privileged: bool) -> None:
    rules = [{"type": "c", "major": 1, "minor": "any", "permissions": "r"}]
    write_gpus(
        bench.base / "cdi",
        deviceCgroupRules=rules,
        deviceNodes=[{"path": "/dev/kmsg", "hostPath": "/dev/zero", "fileMode": 0o600}],
    )
    edits = CdiFiles([bench.base / "cdi"]).edits([("nvidia.com/gpu", "0")])
    settings = replace(
        bench.settings("c", "sh", "-c", "test -O /dev/kmsg && dd if=/dev/kmsg bs=3 count=1 2>/dev/null | wc -c"),
        user="bob",
        devices=device_nodes(edits, 1000, 100),
        cdi_edits=tuple(edits),
        access=HostAccess(privileged=privileged),
    )
    assert await bench.output(settings) == (0, ["3"])
