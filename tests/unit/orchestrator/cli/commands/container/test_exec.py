"""`swarmctl exec` as users run it, with real services. Commands run on this host instead of in containers."""

import asyncio
import os
import pty
import random
import select
import signal
import socket
import subprocess
import sys
import termios
import threading
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.audit.accounts import own_account
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied, Unavailable
from swarm.identity.authorization import authorize
from swarm.identity.peers import Peer, Role
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2
from swarm.v1.inside_pb2_grpc import add_InsideServicer_to_server, add_NodeInsideServicer_to_server

from agent.exec.sessions import ExecSessions
from agent.runtime.interface import ContainerPhase, ContainerState
from agent.services.inside import InsideService as NodeInsideService
from orchestrator.api.nodes.inside import InsideService
from orchestrator.api.overview import EventRecorder
from orchestrator.cli.commands.container import cp
from orchestrator.cli.commands.container.port_forward import forward_connection, ports_of
from orchestrator.cli.commands.container.stats import records, rows
from orchestrator.cli.formatting.templates import Template
from orchestrator.cli.interactive.terminal import raw
from orchestrator.client.detach_keys import DetachKeys, keys
from orchestrator.client.target import Target
from orchestrator.core.store import Create
from tests.support.agents.fakes import FakeHost, FakeRuntime
from tests.support.managers.api import Api, web

SWARMCTL = Path(sys.executable).parent / "swarmctl"


def no_manager(member: object) -> Any:
    raise AssertionError("there is no other manager")


class Cluster:
    """One manager and one node with one task, each behind a socket."""

    def __init__(self, directory: Path) -> None:
        self.manager, self.node = directory / "control.sock", directory / "swarmd.sock"
        self._run = directory / "run"
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self.wait(self._start())

    def wait(self, work: Coroutine[Any, Any, Any]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    async def _start(self) -> None:
        api = await Api().start()
        service = types_pb2.Service(id="s1", spec=web())
        node = next(iter(api.snapshot.nodes))
        task = types_pb2.Task(id="t1", service_id="s1", service_name="web", slot=1, node_id=node.id)
        task.status.state = types_pb2.TASK_STATE_RUNNING
        await api.transactions.commit([Create(service), Create(task)])
        self.events = api.store.history
        events = EventRecorder(
            api.log, api.transactions, tuple, no_manager, clock=api.clock, ids=api.ids, rng=random.Random(5)
        )
        serving = InsideService(api.store, api.log, lambda _: open_local(self.node), events.record)
        self._managers = RpcServer()
        add_InsideServicer_to_server(serving, self._managers.server)
        self._managers.listen_unix(self.manager)
        await self._managers.start()
        await self.start_agent()

    async def start_agent(self) -> None:
        self._agent = RpcServer()
        add_NodeInsideServicer_to_server(
            NodeInsideService(FakeHost(self._run).engine(), ExecSessions(self._run, lambda _: None)), self._agent.server
        )
        self._agent.listen_unix(self.node)
        await self._agent.start()

    async def restart_agent(self) -> None:
        await self._agent.stop(0)
        await self.start_agent()

    def command(self, *words: str) -> list[str]:
        return [str(SWARMCTL), "--host", f"unix://{self.manager}", *words]

    def run(self, *words: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(self.command(*words), input=stdin, capture_output=True, timeout=60, check=False)

    async def _stop(self) -> None:
        await self._agent.stop(0)
        await self._managers.stop(0)

    def emitted(self) -> list[types_pb2.Event]:
        """All events."""
        return [types_pb2.Event.FromString(data) for data in self.events.serialized_after(0)]

    def close(self) -> None:
        self.wait(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("c"))
    yield made
    made.close()


def test_streams_and_the_exit_code_are_those_of_the_command(cluster: Cluster) -> None:
    done = cluster.run("exec", "-i", "web", "sh", "-c", "cat; echo err >&2; exit 9", stdin=b"in")
    assert (done.returncode, done.stdout, done.stderr) == (9, b"in", b"err\n")


def test_variables_come_from_files_and_from_the_command_line(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "variables"
    file.write_text("# comment\nA=file\nB=file\n")
    done = cluster.run("exec", "--env-file", str(file), "-e", "B=flag", "web", "sh", "-c", "echo $A $B")
    assert done.stdout == b"file flag\n"


def test_the_events_say_who_was_inside(cluster: Cluster) -> None:
    assert cluster.run("exec", "web.1", "echo", "a b").returncode == 0
    event = next(found for found in cluster.emitted() if "a b" in found.action)
    assert (event.type, event.id, event.action) == ("task", "t1", "exec_start: echo 'a b'")
    assert (event.attributes["name"], event.attributes["user"]) == ("web.1", own_account().name)


def test_what_is_not_there_has_the_exit_code_of_shells(cluster: Cluster) -> None:
    done = cluster.run("exec", "web.1", "no-such-program")
    assert done.returncode == 127 and done.stderr.startswith(b"Error: ") and b"no-such-program" in done.stderr
    assert done.stderr.splitlines()[1].startswith(b"Hint: `swarmctl") and b" debug web.1` opens a shell" in done.stderr


def test_a_command_that_exits_like_a_missing_one_gets_no_hint(cluster: Cluster) -> None:
    done = cluster.run("exec", "web", "sh", "-c", "exit 127")
    assert (done.returncode, done.stderr) == (127, b"")


@pytest.mark.parametrize("words", [("top", "nowhere"), ("stats", "--no-stream", "nowhere")])
def test_a_miss_names_each_kind_that_the_command_takes(cluster: Cluster, words: tuple[str, ...]) -> None:
    done = cluster.run(*words)
    assert done.returncode == 3 and b'no container, service, task or stack "nowhere"' in done.stderr


@pytest.mark.slow
def test_much_goes_through_both_ways_at_once(cluster: Cluster) -> None:
    data = os.urandom(1 << 20) * 20
    done = cluster.run("exec", "-i", "web", "cat", stdin=data)
    assert done.returncode == 0 and done.stdout == data


class Typing:
    """`swarmctl` in a terminal."""

    def __init__(self, cluster: Cluster, *words: str) -> None:
        self._ours, self.theirs = pty.openpty()
        termios.tcsetwinsize(self.theirs, (20, 70))
        self.before = termios.tcgetattr(self.theirs)
        streams: Any = {"stdin": self.theirs, "stdout": self.theirs, "stderr": self.theirs}
        self.process = subprocess.Popen(cluster.command(*words), **streams)
        self._seen = b""

    def type(self, keys: bytes) -> None:
        os.write(self._ours, keys)

    def until(self, text: bytes) -> None:
        while text not in self._seen:
            assert select.select([self._ours], (), (), 100)[0], self._seen
            self._seen += os.read(self._ours, 4096)
        self._seen = self._seen.partition(text)[2]

    def ended(self) -> int:
        """Its exit code. The terminal is as it was."""
        code = self.process.wait(100)
        assert termios.tcgetattr(self.theirs) == self.before
        return code


def test_a_shell_in_a_terminal(cluster: Cluster) -> None:
    shell = Typing(cluster, "exec", "-it", "web", "sh", "-c", "PS1='$ ' exec sh -i")
    shell.until(b"$ ")
    shell.type(b"stty size\r")
    shell.until(b"20 70\r\n")
    termios.tcsetwinsize(shell.theirs, (33, 99))
    shell.process.send_signal(signal.SIGWINCH)
    shell.type(b"sh -c 'echo u\"\"p; exec sleep 100'\r")
    shell.until(b"up\r\n")  # only now does Ctrl-C reach the command and not the shell
    shell.type(b"\x03")
    shell.until(b"$ ")
    shell.type(b"stty size; exit 5\r")
    shell.until(b"33 99\r\n")
    assert shell.ended() == 5


def test_a_shell_outlives_the_agent_that_began_it(cluster: Cluster) -> None:
    shell = Typing(cluster, "exec", "-it", "web", "sh", "-c", "PS1='$ ' exec sh -i")
    shell.until(b"$ ")
    shell.type(b"kept=here\r")
    shell.until(b"$ ")
    cluster.wait(cluster.restart_agent())
    shell.type(b"echo still $kept; exit\r")
    shell.until(b"still here\r\n")
    assert shell.ended() == 0


def test_the_detach_keys_leave_the_command_running(cluster: Cluster, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    shell = Typing(cluster, "exec", "-it", "web", "sh", "-c", f"echo ready; read x <{gate}; echo $x >{gate}")
    shell.until(b"ready")
    shell.type(b"\x10\x11")
    assert shell.ended() == 0
    gate.write_text("goes on\n")
    assert gate.read_text() == "goes on\n"


def test_a_terminal_is_restored_after_an_error() -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    with pytest.raises(OSError, match="gone"), raw(theirs):
        assert termios.tcgetattr(theirs) != before
        raise OSError("gone")
    assert termios.tcgetattr(theirs) == before
    os.close(ours)
    os.close(theirs)


def test_detach_keys_are_found_across_reads_and_others_pass() -> None:
    assert keys("ctrl-p,ctrl-q") == b"\x10\x11" and keys("a,ctrl-[") == b"a\x1b" and keys("") == b""
    found = DetachKeys(b"\x10\x11")
    assert found.feed(b"ab\x10") == (b"ab", False)
    assert found.feed(b"c\x10\x10") == (b"\x10c\x10", False)
    assert found.feed(b"\x11rest") == (b"", True)
    for wrong in ("ctrl-", "ctrl-1", "ab", "é"):
        with pytest.raises(InvalidArgument):
            keys(wrong)


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("web:/etc", ("web", "/etc")),
        ("web.1:etc", ("web.1", "etc")),
        ("./a:b", ("", "./a:b")),
        ("/a:b", ("", "/a:b")),
        ("dir/a:b", ("", "dir/a:b")),
        ("-", ("", "-")),
    ],
)
def test_a_colon_distinguishes_a_path_in_a_task_from_a_local_one(word: str, expected: tuple[str, str]) -> None:
    assert cp.split(word) == expected


def test_ports_have_two_ends() -> None:
    assert [ports_of(word) for word in ("8080:80", "80", ":80")] == [(8080, 80), (80, 80), (0, 80)]
    for wrong in ("", "x:80", "80:", "80:70000", "0"):
        with pytest.raises(InvalidArgument):
            ports_of(wrong)


def test_cpu_usage_is_the_difference_between_two_samples() -> None:
    before = [inside.TaskUsage(task_id="a", task_name="web.1", at=10, cpu_seconds=5)]
    now = [
        inside.TaskUsage(task_id="b", task_name="web.2", at=12, cpu_seconds=50),
        inside.TaskUsage(task_id="a", task_name="web.1", at=12, cpu_seconds=8, memory_bytes=25, memory_limit=100),
    ]
    first, second = rows(before, now)
    assert (first[0], first[2], first[4]) == ("web.1", "150.00%", "25.00%")
    assert (second[0], second[2]) == ("web.2", "--")


def test_viewers_look_and_only_administrators_go_inside() -> None:
    viewer = Peer("v", Role.VIEWER, "c")
    authorize(viewer, "/swarm.v1.Inside/Look")
    with pytest.raises(PermissionDenied):
        authorize(viewer, "/swarm.v1.Inside/Connect")


def test_usage_has_dockers_field_names() -> None:
    now = [inside.TaskUsage(task_id="b" * 25, task_name="web.2"), inside.TaskUsage(task_id="a" * 25, task_name="web.1")]
    template = Template("{{.ID}} {{.Name}} {{.CPUPerc}} {{.PIDs}}")
    assert [template.render(record) for record in records([], now, {})] == [
        f"{'a' * 12} web.1 -- 0",
        f"{'b' * 12} web.2 -- 0",
    ]


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> None:
    """All tasks run in this process."""

    async def state(self: object, container_id: str) -> ContainerState:
        return ContainerState(container_id, ContainerPhase.RUNNING, os.getpid())

    monkeypatch.setattr(FakeRuntime, "state", state)


@pytest.mark.root
def test_a_program_may_close_a_forwarded_connection_before_it_has_read_everything(
    cluster: Cluster, here: None, capsys: pytest.CaptureFixture[str]
) -> None:
    """As browsers do. It was reported as an error."""
    context: Any = SimpleNamespace(find_root=lambda: SimpleNamespace(obj=Target(host=f"unix://{cluster.manager}")))
    listener = socket.create_server(("127.0.0.1", 0))
    program, ours = socket.socketpair()
    forwarding = threading.Thread(
        target=forward_connection, args=(context, "web", listener.getsockname()[1], ours, threading.Semaphore())
    )
    forwarding.start()
    with listener, listener.accept()[0] as service:
        service.sendall(b"begun")
        assert program.recv(5) == b"begun"
        program.close()
        service.settimeout(30)  # its node must hear at once that the client has gone
        with suppress(ConnectionError):
            service.sendall(bytes(10 << 20))
        forwarding.join(30)
    assert not forwarding.is_alive() and capsys.readouterr().err == ""


@pytest.mark.root
@pytest.mark.slow
def test_forwarded_connections_leave_nothing_open(cluster: Cluster, here: None) -> None:
    """Each left two descriptors, so `port-forward` ended after about 500 connections."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        subprocess.Popen(
            cluster.command("port-forward", "web", f":{listener.getsockname()[1]}"), stderr=subprocess.PIPE
        ) as forwarding,
    ):
        assert forwarding.stderr is not None
        address = forwarding.stderr.readline().split()[1].decode()
        descriptors = Path(f"/proc/{forwarding.pid}/fd")
        counts = []
        for _ in range(8):
            with socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2]))) as program:
                service, _ = listener.accept()
                service.close()
                assert program.recv(1) == b""
            counts.append(len(list(descriptors.iterdir())))
        forwarding.terminate()
    assert counts[-1] < counts[0] + 8, counts


def test_a_port_is_not_forwarded_to_a_service_that_is_not_there(cluster: Cluster) -> None:
    done = cluster.run("port-forward", "nowhere", ":80")
    assert done.returncode == 3 and b'no service and no task "nowhere"' in done.stderr


async def test_a_manager_that_does_not_lead_knows_too_that_a_service_is_not_there() -> None:
    api = await Api().start()
    serving = InsideService(api.store, api.log, no_manager, no_manager)
    api.log.lose_leadership()
    request = inside.LookRequest(references=["nowhere"])
    with pytest.raises(NotFound, match='no service and no task "nowhere"'):
        await serving.Look(request, None)
    api.log.current = False
    with pytest.raises(Unavailable, match="has no leader"):
        await serving.Look(request, None)


@pytest.mark.parametrize(
    ("flags", "data", "read", "warns"),
    [((), b"rows", b"", True), ((), b"", b"", False), (("-T",), b"rows", b"rows", False)],
)
def test_input_is_not_dropped_silently(
    cluster: Cluster, flags: tuple[str, ...], data: bytes, read: bytes, warns: bool
) -> None:
    done = subprocess.run(
        cluster.command("exec", *flags, "web", "cat"), input=data, capture_output=True, timeout=60, check=True
    )
    assert (done.stdout, b"add -i" in done.stderr) == (read, warns)
