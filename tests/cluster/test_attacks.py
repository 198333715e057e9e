"""Attacks by strangers, containers and workers, which must all fail. Each test covers one promise."""

import asyncio
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.basics import names
from swarm.basics.errors import NotFound, SwarmError, Unauthenticated, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.authorization import ALLOWED
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import Role, TlsFiles, TlsMaterial
from swarm.identity.tokens import JoinToken, new_secret, parse_token
from swarm.rpc.channels import open_blocking_channel, open_channel, open_enrolment_channel
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import dispatcher_pb2, enrolment_pb2, node_pb2, types_pb2
from swarm.v1.control_pb2 import GetInfoRequest
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.v1.enrolment_pb2_grpc import EnrolmentStub
from swarm.v1.node_pb2_grpc import NodeAgentStub

from orchestrator.lab import hosts
from orchestrator.lab.quickstart import BUSYBOX
from tests.support.lab import SWARMCTL, TestLab
from tests.support.labs.network_lab import BACKEND, laboratory
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster

TIMEOUT = 30.0  # seconds for any call


def _tunnel_packet(vni: int, destination: str, port: int, text: bytes) -> bytes:
    """A packet to a container, in the form that another node would send through the tunnel."""
    udp = struct.pack(">HHHH", port, port, 8 + len(text), 0) + text
    addresses = socket.inet_aton("10.0.16.254") + socket.inet_aton(destination)
    without_checksum = struct.pack(">BBHIBBH", 0x45, 0, 20 + len(udp), 0, 64, 17, 0) + addresses
    total = sum(struct.unpack(">10H", without_checksum))
    checksum = struct.pack(">H", ~(total + (total >> 16)) & 0xFFFF)
    packet = without_checksum[:10] + checksum + without_checksum[12:] + udp
    frame = bytes.fromhex(f"{names.endpoint_mac(destination)}020000000001".replace(":", "")) + b"\x08\x00" + packet
    return struct.pack(">II", 0x08000000, vni << 8) + frame


async def test_only_nodes_reach_into_an_overlay_through_its_tunnels() -> None:
    """Strangers and containers imitate a node's packets, but only the real node's packet arrives."""
    async with laboratory(2) as lab:
        own_host, other = lab.hosts
        victim, neighbour, remote = (
            lab.task(own_host, "victim", 1),
            lab.task(own_host, "evil", 1),
            lab.task(other, "evil", 2),
        )
        await lab.deploy()
        with lab.threads.inside(lab.inside(victim)):
            receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

        def send(source: Path, target: str, text: bytes) -> None:
            packet = _tunnel_packet(BACKEND.vni, lab.address(victim), 5000, text)
            with lab.threads.inside(source), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
                sender.sendto(packet, (target, names.VXLAN_PORT))

        with receiver:
            receiver.bind(("0.0.0.0", 5000))
            receiver.settimeout(10)
            send(lab.outside, own_host.address, b"a stranger")
            send(lab.inside(neighbour), own_host.address, b"a container of this host")
            send(lab.inside(neighbour), BACKEND.gateway, b"a container of this host, by its gateway's address")
            send(lab.inside(remote), own_host.address, b"a container of another node, with that node's address")
            send(other.path, own_host.address, b"a node")
            assert await asyncio.to_thread(receiver.recv, 1000) == b"a node"


async def test_who_takes_all_connections_that_it_gets_leaves_enough_for_others() -> None:
    """A stranger held the whole enrolment port. A container must not use up the connections of its host either."""
    async with laboratory(2) as lab:
        own_host, manager = lab.hosts
        container = lab.task(own_host, "evil", 1)
        await lab.deploy()
        with ExitStack() as opened:

            def listen(port: int) -> None:
                with lab.threads.inside(manager.path):
                    opened.enter_context(socket.create_server(("0.0.0.0", port), backlog=2000))

            def take_all(path: Path, port: int) -> int:
                held = 0
                with lab.threads.inside(path), suppress(TimeoutError):
                    while held < 800:
                        opened.enter_context(socket.create_connection((manager.address, port), 1))
                        held += 1
                return held

            for port in (names.ENROLMENT_PORT, names.CLUSTER_PORT):
                await lab.threads.run(listen, port)
            assert await lab.threads.run(take_all, lab.outside, names.ENROLMENT_PORT) == 100
            (await lab.connect(own_host.path, manager.address, names.ENROLMENT_PORT)).close()
            assert await lab.threads.run(take_all, lab.inside(container), names.CLUSTER_PORT) == 500
            (await lab.connect(own_host.path, manager.address, names.CLUSTER_PORT)).close()
        assert await manager.call("verify", repair=False) == []


def test_a_container_cannot_fill_its_hosts_run_directory(lab: TestLab) -> None:
    """A host's /run is small and in memory, and every daemon of the host needs it."""
    lab.swarmctl("service", "create", "--name", "web", "web")
    (task,) = lab.running("web")
    host, pid = lab.task_pid(task.id)
    memory = lab.host(host).run_directory.stat().st_dev
    writable = [
        target
        for _, _, device, _, target, options, *_ in map(
            str.split, Path(f"/proc/{pid}/mountinfo").read_text().splitlines()
        )
        if "rw" in options.split(",") and device == f"{os.major(memory)}:{os.minor(memory)}"
    ]
    assert writable == []
    assert task.id[:12] in lab.inside(task.id, "cat", "/etc/hosts")


BUILD = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN echo "processes $(ls /proc | grep -c '^[0-9]')"
RUN echo "disks $(find /dev -type b | wc -l)"; mknod /disk b DISK && head -c 1 /disk || echo "no disk"
RUN nc -w 5 REGISTRY 5000 </dev/null && echo "outside"
RUN for address in MANAGERS; do for port in 2377 2378 7946; do \\
    nc -w 5 $address $port </dev/null && echo "reached $address $port"; done; done; true
"""


def test_a_step_of_a_build_sees_and_reaches_nothing_of_its_host(lab: TestLab, tmp_path: Path) -> None:
    """A `RUN` step can reach outside hosts, but not the host's processes, disks or managers."""
    device = Path("/").stat().st_dev
    text = BUILD.replace("DISK", f"{os.major(device)} {os.minor(device)}").replace(
        "REGISTRY", lab.layout.registry_address
    )
    managers = " ".join(["127.0.0.1", *(host.address for host in lab.layout.managers)])
    (tmp_path / "Containerfile").write_text(text.replace("MANAGERS", managers))
    shutil.copy(BUSYBOX, tmp_path / "busybox")
    done = lab.run("image", "build", "--no-cache", "--no-push", "-t", "attack", str(tmp_path), timeout=120)
    assert done.returncode == 0, done.stderr
    said = re.findall(r"^#\d+ [\d.]+ (.*)", done.stderr, re.MULTILINE)  # the output of steps
    assert {"disks 0", "no disk", "outside"} <= set(said)
    assert int(next(line for line in said if line.startswith("processes ")).split()[1]) < 6
    assert not [line for line in said if line.startswith("reached")]
    lab.swarmctl("image", "rm", "attack")


# ------------------------------------------------------------------------------------ strangers and hostile workers, by gRPC


class Intruder:
    """An attacker with the workers' join token. It calls managers directly, and joins with nodes that get no tasks."""

    def __init__(self, lab: TestLab) -> None:
        self.lab = lab
        self.ca = TlsFiles(lab.host("m1").state_directory / "certificates").read().ca
        self.secret = parse_token(lab.swarmctl("swarm", "join-token", "--quiet", "worker").strip()).secret
        self.joined: list[str] = []

    async def join(self, request_id: str = "intruder") -> TlsMaterial:
        """Joins and returns the certificate that the managers issue."""
        keys = new_key_and_request("intruder")
        request = enrolment_pb2.JoinRequest(
            secret=self.secret,
            csr_pem=keys.csr_pem,
            hostname="intruder",
            address="198.51.100.9",
            request_id=request_id,
            availability=types_pb2.AVAILABILITY_PAUSE,
            feature_level=SUPPORTED,
        )
        address = f"{self.lab.host('m2').address}:{names.ENROLMENT_PORT}"
        async with open_enrolment_channel(address, self.ca, names.MANAGER_TLS_NAME) as channel:
            answer = await EnrolmentStub(channel).Join(request, timeout=TIMEOUT)
        self.joined.append(answer.node_id)
        return TlsMaterial(keys.key_pem, answer.certificate_pem, answer.ca_pem)

    def manager(self, name: str, tls: TlsMaterial) -> grpc.aio.Channel:
        """Opens a channel to the cluster port of a manager."""
        return open_channel(f"{self.lab.host(name).address}:{names.CLUSTER_PORT}", tls, names.MANAGER_TLS_NAME)


@pytest.fixture
def intruder(lab: TestLab) -> Iterator[Intruder]:
    found = Intruder(lab)
    yield found
    for node_id in found.joined:
        lab.swarmctl("node", "rm", "--force", node_id)


def test_a_workers_token_makes_new_workers_only(lab: TestLab, intruder: Intruder) -> None:
    """A worker's token must never lead to the certificate of an existing node, whatever the request id."""
    known = {node["id"] for node in lab.nodes().values()}
    for request_id in ("bootstrap", "intruder", "intruder"):
        peer = asyncio.run(intruder.join(request_id)).peer
        assert peer.role is Role.WORKER
        assert peer.name not in known
        known.add(peer.name)


@pytest.mark.essential
def test_no_role_may_call_what_is_not_its_own(lab: TestLab, intruder: Intruder, tmp_path: Path) -> None:
    """Calls every method of every service on every port, with each role that the table does not allow."""
    callers = {Role.WORKER: asyncio.run(intruder.join())}
    for role, options in ((Role.VIEWER, ()), (Role.ADMIN, ()), (Role.SERVER, ("--address", "registry.lab"))):
        name = role.value.removeprefix("swarm-")
        lab.swarmctl("cert", "issue", "--role", name, *options, "--output", str(tmp_path / name), "eve")
        callers[role] = TlsFiles(tmp_path / name).read()
    host = lab.host("m1")
    ports = ((names.CLUSTER_PORT, names.MANAGER_TLS_NAME), (names.AGENT_PORT, lab.nodes()["m1"]["id"]))

    async def refusals() -> dict[tuple[Role, str], set[grpc.StatusCode]]:
        found: dict[tuple[Role, str], set[grpc.StatusCode]] = {}
        for role, tls in callers.items():
            for port, tls_name in ports:
                async with open_channel(f"{host.address}:{port}", tls, tls_name) as channel:
                    methods = [method for method, roles in ALLOWED.items() if role not in roles]
                    calls = [channel.unary_stream(method)(b"", timeout=TIMEOUT) for method in methods]
                    for method, code in zip(
                        methods, await asyncio.gather(*(call.code() for call in calls)), strict=True
                    ):
                        found.setdefault((role, method), set()).add(code)
        return found

    refused = {grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED}
    elsewhere = {grpc.StatusCode.UNIMPLEMENTED}  # this port does not serve the method
    for asked, codes in asyncio.run(refusals()).items():
        assert codes <= refused | elsewhere, asked


async def _session(channel: grpc.aio.Channel, boot: int, hostname: str = "intruder") -> Any:
    """Opens a session and waits until it has started."""
    call: Any = DispatcherStub(channel).Session()
    description = types_pb2.NodeDescription(hostname=hostname)
    hello = dispatcher_pb2.SessionHello(boot_id=f"boot-{boot}", boot_counter=boot, description=description)
    await call.write(dispatcher_pb2.AgentMessage(hello=hello))
    assert (await call.read()).HasField("start")
    return call


def _failed(sequence: int, *task_ids: str) -> dispatcher_pb2.AgentMessage:
    status = types_pb2.TaskStatus(state=types_pb2.TASK_STATE_FAILED, message="says the intruder")
    updates = [dispatcher_pb2.TaskStatusUpdate(task_id=task_id, status=status) for task_id in task_ids]
    return dispatcher_pb2.AgentMessage(statuses=dispatcher_pb2.StatusBatch(sequence=sequence, updates=updates))


def test_a_worker_sees_and_changes_its_own_tasks_only(lab: TestLab, intruder: Intruder) -> None:
    lab.swarmctl("service", "create", "--name", "web", "--replicas", "3", "web")
    before = {task.id for task in lab.wait_running("web", 3)}

    async def look_and_report() -> set[str]:
        seen: set[str] = set()
        async with intruder.manager("m1", await intruder.join()) as channel, asyncio.timeout(TIMEOUT):
            call = await _session(channel, 1)
            await call.write(_failed(1, *before))
            while not (message := await call.read()).HasField("status_ack"):
                seen |= {change.task.id for change in message.assignments.changes if change.HasField("task")}
            call.cancel()
        return seen

    assert asyncio.run(look_and_report()) == set()
    assert {task.id for task in lab.running("web")} == before


def test_calls_that_strangers_leave_unfinished_cost_a_manager_little(lab: TestLab, intruder: Intruder) -> None:
    """Leaves a thousand calls unfinished while a user works and another host tries to join."""
    token = lab.swarmctl("swarm", "join-token", "--quiet", "worker").strip()
    wrong = JoinToken(parse_token(token).digest, new_secret())
    address = f"{lab.host('m1').address}:{names.ENROLMENT_PORT}"
    program = f"""
import asyncio, pathlib
from swarm.enrolment.joining import join
from swarm.identity.peers import TlsFiles
files = TlsFiles(pathlib.Path("/nowhere"))
asyncio.run(join("{wrong}", ["{address}"], files=files, hostname="x", advertise_address="198.51.100.8", request_id="x"))
"""
    memory = Path(f"/proc/{hosts.processes(lab.host('m1')).manager}/statm")
    before = int(memory.read_text().split()[1])

    async def never() -> AsyncIterator[bytes]:
        await asyncio.Event().wait()
        yield b""

    async def flood() -> tuple[int, str]:
        async with AsyncExitStack() as stack:
            calls: list[Any] = []
            for _ in range(20):
                channel = open_enrolment_channel(address, intruder.ca, names.MANAGER_TLS_NAME)
                await stack.enter_async_context(channel)
                await channel.channel_ready()
                calls += [channel.stream_unary("/swarm.v1.Enrolment/Join")(never(), timeout=TIMEOUT) for _ in range(50)]
            assert await calls[-1].code() is grpc.StatusCode.UNAVAILABLE
            assert lab.nodes("m1")
            other = lab.run("lab", "exec", "w1", "--", sys.executable, "-c", program)
            return int(memory.read_text().split()[1]), other.stderr

    after, answer = asyncio.run(flood())
    assert (after - before) * os.sysconf("SC_PAGE_SIZE") < 64 << 20
    assert "the join token belongs to this swarm but is not valid" in answer


@pytest.mark.exclusive
def test_a_node_that_floods_a_manager_delays_no_other_nodes_heartbeat(lab: TestLab, intruder: Intruder) -> None:
    leader = lab.leader()
    states = {name: node["status"] for name, node in lab.nodes().items()}

    async def flood(channel: grpc.aio.Channel, number: int) -> None:
        sequence = 0
        while True:
            with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError, AssertionError):
                call = await _session(channel, number, f"intruder-{number}-{sequence}")
                while True:
                    sequence += 1
                    await call.write(_failed(sequence, *(f"task-{number}" for number in range(1000))))
            raise_if_cancelled()

    async def flood_for_a_while() -> None:
        async with intruder.manager(leader, await intruder.join()) as channel:
            with suppress(TimeoutError):
                async with asyncio.timeout(8), asyncio.TaskGroup() as group:
                    for number in range(20):
                        group.create_task(flood(channel, number))

    asyncio.run(flood_for_a_while())
    after = lab.nodes()
    assert {name: after[name]["status"] for name in states} == states


def test_a_removed_manager_is_refused_everywhere_also_by_a_freshly_restarted_agent(own_lab: TestLab) -> None:
    """The removed manager's certificate is still valid for months, and callers of the agent port can build images."""
    lab = own_lab
    stolen = TlsFiles(lab.host("m3").state_directory / "certificates").read()
    worker = lab.nodes()["w1"]["id"]
    logs = node_pb2.TaskLogsRequest(task_ids=["x"])

    def call(host: str, port: int, name: str, method: Callable[[grpc.Channel], Any], request: Any) -> SwarmError:
        """Returns the refusal, or NotFound if the call was allowed."""
        with open_blocking_channel(f"{lab.host(host).address}:{port}", stolen, name) as channel:
            try:
                answer = method(channel)(request, timeout=TIMEOUT, wait_for_ready=True)
                return NotFound(str(list(answer) if name == worker else answer))
            except grpc.RpcError as error:
                return from_rpc(error)

    def ask_agent() -> SwarmError:
        return call("w1", names.AGENT_PORT, worker, lambda channel: NodeAgentStub(channel).TaskLogs, logs)

    def ask_manager(host: str) -> SwarmError:
        return call(
            host, names.CLUSTER_PORT, "swarm-manager", lambda channel: ControlStub(channel).GetInfo, GetInfoRequest()
        )

    assert isinstance(ask_agent(), NotFound)
    lab.kill("m3")
    lab.swarmctl("node", "rm", "--force", "m3")
    eventually(lambda: isinstance(ask_agent(), Unauthenticated))
    for host in ("m1", "m2"):  # the follower hears of it a moment later
        eventually(lambda host=host: isinstance(ask_manager(host), Unauthenticated))  # type: ignore[misc]
    lab.kill("m1")  # now the restarted agent cannot learn the list of managers
    lab.kill("m2")
    lab.kill_daemon("w1")
    lab.start_daemon("w1")
    assert isinstance(ask_agent(), Unauthenticated)


def test_a_revoked_person_is_refused_by_every_manager_at_once(lab: TestLab, tmp_path: Path) -> None:
    lab.swarmctl("service", "create", "--name", "web", "web")
    lab.swarmctl("cert", "issue", "ann", "--output", str(tmp_path / "ann"))
    managers = [f"{host.address}:{names.CLUSTER_PORT}" for host in lab.layout.managers]
    program = [str(SWARMCTL), "--tls", str(tmp_path / "ann"), "--host"]
    environment = {key: value for key, value in os.environ.items() if not key.startswith("SWARM_")}

    def ask(manager: str, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*program, manager, *words], capture_output=True, text=True, timeout=60, env=environment, check=False
        )

    for manager in managers:
        assert ask(manager, "service", "ls").returncode == 0
    assert "key of the swarm's CA" in ask(managers[0], "swarm", "snapshot", "save", str(tmp_path / "state")).stderr
    following = subprocess.Popen(
        [*program, managers[0], "service", "logs", "--follow", "web"],
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=environment,
    )  # fmt: skip
    try:
        lab.swarmctl("cert", "revoke", "ann")
        for manager in managers:
            eventually(lambda manager=manager: "was revoked" in ask(manager, "service", "ls").stderr, timeout=5)  # type: ignore[misc]
        _, said = following.communicate(timeout=20)
        assert "was revoked" in said
    finally:
        following.kill()
