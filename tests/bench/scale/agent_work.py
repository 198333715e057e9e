"""What it costs one agent that another node joins. The agent has a real data plane, WireGuard and firewall, but no managers.

It runs in namespaces of its own. The addresses of the other nodes are on a link that leads nowhere.
"""

import asyncio
import json
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path

from swarm.basics import names
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.network.firewall import keeper
from agent.network.plane import LinuxDataPlane
from agent.node.membership import Membership
from agent.node.record import NodeRecord
from tests import ROOT
from tests.support.agents.nodes import Node
from tests.support.labs.network_lab import INGRESS, run
from tests.support.managers.certificates import WORKER
from tests.support.waiting import until

ADDRESS = "198.18.0.1"
JOINS = 15
LIMIT = 300  # seconds


def measure(nodes, *, encrypted, unit):
    """The median for one join into a swarm of this size. `unit`: "ms" of the agent's CPU, or "lines" of Python that it runs."""
    isolated = "unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"
    words = *isolated, sys.executable, "-m", __name__, json.dumps([nodes, encrypted, unit])
    done = subprocess.run(words, capture_output=True, text=True, timeout=LIMIT, cwd=ROOT, check=False)
    assert done.returncode == 0, done.stderr
    return float(done.stdout)


class Lines:
    """Counts in this thread, and in those that start later."""

    def __init__(self):
        self.count, self.on = 0, False
        threading.settrace(self._trace)
        sys.settrace(self._trace)

    def _trace(self, _frame, event, _argument):
        self.count += event == "line"
        return self._trace if self.on else None

    def __call__(self):
        self.on = True
        return self.count


def peer(number, *, has_key):
    rng = random.Random(number)
    keys = [types.MeshPeer.Key(generation=0, public_key=rng.randbytes(32))] if has_key else []
    address, mesh = f"198.18.{number >> 8}.{number & 255}", types.MeshPeer(keys=keys)
    found = dispatcher.NodePeer(node_id=rng.randbytes(12).hex(), address=address, number=number, mesh=mesh)
    return dispatcher.AssignedObject(peer=found)


async def send(member, *changes):
    """Returns when the agent has applied them."""
    index = member.assigned.mirror.index + 1
    await member.assignments(dispatcher.Assignments(index=index, complete=index == 1, changes=changes))
    assert await member.assigned.networks.reached(index, LIMIT), member.assigned.networks.error
    await asyncio.sleep(0.05)  # the firewall does not say when it is done


def is_programmed(joined):
    sets = ("ip swarm tunnel_ends", "inet swarm_firewall members_ip")
    in_sets = all(joined.address in re.findall(r"[\d.]+", run("nft", "list", "set", name)) for name in sets)
    return in_sets and names.bridge_mac(joined.number) in run("bridge", "fdb")


async def watch_joins(member, nodes, encrypted, meter):
    ingress = types.Network(encrypted=encrypted)
    ingress.MergeFrom(INGRESS)
    swarm = [dispatcher.AssignedObject(network=ingress), *(peer(n, has_key=encrypted) for n in range(2, nodes + 1))]
    member.firewall.use(types.FirewallSettings(enabled=True))
    await send(member, *swarm, *([dispatcher.AssignedObject(mesh=types.Mesh())] if encrypted else []))
    costs = []
    for number in range(nodes + 1, nodes + 1 + JOINS):
        before = meter()
        for has_key in (False, True) if encrypted else (False,):  # a node reports its key after it has joined
            await send(member, joined := peer(number, has_key=has_key))
        costs.append(meter() - before)
    sys.settrace(None)
    await until(lambda: is_programmed(joined.peer))
    if encrypted:
        mesh = member.data_plane._mesh
        device = await mesh._threads.run(mesh._devices.read, 0)
        assert len(device.peers) == nodes - 1 + JOINS
    return statistics.median(costs)


async def main(directory, nodes, encrypted, unit):
    meter = Lines() if unit == "lines" else lambda: 1000 * time.process_time()
    for command in ("link add out type veth peer nowhere", f"address add {ADDRESS}/16 dev out"):
        run("ip", *command.split())
    for link in ("lo", "out", "nowhere"):
        run("ip", "link", "set", link, "up")
    keeper.MIN_INTERVAL = 0  # each join gets an update of its own
    node = Node(directory)
    node.certify(WORKER)
    plane, firewall = LinuxDataPlane(node.options.state, node.options.run), keeper.Firewall(node.options.state)
    membership = Membership(
        replace(node.parts, data_plane=plane, firewall=firewall, sleep=asyncio.sleep), lambda _: None
    )
    member = membership.begin(NodeRecord("n1", "c1", ADDRESS, listen_address=ADDRESS, agent_port=0, number=1))
    try:
        await until(member.session.begun.is_set)
        print(await watch_joins(member, nodes, encrypted, meter))
    finally:
        await membership.close()
        await plane.clear()
        await plane.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(Path(temporary), *json.loads(sys.argv[1])))
