"""Says in words why a volume stays on its node."""

from swarm.v1 import control_pb2 as control

_REASONS = {
    control.STAY_CAUSE_SNAPSHOT: "it is a snapshot, or has earlier contents of another volume",
    control.STAY_CAUSE_SUPERSEDED: "its contents are superseded by those on another node",
    control.STAY_CAUSE_CLONE: "it belongs to a clone",
    control.STAY_CAUSE_STANDALONE: "it belongs to standalone containers",
    control.STAY_CAUSE_GLOBAL: "a global service needs it on every node",
    control.STAY_CAUSE_MISSING: "its files are missing",
    control.STAY_CAUSE_NO_TARGET: "no other node can take it; check their availability, and the constraints of its services",
    control.STAY_CAUSE_NO_ROOM: "no other node has room for its tasks; check their reservations, host ports and placement",
    control.STAY_CAUSE_NAME_TAKEN: "each node that could take it has another volume of this name",
    control.STAY_CAUSE_SHARED_NAME: "other nodes use different volumes under this name, and it cannot move without them",
    control.STAY_CAUSE_CONFLICT: "its contents may not be the newest; `swarmctl status` says how to choose",
    control.STAY_CAUSE_IN_CONTAINER: "a standalone container mounts it; remove that container",
    control.STAY_CAUSE_PLACEHOLDER: "its name has placeholders other than .Task.Slot and .Service.Name",
    control.STAY_CAUSE_LINKED: "its tasks need another volume or a directory that stays",
    control.STAY_CAUSE_UNREPORTED: "the node cannot report so many volumes; `swarmctl status` says more",
    control.STAY_CAUSE_DIRECTORY: "a task has written there, and directories of the host never move",
}


def why_stays(cause: control.StayCause.ValueType) -> str:
    return _REASONS.get(cause, "`swarmctl status` says why")
