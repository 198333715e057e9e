"""Gives a world hosts that half work or lack CPU time. The agents' tunnel probes and the leader's verdicts are real."""

from collections import defaultdict
from functools import partial

from swarm.rules.task_causes import is_out_of_service
from swarm.v1.types_pb2 import HostFault

from agent.node.fitness.tunnels import TunnelProbe
from orchestrator.core.dispatcher.leader.fitness import UnfitNodeDetector
from orchestrator.core.dispatcher.leader.nodes import FitnessVerdict, NodeReady, PendingNodeChanges
from orchestrator.core.dispatcher.liveness import TICK
from orchestrator.core.store import copy_of
from tests.support.simulations.control_plane.world import World

HUNG = HostFault(kind=HostFault.KIND_DISK_HANGS, detail="/var/lib/swarm")


class Hosts:
    def __init__(self, world: World) -> None:
        self.world, self.fitness, self._intents = world, UnfitNodeDetector(), PendingNodeChanges()
        self.blocked: set[str] = set()  # their tunnels
        self.hung: set[str] = set()  # their disks
        self.longest_stall = self.loss = 0.0
        self.ever_unfit: set[str] = set()
        self.reports = self.probes = 0
        self._requests: dict[str, set[bytes]] = defaultdict(set)
        self._replies: dict[str, set[bytes]] = defaultdict(set)
        for node_id in world.agents:
            others = {other.encode(): other for other in world.agents if other != node_id}
            world.after(world.rng.random(), partial(self._round, node_id, TunnelProbe(others.copy)))
        self._tick()
        world.run(70)

    def out(self) -> set[str]:
        return {node.id for node in self.world.snapshot.nodes if is_out_of_service(node)}

    def hang(self, node_id: str) -> None:
        """It sends heartbeats, but neither stops a task nor sends a copy."""
        self.hung.add(node_id)
        self.world.agents[node_id].reachable = False

    def _send(self, sender: str, macs: set[bytes], queues: dict[str, set[bytes]]) -> None:
        for target in sorted(map(bytes.decode, macs)):
            if not self.blocked & {sender, target} and self.world.rng.random() >= self.loss:
                queues[target].add(sender.encode())

    def _round(self, node_id: str, probe: TunnelProbe) -> None:
        world = self.world
        stall = world.rng.uniform(0, self.longest_stall) if world.rng.random() < 0.3 else 0
        world.after(1 + stall, partial(self._round, node_id, probe))
        if not (world.agents[node_id].reachable or node_id in self.hung):
            return
        self._send(node_id, self._requests.pop(node_id, set()), self._replies)
        fault = probe.round(self._replies.pop(node_id, set()))
        self._send(node_id, set(probe.targets), self._requests)
        self.probes += len(probe.targets)
        self.fitness.record_heartbeat(node_id, world.now)
        description = copy_of(world.snapshot.nodes[node_id].description)
        description.ClearField("fault")
        if fault := HUNG if node_id in self.hung else fault:
            description.fault.CopyFrom(fault)
        if description != world.snapshot.nodes[node_id].description:
            self.reports += 1
            self._intents.put(node_id, NodeReady("", description))
            self._write()

    def _tick(self) -> None:
        world = self.world
        world.after(TICK, self._tick)
        for node_id, unfit in self.fitness.judge_nodes(world.snapshot, world.now, world.now).items():
            self.ever_unfit.add(node_id)
            self._intents.put(node_id, FitnessVerdict(unfit))
        self._write()

    def _write(self) -> None:
        if changes := self._intents.take_all().changes(self.world.snapshot, self.world.now):
            self.world.commit("dispatcher", changes)
            assert 3 * len(self.out()) <= len(self.world.snapshot.nodes)
