"""Silent nodes whose agents still listen are slow; the others are not."""

from __future__ import annotations

import socket

from swarm.rpc.probe import Probe
from swarm.v1 import types_pb2 as types

from orchestrator.dispatcher.slow_nodes import SlowNodes
from tests.support.lab import eventually


def test_nodes_whose_agents_listen_are_slow() -> None:
    with socket.create_server(("127.0.0.1", 0)) as agent, socket.create_server(("127.0.0.1", 0)) as ended:
        ports = {"slow": agent.getsockname()[1], "dead": ended.getsockname()[1]}
        ended.close()
        nodes = SlowNodes(lambda node: Probe(f"127.0.0.1:{ports[node.id]}", lambda: 0.0))
        silent = [types.Node(id="slow"), types.Node(id="dead")]
        eventually(lambda: nodes.among(silent) == {"slow"}, timeout=20, period=0.01)
    assert nodes.among([]) == set()


def test_a_host_whose_agent_restarts_is_not_gone() -> None:
    with socket.create_server(("127.0.0.1", 0)) as ended:
        port = ended.getsockname()[1]
    nodes = SlowNodes(lambda _: Probe(f"127.0.0.1:{port}", lambda: 0.0))
    eventually(lambda: not nodes.among([types.Node(id="n")]), timeout=20, period=0.01)
    assert nodes.gone == set()
