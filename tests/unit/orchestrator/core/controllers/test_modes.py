"""How many tasks services of each mode have."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers import ControlCore
from orchestrator.core.store import Create, Snapshot

RUNNING = types.TASK_STATE_RUNNING


def test_a_service_of_a_newer_version_stays_as_it_is() -> None:
    """During an upgrade an older manager may lead. It must not scale what it does not understand to zero."""
    newer = bytes([14 << 3 | 2, 0])  # a ServiceMode whose field 14 is set
    service = types.Service(id="s", revision_id="r")
    service.spec.name = "web"
    service.spec.mode.ParseFromString(newer)
    task = types.Task(
        id="t", service_id="s", revision_id="r", slot=1, node_id="n", desired_state=RUNNING,
        status=types.TaskStatus(state=RUNNING),
    )  # fmt: skip
    node = types.Node(id="n", status=types.NodeStatus(state=types.NODE_STATE_READY))
    revision = types.ServiceRevision(id="r", service_id="s", number=1, spec=service.spec)
    snapshot = Snapshot().with_changes([Create(node), Create(service), Create(revision), Create(task)])
    core = ControlCore(new_id=iter("abc").__next__)
    core.touch_all(snapshot)
    assert not core.decide(snapshot, now=1000.0, steady=0.0).changes
