"""The disk space of nodes, from the command line through a manager to the agents, all in this process."""

import asyncio
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from swarm.basics.errors import Unavailable
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ArchivedLog
from swarm.v1.overview_pb2 import Finding
from swarm.v1.system_pb2_grpc import add_NodeSystemServicer_to_server

from agent.host.layout import ContainerOwner, Directories
from agent.node import checks
from agent.node.options import Options
from agent.services import system as services
from orchestrator.api.nodes import parts
from orchestrator.api.nodes.diagnosis import GROUP, partners, tunnel_findings
from orchestrator.cli import main
from orchestrator.cli.commands.system import disk
from orchestrator.cli.formatting import output
from orchestrator.client.image_users import ImageUsers, Use
from orchestrator.core.store import Create
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.managers.api import ServedApi

SHUTDOWN = types.TASK_STATE_SHUTDOWN


class Node:
    """The agent of node w1. It runs task web.1, and task web.2 has ended; both have written logs."""

    def __init__(self, state: Path) -> None:
        self.host = FakeHost(state)
        self.directories = Directories(state, state / "run")
        self.runs_proxy = False

    async def start(self, socket: Path) -> None:
        self.engine = self.host.engine()
        self._tasks = self.host.supervisor(self.engine)
        await self._tasks.prepare_recovery()
        running, ended = make_task("t1"), make_task("t2")
        ended.slot = 2
        revision = make_revision(types.ContainerSpec(image="web", labels={"tier": "web"}))
        self._tasks.apply(mirror_of(revision, running, ended))
        for id_ in ("t1", "t2"):
            await self.host.sink.until(id_, types.TASK_STATE_RUNNING)
            self.directories.log(id_, ContainerOwner.TASK).parent.mkdir(parents=True, exist_ok=True)
            self.directories.log(id_, ContainerOwner.TASK).write_text("x" * 5000)
            os.utime(self.directories.log(id_, ContainerOwner.TASK), (1.0, 1.0))
        ended.desired_state = SHUTDOWN
        self._tasks.apply(mirror_of(revision, running, ended, index=2))
        await self.host.sink.until("t2", SHUTDOWN)
        copied = types.Volume(spec=types.VolumeSpec(name="needed"), copies=[types.VolumeCopy(node_id="w1")])
        member: Any = SimpleNamespace(
            assigned=SimpleNamespace(mirror=SimpleNamespace(every=lambda _: [copied])),
            tasks=self._tasks,
            volumes=self.host.volumes,
            data_plane=self.host.data_plane,
            proxy=SimpleNamespace(is_running=lambda: self.runs_proxy),
            clock=self.host.clock,
            record=SimpleNamespace(managers=(), address="", data_path_address="", node_id="w1"),
            problem="",
            versions=SimpleNamespace(check=lambda: asyncio.sleep(0)),
            silence=SimpleNamespace(cause=None),
            host=SimpleNamespace(
                find_problems=lambda: [
                    types.HostProblem(kind="disk-full", problem="has a full disk", advice="free some")
                ]
            ),
        )
        serving = services.SystemService(self.engine, lambda: member, Options(state=self.directories.state))
        self._server = RpcServer()
        add_NodeSystemServicer_to_server(serving, self._server.server)
        self._server.listen_unix(socket)
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop(0)
        await self._tasks.close()

    def logs(self) -> set[str]:
        return {id_ for id_ in ("t1", "t2") if self.directories.log(id_, ContainerOwner.TASK).exists()}


Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "state")


@pytest.fixture
def run(node: Node, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Run]:
    """Runs a command line. Returns exit code, output and errors. The manager's own node, host1, does not respond."""

    def channel(one: types.Node) -> grpc.aio.Channel:
        return open_local(tmp_path / f"{one.id}.sock")

    with ServedApi(tmp_path / "control.sock", channel) as api:
        w1 = types.Node(id="w1", number=2, description=types.NodeDescription(hostname="w1"))
        w1.status.state = types.NODE_STATE_READY
        w1.description.port_conflicts.add(protocol=types.PORT_PROTOCOL_TCP, port=8080, program="nginx (pid 7)")
        api.commit([Create(w1)])
        api.run(node.start(tmp_path / "w1.sock"))

        def run(*words: str) -> tuple[int, str, str]:
            capsys.readouterr()
            code = main.run(["--host", api.host, *words])
            captured = capsys.readouterr()
            return code, captured.out, captured.err

        yield run
        api.run(node.stop())


def test_every_node_says_what_takes_its_space(run: Run) -> None:
    code, out, err = run("system", "df", "--format", "{{.Node}} {{.Type}}: {{.TotalCount}} {{.Active}} {{.Size}}")
    assert code == 0
    assert out.splitlines() == [
        "w1 Images: 1 1 2MB",
        "w1 Containers: 1 1 0B",
        "w1 Local Volumes: 0 0 0B",
        "w1 Build Cache: 3 0 1MB",
        "w1 Logs: 2 1 10kB",
    ]
    assert 'node "host1" does not answer' in err
    assert "5kB (50%)" in run("system", "df", "w1")[1]
    assert "web.1" in run("system", "df", "-v", "w1")[1]
    assert run("system", "df", "w9")[0] != 0


def test_an_image_that_only_other_nodes_run_is_in_use(run: Run, node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.host.images.rootfs.clear()
    tasks = [Use("shop.1", "web:latest")]
    monkeypatch.setattr(disk, "read_image_users", lambda _: ImageUsers(tasks))
    assert "in the swarm: shop.1" in run("system", "df", "-v", "w1")[1]


def test_pruning_removes_only_what_no_task_needs(run: Run, node: Node) -> None:
    code, out, _ = run("system", "prune", "--force", "--all", "--filter", "node=w1")
    assert code == 0 and node.host.images.calls[-1] == "prune every=True"
    assert node.logs() == {"t1"}
    assert [line.split() for line in out.splitlines()[1:3]] == [["w1", "Images", "web"], ["w1", "Logs", "web.2"]]
    assert out.endswith("Total reclaimed space: 5.01kB\n")


def test_archived_logs_are_counted_and_pruned(run: Run, node: Node) -> None:
    archived = ArchivedLog(task_id="t0", task_name="db.1", labels={"tier": "db"})
    asyncio.run(node.engine.backends.log_archive.add(node.directories.log("t2", ContainerOwner.TASK), archived))
    assert "db.1" not in run("system", "prune", "-f", "--filter", "label=tier=web")[1]
    assert "db.1" in run("system", "df", "-v", "w1")[1]
    assert run("system", "prune", "-f", "--filter", "label=tier=db")[1].endswith("Total reclaimed space: 5kB\n")
    assert "db.1" not in run("system", "df", "-v", "w1")[1]


def test_filters_choose_by_age_and_label(run: Run, node: Node) -> None:
    for filter_ in ("label=tier=db", "until=1970-01-01T00:00:00Z"):
        assert run("system", "prune", "-f", "--filter", filter_)[1] == "Total reclaimed space: 0B\n"
    assert node.logs() == {"t1", "t2"}
    assert run("system", "prune", "-f", "--filter", "label=tier", "--filter", "until=1h")[0] == 0
    assert node.logs() == {"t1"}


def test_pruning_asks_first(run: Run, node: Node) -> None:
    code, _, err = run("system", "prune")
    assert code != 0 and "the logs of stopped tasks" in err
    assert node.logs() == {"t1", "t2"}


def test_a_proxy_that_is_about_to_stop_is_no_conflict_but_the_operators_haproxy_is(run: Run, node: Node) -> None:
    node.host.data_plane.programs = {("tcp", 443): "haproxy (pid 7)"}
    create = "service", "create", "--detach", "--name", "shop", "--publish", "443:80", "web"
    assert "port 443/tcp is used by haproxy (pid 7)" in run(*create)[2]
    node.runs_proxy = True
    assert run(*create)[0] == 0


def test_a_port_that_a_program_of_a_host_uses_is_refused(run: Run, node: Node) -> None:
    node.host.data_plane.programs = {("tcp", 22): "sshd (pid 812)"}
    for publish in ("22:80", "published=22,target=80,mode=host"):
        code, _, err = run("service", "create", "--detach", "--name", "shop", "--publish", publish, "web")
        assert code != 0 and 'port 22/tcp is used by sshd (pid 812) on node "w1"' in err
    assert run("service", "create", "--detach", "--name", "shop", "--publish", "22:80/udp", "web")[0] == 0
    code, _, err = run("service", "update", "--detach", "--publish-add", "22:80", "shop")
    assert code != 0 and "sshd (pid 812)" in err


def test_a_port_that_a_node_cannot_publish_shows(run: Run) -> None:
    assert run("service", "create", "--detach", "--name", "shop", "--publish", "8080:80", "web")[0] == 0
    said = 'port 8080/tcp of node "w1" does not lead to the service: nginx (pid 7) uses it'
    assert said in run("service", "ps", "shop")[2]
    assert "8080/tcp, used by nginx (pid 7)" in run("node", "inspect", "--pretty", "w1")[1]


def test_the_doctor_reports_problems_and_repairs_networks(
    run: Run, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check_host(*_: object) -> list[Finding]:
        return [checks.finding("programs", "conmon is missing", "install it")]

    monkeypatch.setattr(services, "check_host", check_host)
    node.host.data_plane.differences = ["the devices of network back are missing"]
    node.host.data_plane.programs = {("tcp", 22): "sshd (pid 812)"}
    node.host.clock.now = 1_700_000_000.0 + 30
    code, out, _ = run("doctor", "w1")
    assert code == 1
    assert out.splitlines() == [
        "6 problems on w1",
        "",
        "! w1: its clock is 30 s ahead of this manager's",
        "  → synchronise the clocks of all hosts, for example with chrony",
        "! w1: has a full disk",
        "  → node w1 advises: “free some”",
        "! w1: the devices of network back are missing",
        "  → node w1 advises: “`swarmctl doctor --fix` repairs it”",
        "! w1: nginx (pid 7) gets no connections: a service has port 8080/tcp",
        "  → node w1 advises: “stop the program, or publish another port”",
        "! w1: sshd (pid 812) uses port 22/tcp, so it does not lead to its service",
        "  → node w1 advises: “stop the program, or publish another port”",
        "! w1: conmon is missing",
        "  → node w1 advises: “install it”",
    ]
    assert "- w1: the devices of network back are missing\n  → repaired\n" in run("doctor", "w1", "--fix")[1]
    assert "network back" not in run("doctor", "w1")[1]
    assert '! host1: node "host1" does not answer' in run("doctor")[1]


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (("system", "df"), "Local Volumes"),
        (("system", "prune", "--force"), "Total reclaimed space: 5.01kB"),
        (("doctor",), "on host1, w1"),
    ],
)
def test_a_terminal_gets_all_answers(
    run: Run, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...], shown: str
) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: True)
    monkeypatch.setattr(parts, "PART_INTERVAL", 0.001)
    monkeypatch.setattr(services, "check_host", lambda *_: asyncio.sleep(0, []))
    _, out, err = run(*words)
    assert shown in out and (out + err).count('node "host1" does not answer') == 1


async def test_parts_name_the_nodes_that_are_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "PART_INTERVAL", 0.001)
    nodes = [types.Node(id=f"n{number}", description={"hostname": f"w{number}"}) for number in range(1, 7)]
    proceed = asyncio.Event()

    async def ask(found: Callable[[Any], None]) -> None:
        found((nodes[1], Unavailable("it is down")))
        found((nodes[0], "early"))
        await proceed.wait()
        for node in nodes[:1:-1]:
            found((node, "late"))

    coming = parts.NodeQuestion(nodes, ask).parts()
    first = await anext(coming)
    assert first == parts.AnswerBatch(
        [(nodes[0], "early")], ['node "w2" does not answer: it is down'], "w3, w4, w5 and 1 more"
    )
    proceed.set()
    rest = [part async for part in coming]
    assert [node for part in rest for node, _ in part.responses] == nodes[2:] and not rest[-1].waiting_for


def test_packets_that_do_not_arrive_between_nodes_are_reported() -> None:
    names = {"a": "m1", "b": "w1", "c": "w2", "d": "w3"}
    received = [
        system.ReceivedProbes(node_id="a"),
        system.ReceivedProbes(node_id="b", small=True, size=9000),
        system.ReceivedProbes(node_id="c", small=True, large=True, size=1500),
        system.ReceivedProbes(node_id="d"),  # its agent took no part
    ]
    silent, cut = tunnel_findings(received, names, {"a": True, "b": True, "c": True}, 0, "10.0.0.9")
    assert "do not arrive from m1 at 10.0.0.9:4789" in silent.problem and "4789" in silent.advice
    assert "packets of 9000 bytes do not arrive from w1" in cut.problem


@pytest.mark.parametrize("size", [2, 5, GROUP, GROUP + 1, 3000])
def test_each_node_exchanges_packets_with_a_limited_number_of_others(size: int) -> None:
    ids = [f"n{number}" for number in range(size)]
    found = partners(ids, set(ids))
    assert list(found) == ids
    assert all(min(size, GROUP // 2) - 1 <= len(others) < GROUP for others in found.values())
    assert all(one in found[other] for one, others in found.items() for other in others)
    assert partners(ids, {"n1"}) == {"n1": found["n1"]} | {other: ["n1"] for other in found["n1"]}


def test_a_node_alone_exchanges_no_packets() -> None:
    assert partners(["n1"], {"n1"}) == partners([], set()) == {}


def test_copies_of_volumes_are_counted(run: Run, node: Node) -> None:
    for name in ("needed", "unused"):
        node.host.volumes.copies.complete_directory(name).mkdir(parents=True)
    assert "Volume Copies: 2 1" in run("system", "df", "--format", "{{.Type}}: {{.TotalCount}} {{.Active}}")[1]
