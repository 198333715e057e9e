"""Which paths a node checks in the background, and when it reports one."""

import socket
from collections import Counter

from swarm.v1.dispatcher_pb2 import NodePeer

from agent.node.paths import FAILURES, NEIGHBOURS, REFUSED, PathWatch, Port, connection_error, neighbour_ports
from tests.support.waiting import until

PEERS = [NodePeer(node_id=f"n{number:03}", address=f"10.0.0.{number}", number=number) for number in range(1, 101)]


def test_each_node_has_a_few_neighbours_and_is_the_neighbour_of_as_many() -> None:
    checked = Counter(ports[0].node_id for peer in PEERS for ports in neighbour_ports(peer.node_id, PEERS, (), 0))
    assert checked == {peer.node_id: NEIGHBOURS for peer in PEERS}
    (ports,) = neighbour_ports("n002", PEERS[:2], ["10.0.0.1:2378"], 4789)
    assert [port.number for port in ports] == [7946, 4789, 2377, 2378]


def test_calls_from_and_to_a_node_behind_nat_are_left_to_the_probes_of_the_tunnels() -> None:
    (ports,) = neighbour_ports("n002", PEERS[:2], ["10.0.0.1:2378"], 4789, behind_nat=True)
    assert [port.number for port in ports] == [4789, 2378]
    (ports,) = neighbour_ports(
        "n001", [NodePeer(node_id="n2", address="240.0.0.2", number=2, behind_nat=True)], (), 4789
    )
    assert [port.number for port in ports] == [4789]


async def test_a_path_is_reported_once_after_several_failures_and_withdrawn_at_the_first_success() -> None:
    neighbours = neighbour_ports("n001", PEERS, ["10.0.0.2:2378"], 0)
    errors = {7946: "timed out", 2377: REFUSED}
    reports: list[list[int]] = []
    watch = PathWatch(lambda: reports.append([path.port for path in watch.closed.values()]))

    async def attempt(port: Port) -> str:
        return errors.get(port.number, "") if port.node_id == "n002" else ""

    async def rounds(count: int) -> None:
        for _ in range(count):
            await watch.check(neighbours, attempt)

    await rounds(FAILURES - 1)
    assert reports == []
    await rounds(3 * NEIGHBOURS)
    assert reports == [[7946]]
    await watch.check([], attempt)  # the node has no session
    await rounds(NEIGHBOURS + FAILURES)
    errors.clear()
    await rounds(1)
    assert reports == [[7946], [], [7946], []]


async def test_a_connection_says_why_it_failed() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert await connection_error(*server.getsockname()) == REFUSED
        server.listen()
        assert await connection_error(*server.getsockname()) == ""


async def test_a_probe_leaves_the_other_daemon_nothing_to_accept() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)

        async def is_unnoticed() -> bool:
            assert await connection_error(*server.getsockname()) == ""
            try:
                server.accept()[0].close()
            except BlockingIOError:
                return True
            return False

        await until(is_unnoticed)  # on a busy machine, the kernel may complete a handshake before the reset
