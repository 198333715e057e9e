"""What an upgrade changes in the swarm's spec. Labels record it, so that any later command can undo it."""

from swarm.rules.feature_levels import HEARTBEAT_LABEL, UPGRADE_LABEL
from swarm.specs.syntax import quantities
from swarm.v1.types_pb2 import ClusterSpec

HEARTBEAT = 30  # seconds; a restarting swarmd then has three times as long before its tasks are replaced


def begin(spec: ClusterSpec, version: str) -> None:
    """Holds the feature level, and lengthens the heartbeat period."""
    spec.labels[UPGRADE_LABEL] = version
    if spec.heartbeat_period.seconds < HEARTBEAT:
        spec.labels[HEARTBEAT_LABEL] = f"{spec.heartbeat_period.ToMilliseconds()}ms"
        spec.heartbeat_period.FromSeconds(HEARTBEAT)


def restore_heartbeat(spec: ClusterSpec) -> None:
    """A period that the operator has set meanwhile stays."""
    before = spec.labels.pop(HEARTBEAT_LABEL, "")
    if before and spec.heartbeat_period.seconds == HEARTBEAT:
        spec.heartbeat_period.CopyFrom(quantities.duration(before, f"the label {HEARTBEAT_LABEL}"))
        if not spec.heartbeat_period.ByteSize():
            spec.ClearField("heartbeat_period")


def end(spec: ClusterSpec) -> None:
    """Lets the feature level rise."""
    restore_heartbeat(spec)
    spec.labels.pop(UPGRADE_LABEL, None)
