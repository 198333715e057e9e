"""The manager as a process of its own: it serves, it hands over, and it says why where it cannot."""

import signal
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import HistoryCut
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.identity.peers import TlsFiles
from swarm.rpc.channels import open_channel
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.manager.__main__ import EXIT_DAMAGED
from tests.support.managers.processes import DEADLINE, Host, running
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_a_manager_serves_although_its_agent_was_killed_while_it_started(tmp_path: Path) -> None:
    host = Host(tmp_path, "m1")
    host.init()
    await host.start(abandoned=True)
    try:
        await until(lambda: " serves at " in host.stderr.read_text())
        await host.until(lambda info: bool(info.leader_id))
        assert host.process is not None and host.process.returncode is None
    finally:
        assert await host.stop() == 0


@pytest.mark.essential
async def test_a_first_manager_serves_and_keeps_its_state(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    made = host.init()
    assert await host.start() == b"ready\n"
    assert host.process is not None
    assert running(host.run / "manager.pid") == host.process.pid
    info = await host.until(lambda info: info.leader_id == made["node_id"])
    assert (info.cluster_id, info.managers) == (made["cluster_id"], 1)
    tls = TlsFiles(host.state / "certificates").read()
    async with open_channel(host.address, tls, MANAGER_TLS_NAME) as channel:
        over_tls = await ControlStub(channel).GetInfo(control_pb2.GetInfoRequest(), timeout=DEADLINE)
    assert over_tls.cluster_id == made["cluster_id"]

    assert await host.stop() == 0
    assert running(host.run / "manager.pid") is None
    assert not (host.run / "control.sock").exists()
    assert await host.start() == b"ready\n"
    again = await host.until(lambda info: info.leader_id == made["node_id"])
    assert again.cluster_id == made["cluster_id"]
    assert await host.stop() == 0


async def create_network(host: Host, name: str) -> None:
    async with host.control() as stub:
        spec = types_pb2.NetworkSpec(name=name, driver="overlay")
        await stub.CreateNetwork(control_pb2.CreateNetworkRequest(spec=spec, request_id=name), timeout=DEADLINE)


async def test_three_managers_outlive_their_leader_and_let_one_go(hosts: Callable[[str], Host]) -> None:
    first, second, third = hosts("h1"), hosts("h2"), hosts("h3")
    made = first.init()
    await first.start()
    second_id, third_id = await second.join(first), await third.join(first)
    await third.until(lambda info: len(info.raft.members) == 3)
    # A member without a vote is no majority: both have theirs, and a write after that commits it.
    await until(lambda: first.stderr.read_text().count("becomes a voter") >= 2)
    await create_network(first, "before")
    await first.stop(signal.SIGKILL)
    await second.until(lambda info: info.leader_id in (second_id, third_id))
    await create_network(second, "later")

    assert await first.start(f"{second.address},{third.address}") == b"ready\n"
    await first.until(lambda info: bool(info.leader_id))
    async with first.control() as stub:
        assert (await stub.GetNetwork(control_pb2.GetRequest(reference="later"), timeout=DEADLINE)).network.id
        node = (await stub.GetNode(control_pb2.GetRequest(reference=made["node_id"]), timeout=DEADLINE)).node
    async with second.control() as stub:
        node.spec.desired_role = types_pb2.NODE_ROLE_WORKER
        update = control_pb2.UpdateNodeRequest(
            reference=node.id, spec=node.spec, version=node.meta.version, request_id="demote"
        )
        await stub.UpdateNode(update, timeout=DEADLINE)
        await second.until(lambda info: {m.node_id for m in info.raft.members} == {second_id, third_id})

        async def as_worker() -> types_pb2.Node | None:
            found = (await stub.GetNode(control_pb2.GetRequest(reference=node.id), timeout=DEADLINE)).node
            return found if found.role == types_pb2.NODE_ROLE_WORKER else None

        demoted = await until(as_worker, period=0.05)
        assert not demoted.HasField("manager")
        # Nothing stops its process here. It hears of no leader and asks to be a member again, which is refused.
        await until(lambda: "cannot join the Raft cluster" in first.stderr.read_text())
        assert {m.node_id for m in (await second.info()).raft.members} == {second_id, third_id}


async def test_a_second_manager_on_a_host_is_refused(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    host.init()
    await host.start()
    first = host.process
    assert await host.start() == b""
    assert await host.ended() == 4
    assert "runs on this host already" in host.stderr.read_text()
    host.process = first


async def test_a_manager_without_a_beginning_says_so(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    assert await host.start() == b""
    assert await host.ended() == 10
    last = host.stderr.read_text().splitlines()[-1]
    assert last.startswith("error: ")
    assert "certificate" in last


async def test_a_taken_port_is_named(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    host.init()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", host.cluster))
        taken.listen()
        assert await host.start() == b""
        assert await host.ended() == 1
    assert f"127.0.0.1:{host.cluster}" in host.stderr.read_text().splitlines()[-1]


async def test_a_manager_that_history_went_on_without_does_not_start_again(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    host.init()
    (host.state / "manager" / "superseded").write_text("the swarm was recovered without this manager\n")
    assert await host.start() == b""
    assert await host.ended() == HistoryCut.exit_code
    assert host.stderr.read_text().splitlines()[-1] == "error: the swarm was recovered without this manager"


async def test_a_damaged_journal_is_one_sentence_and_its_own_exit_code(hosts: Callable[[str], Host]) -> None:
    host = hosts("h1")
    host.init()
    await host.start()
    await host.until(lambda info: bool(info.leader_id))
    assert await host.stop() == 0
    (segment,) = [path for path in (host.state / "manager" / "raft").iterdir() if path.stat().st_size > 1000]
    content = bytearray(segment.read_bytes())
    content[200] ^= 0xFF
    segment.write_bytes(content)
    assert await host.start() == b""
    assert await host.ended() == EXIT_DAMAGED
    last = host.stderr.read_text().splitlines()[-1]
    assert last.startswith("error: ")
    assert segment.name in last
