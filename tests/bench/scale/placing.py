"""The leader's decisions alone, without a log and without agents."""

import random
import statistics
import time
from itertools import islice

from swarm.basics.clock import timestamp
from swarm.basics.ids import id_source
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers import ControlCore
from orchestrator.core.services.changes import create_service
from orchestrator.core.store import Create, SetTaskStatus, Snapshot
from orchestrator.core.store.collector import gc_paused_then_frozen
from orchestrator.core.store.snapshot import Stamp, apply_changes

NODES = 5_000


class Leader:
    """A control core and its state. `deciding` is the CPU time that the core has used."""

    def __init__(self, nodes):
        self.ids = id_source(random.Random(1))
        self.core, self.snapshot, self.now, self.deciding = ControlCore(self.ids), Snapshot(), 1e6, 0.0
        ready, linux = types.NodeStatus(state=types.NODE_STATE_READY), types.NodeDescription(os="linux")
        hosts = [types.Node(id=f"n{each}", number=each + 1, status=ready, description=linux) for each in range(nodes)]
        for host in hosts:
            host.description.hostname = host.id
        self.commit([Create(types.Cluster(id="c")), *map(Create, hosts)])

    def commit(self, changes):
        """Applies the changes and all that the core decides because of them."""
        while changes:
            stamp = Stamp(self.snapshot.index + 1, timestamp(self.now))
            self.snapshot, effects = apply_changes(self.snapshot, changes, stamp)
            began = time.process_time()
            self.core.touch(self.snapshot, effects)
            changes = self.core.decide(self.snapshot, self.now, self.now).changes
            self.deciding += time.process_time() - began

    def create(self, name, replicas):
        """Creates a service; a global one if `replicas` is None."""
        spec = types.ServiceSpec(name=name)
        spec.task.container.image = "busybox"
        spec.task.networks.add(network="none")
        if replicas is None:
            getattr(spec.mode, "global").SetInParent()
        else:
            spec.mode.replicated.replicas = replicas
        self.commit(create_service(self.snapshot, spec, ids=self.ids).changes)


def decide_alone(tasks):
    """Tasks that are placed per second of CPU time, and the seconds to replace one that failed."""
    with gc_paused_then_frozen():  # managers keep the garbage collector away from their store, too
        leader = Leader(NODES)
        leader.deciding = 0.0
        leader.create("web", tasks)
    assert sum(bool(task.node_id) for task in leader.snapshot.tasks) == tasks
    placed, failures = tasks / leader.deciding, []
    for task in islice(leader.snapshot.tasks, 21):
        leader.deciding = 0.0
        leader.commit([SetTaskStatus(task.id, types.TaskStatus(state=types.TASK_STATE_FAILED))])
        failures.append(leader.deciding)
    return placed, statistics.median(failures)
