"""Nodes, services and tasks for the tests of findings."""

from collections.abc import Sequence

from swarm.basics.clock import timestamp
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding
from swarm.v1.teams_pb2 import Team, TeamSpec
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.core.store import Create, Snapshot
from orchestrator.core.store.objects import StoreObject
from orchestrator.features.findings import Observed
from orchestrator.features.findings.finding import FailingService
from orchestrator.features.findings.routes.traffic import failing_services

NOW = 1_800_000_000.0
DAY = 86400.0
TEAMS = [Team(id=name, spec=TeamSpec(name=name)) for name in ("db", "shop")]


def swarm(*objects: StoreObject) -> Snapshot:
    return Snapshot().with_changes([Create(each) for each in objects])


def node(name: str, *, manager: bool = False, version: str = "1.0") -> types.Node:
    role = types.NODE_ROLE_MANAGER if manager else types.NODE_ROLE_WORKER
    made = types.Node(id=name, role=role, spec=types.NodeSpec(name=name))
    made.status.state = types.NODE_STATE_READY
    made.status.since.CopyFrom(timestamp(NOW - DAY))
    made.description.engine_version, made.description.feature_level = version, SUPPORTED
    return made


def managers(*names: str, lost: Sequence[str] = (), learners: Sequence[str] = ()) -> Observed:
    members = (
        MemberStatus(Member(name, ""), name not in lost, name == names[0], 1, learner=name in learners)
        for name in names
    )
    return Observed(ConsensusStatus("leader", 1, names[0], 1, 1, tuple(members)))


def three() -> list[types.Node]:
    return [node(name, manager=True) for name in ("m1", "m2", "m3")]


def kinds(found: Sequence[Finding]) -> list[str]:
    return [f"{each.severity} {each.name} {each.kind}" for each in found]


def service(name: str = "db", *, volume: str = "", image: str = "db") -> types.Service:
    made = types.Service(id=name, spec=types.ServiceSpec(name=name), revision_id="r")
    made.meta.created_at.CopyFrom(timestamp(NOW))
    made.spec.mode.replicated.replicas = 1
    made.spec.task.container.image = image
    if volume:
        made.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target="/data")
    return made


def task(
    id_: str, state: types.TaskState.ValueType, *, on: str = "m1", ran: float = 0.0, ended: float = 0.0, error: str = ""
) -> types.Task:
    """`ran` and `ended`: how many seconds ago it began to run and reached its state."""
    made = types.Task(id=id_, service_id="db", service_name="db", revision_id="r", slot=1, node_id=on)
    over = state >= types.TASK_STATE_COMPLETE
    made.desired_state = types.TASK_STATE_SHUTDOWN if over else types.TASK_STATE_RUNNING
    made.status.state, made.status.error = state, error
    made.status.recorded_at.CopyFrom(timestamp(NOW - ended))
    made.status.at.CopyFrom(timestamp(NOW - ended))
    if ran:
        made.status.running_since.CopyFrom(timestamp(NOW - ran))
    return made


def running(revision: str = "r", since: float = 3600) -> Snapshot:
    routed, serving = service(), task("t", types.TASK_STATE_RUNNING)
    routed.spec.routes.add(domain="db.test")
    serving.revision_id = revision
    serving.status.at.CopyFrom(timestamp(NOW - since))
    return swarm(routed, serving, types.Cluster(id="c"))


def judged(
    snapshot: Snapshot, traffic: Traffic, before: dict[str, FailingService], now: float
) -> dict[str, FailingService]:
    """Nothing has failed in the last seconds, so only the rule for most requests applies."""
    return failing_services(snapshot, traffic, Traffic(), before, now)
