"""Silent nodes whose agents still listen are slow; the others are not."""

import socket
from types import SimpleNamespace

from swarm.rpc.probe import Probe
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.leader.slow_nodes import SlowNodeDetector
from tests.support.waiting import eventually


def test_nodes_whose_agents_listen_are_slow() -> None:
    with socket.create_server(("127.0.0.1", 0)) as agent, socket.create_server(("127.0.0.1", 0)) as ended:
        ports = {"slow": agent.getsockname()[1], "dead": ended.getsockname()[1]}
        ended.close()
        nodes = SlowNodeDetector(lambda node: Probe(f"127.0.0.1:{ports[node.id]}", lambda: 0.0))
        silent = [types.Node(id="slow"), types.Node(id="dead")]
        eventually(lambda: nodes.find_slow_nodes(silent) == {"slow"}, timeout=20, period=0.01)
    assert nodes.find_slow_nodes([]) == set()


def test_a_host_whose_agent_restarts_is_not_gone() -> None:
    with socket.create_server(("127.0.0.1", 0)) as ended:
        port = ended.getsockname()[1]
    nodes = SlowNodeDetector(lambda _: Probe(f"127.0.0.1:{port}", lambda: 0.0))
    eventually(lambda: not nodes.find_slow_nodes([types.Node(id="n")]), timeout=20, period=0.01)
    assert nodes.gone == set()
    assert nodes.find_slow_nodes([types.Node(id="n", description={"restarting": True})]) == {"n"}


def test_thousands_of_silent_nodes_are_probed_in_batches_and_once_in_a_period() -> None:
    probed = []

    def probe(node):
        probed.append(node.id)
        return SimpleNamespace(lives=lambda _: True)

    nodes, silent = SlowNodeDetector(probe), [types.Node(id=f"n{number}") for number in range(3000)]
    for tick in range(60):
        assert len(nodes.find_slow_nodes(silent, tick / 4, period=15)) == 3000
        assert len(probed) <= 100 * (tick + 1)
    assert sorted(probed) == sorted(node.id for node in silent)
