"""What moves and promotions both check."""

from swarm.basics.errors import FailedPrecondition
from swarm.specs.scheduling.modes import mode_name
from swarm.v1 import types_pb2

from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.usage import mounts_volume


def check_not_global(snapshot: Snapshot, name: str) -> None:
    for other in snapshot.services:
        if mode_name(other.spec).startswith("global") and mounts_volume(other.spec.task, name):
            raise FailedPrecondition(f'volume "{name}" cannot move: service "{other.spec.name}" needs it on every node')


def check_ready(node: types_pb2.Node) -> None:
    if node.status.state != types_pb2.NODE_STATE_READY:
        raise FailedPrecondition(f'node "{node_name(node)}" is down')
