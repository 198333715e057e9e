"""A process with many simulated hosts. It reads one command per line and answers with one line of JSON.

The hosts use the agent's own session client, so they connect, retry, beat and batch statuses as real ones do. They start no
containers: a host "starts" its tasks one after the other, in START seconds each.
"""

import asyncio
import contextlib
import ctypes
import gc
import json
import os
import pickle
import random
import signal
import socket
import struct
import sys
import time
from collections import Counter
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from swarm.basics.clock import SystemClock, timestamp
from swarm.identity.peers import TlsMaterial
from swarm.network.mesh import held_generations
from swarm.rpc.channels import open_session_channel
from swarm.rpc.loop import run
from swarm.rules.assignment_digests import digest, peer_section
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.client import SessionClient
from tests.bench.scale import agent_ports

START = 0.05  # seconds
SO_ATTACH_FILTER = 26


@dataclass
class Plan:
    """What the process is started with."""

    cluster_id: str
    managers: list[str]
    size: int  # of the swarm; real agents know it from the assignments on their disk
    hosts: list[tuple[str, TlsMaterial, bytes]]  # the node's id, its certificates, its serialized description
    peers: dict[str, bytes]  # the fragment of each node; these too are on a real agent's disk

    def sections_of(self, node_id):
        """The digests of the peers that a node holds, which are all but itself."""
        own = peer_section(node_id)
        return self._digests | {own: digest(each for id_, each in self._sections[own].items() if id_ != node_id)}

    @cached_property
    def _sections(self):
        sections = {}
        for node_id, fragment in self.peers.items():
            sections.setdefault(peer_section(node_id), {})[node_id] = fragment
        return sections

    @cached_property
    def _digests(self):
        return {name: digest(fragments.values()) for name, fragments in self._sections.items()}


class Host:
    """A `SessionHandler`. All hosts add to the same `totals`."""

    def __init__(self, plan, node_id, tls, description, totals):
        self.plan, self.node_id, self.totals = plan, node_id, totals
        self.description = types.NodeDescription.FromString(description)
        self.port = f"{self.description.address}:{self.description.agent_port}", tls
        self.tasks = {}  # id → the state that was last reported
        self.fresh = None  # the tasks of a complete set that is still arriving
        self.seen = (0, 0)
        self.sections = plan.sections_of(node_id)
        self.free_at = 0.0
        self.client = SessionClient(
            self,
            lambda: plan.managers,
            lambda: tls,
            clock=SystemClock(),
            rng=random.Random(node_id),
            swarm_size=lambda: plan.size,
            connect=self.connect,
            read_handlers=agent_ports.Agents(totals).read_handlers,
        )
        self.client.report_volumes(dispatcher.VolumeReport(listed=agent_ports.volumes().SerializeToString()))

    def connect(self, *where, **options):
        """A channel that counts what managers send."""
        channel = open_session_channel(*where, **options)
        stream = channel.stream_stream

        def read(data):
            message = dispatcher.ManagerMessage.FromString(data)
            if not message.HasField("keepalive"):  # their number grows with the time, not with the changes
                self.totals.update(bytes=len(data), messages=1)
            return message

        channel.stream_stream = lambda path, **more: stream(path, **{**more, "response_deserializer": read})
        return channel

    def hello(self):
        return dispatcher.SessionHello(
            boot_id=f"boot-{self.node_id}",
            boot_counter=1,
            description=self.description,
            seen_epoch=self.seen[0],
            seen_index=self.seen[1],
            cluster_id=self.plan.cluster_id,
            holdings=dispatcher.Holdings(sections=self.sections, interest=dispatcher.Interest()),
        )

    def described(self):
        return self.description

    async def settings(self, settings): ...

    def watermark(self, index): ...

    def lease_request(self):
        return 0

    def session_over(self):
        self.fresh = None

    async def assignments(self, message):
        if message.complete and self.fresh is None:
            self.fresh = set()
        for change in message.changes:
            if change.HasField("task"):
                if self.fresh is not None:
                    self.fresh.add(change.task.id)
                self.take(change.task)
            elif change.HasField("mesh"):
                self.follow(change.mesh.step)
        for removal in message.removals:
            if removal.kind == dispatcher.ASSIGNED_KIND_TASK:
                self.forget(removal.key)
        if message.more:
            return
        for task_id in self.tasks.keys() - self.fresh if self.fresh is not None else ():
            self.forget(task_id)
        self.fresh, self.seen = None, (message.epoch, message.index)
        self.client.networks_applied(message.index)

    def follow(self, step):
        """Applies a step of the mesh."""
        status = self.description.mesh
        held = {key.generation: key.public_key for key in status.peer.keys}
        keys = [
            types.MeshPeer.Key(generation=one, public_key=held.get(one) or os.urandom(32))
            for one in held_generations(step)
        ]
        status.CopyFrom(types.MeshStatus(step=step, peer=types.MeshPeer(keys=keys)))
        self.client.describe()

    def take(self, task):
        known = self.tasks.get(task.id)
        if max(task.status.state, known or 0) >= types.TASK_STATE_COMPLETE:
            return
        if task.desired_state >= types.TASK_STATE_SHUTDOWN:
            self.say(task.id, types.TASK_STATE_SHUTDOWN)
            return
        if known is None:
            self.totals["assigned"] += 1
            self.say(task.id, types.TASK_STATE_PREPARING, urgent=False)
        if (known or 0) < task.desired_state:
            loop = asyncio.get_running_loop()
            self.free_at = max(self.free_at, loop.time()) + START
            loop.call_at(self.free_at, self.reach, task.id, task.desired_state)

    def reach(self, task_id, state):
        if self.tasks.get(task_id, state) < state:
            self.say(task_id, state)

    def say(self, task_id, state, *, urgent=True):
        self.tasks[task_id] = state
        now = timestamp(time.time())
        status = types.TaskStatus(state=state, at=now)
        if state >= types.TASK_STATE_RUNNING:
            status.running_since.CopyFrom(now)
            status.container.container_id, status.container.pid = task_id, 4711
        if state == types.TASK_STATE_FAILED:
            status.error, status.container.exit_code = "exit code 1", 1
        self.client.status(task_id, status, urgent=urgent)

    def forget(self, task_id):
        self.tasks.pop(task_id, None)
        self.client.forgotten(task_id)

    def running(self):
        return [id_ for id_, state in self.tasks.items() if state == types.TASK_STATE_RUNNING]


def pull_the_plug():
    """Makes the kernel drop all packets for this process's sockets, as if its host had lost power."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))  # BPF: return 0
    program = struct.pack("HP", 1, ctypes.addressof(drop_all))
    for entry in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(OSError), socket.socket(fileno=os.dup(int(entry.name))) as found:
            found.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


async def serve(plan):
    totals = Counter()
    hosts = [Host(plan, *each, totals) for each in plan.hosts]
    sessions, ports = [], await agent_ports.listen([host.port for host in hosts], totals)
    gc.disable()  # a real host has no thousand sessions to scan
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, *arguments = line.split()
        if command == "connect":
            sessions += [asyncio.create_task(host.client.run()) for host in hosts]
        elif command == "fail":  # the oldest task of one host
            host = next(host for host in hosts[int(arguments[0]) :] if host.running())
            host.say(host.running()[0], types.TASK_STATE_FAILED)
        elif command == "crash":  # all tasks
            for host in hosts:
                for task_id in host.running():
                    host.say(task_id, types.TASK_STATE_FAILED)
        elif command == "unplug":
            totals["lost"] = sum(len(host.running()) for host in hosts)
            pull_the_plug()
        connected = sum(bool(host.client.connected_to) for host in hosts)
        begun = sum(host.client.started for host in hosts)
        print(json.dumps({**totals, "connected": connected, "sessions": begun}), flush=True)
        if command == "unplug":
            os.kill(os.getpid(), signal.SIGSTOP)
    await ports.stop(0)
    os._exit(0)


if __name__ == "__main__":
    run(serve(pickle.loads(Path(sys.argv[1]).read_bytes())))
