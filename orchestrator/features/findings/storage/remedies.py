"""Gives a command for each way to continue with a lost or conflicting volume, and says which data that command loses.

A volume is *lost* if the node with its files is down or no longer has them. It is *in conflict* if another node or a backup
has writes that it lacks. A *candidate* is a set of files from which it could continue: files that tasks wrote on a node, a
*copy* (a replica that the swarm keeps on another node), or a backup.

This module also builds the command that sets a volume's number of copies, because copies protect against such a loss.
"""

from collections.abc import Iterable, Sequence

from swarm.basics.names import STACK_LABEL
from swarm.rules.copy_comparisons import file_count
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.scheduling.declarations import quorum_of
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    Node,
    NodeDescription,
    Service,
    Volume,
)

from orchestrator.core.queries.advice import node_reference, origin_of_settings
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_serving
from orchestrator.core.volumes.contents import (
    VolumeContents,
    contents_conflict_on_node,
    contents_on_node,
    known_contents,
    sort_newest_first,
)
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.members import cluster_members_of, may_belong_to_cluster_member, quorum_writing_to
from orchestrator.core.volumes.primary_nodes import (
    commands_to_allow_node_for_volume,
    complete_copies_of,
    default_copy_to_promote,
    is_primary_lost,
    origin_of_unmet_constraints,
    services_using_volume,
    slightly_newer_copies_with_wrong_files,
    volume_report_of,
)

MAX_REMEDIES = 6
STARTS_EMPTY = (
    "this member then loses its data, and starts empty. The other members must have a majority, and you must first "
    "prepare them as the program's manual says (etcd: remove the member, and add it again). Otherwise it may fail, or "
    "destroy their data too. Then: "
)
MAY_REPLICATE = (
    "this may be a member of a cluster that replicates its data; that is a guess from its volumes. If so, an empty or "
    "older volume can destroy the data of the other members, so follow the program's manual first. "
)
_SINGLE_NODE_CONSTRAINTS = ("node.hostname==", "node.id==")


def command_to_set_copies(snapshot: Snapshot, volume: Volume, count: int, *, failover: str | None = None) -> str:
    """The command that sets the volume's number of copies.

    This is `volume update`, or `volume create` if the managers have no record of the volume yet."""
    if not volume.id:
        return swarmctl("volume create --copies {} --failover {} {}", count, failover, volume.spec.name)
    command = swarmctl("volume update --copies {} --failover {} {}", count, failover, volume.spec.name)
    return origin_of_settings(snapshot, volume.spec.labels).lasting(command)


def empty_start_warning(snapshot: Snapshot, service: Service) -> str:
    """The warning to print before a command that starts a task without its data.

    Empty unless the empty start endangers the data of other cluster members, or of services that depend on this one."""
    others = describe_dependents_at_risk(snapshot, [service])
    if quorum_of(service.spec):
        return others + STARTS_EMPTY
    warning = (MAY_REPLICATE if cluster_members_of(snapshot, service.spec) else "") + others
    return warning and f"{warning}To give up its data: "


def volume_recovery_commands(snapshot: Snapshot, volume: Volume) -> str:
    """The commands that let the services of a lost or conflicting volume run again, the best first.

    If the commands lose or endanger data, the result begins with a warning that says so."""
    found = sort_newest_first(known_contents(snapshot, volume.spec.name))
    if quorum_writing_to(snapshot, volume):
        return _recovery_for_quorum_member(snapshot, volume, found)
    found = _sort_candidates_for_advice(snapshot, volume, found)
    unpin = commands_to_unpin(
        snapshot, services_using_volume(snapshot, volume), volume.home.node_id, volume.home.removed.hostname
    )
    remedies = _recovery_commands_with_effects(snapshot, volume, found, unpin)
    commands = ", or: ".join(f"{command} ({effect})" for command, effect in remedies[:MAX_REMEDIES])
    if unpin and unpin in commands:
        commands = max(
            origin_of_settings(snapshot, each.spec.labels) for each in services_using_volume(snapshot, volume)
        ).lasting(commands)
    may_start_empty = _start_empty_command(volume) in commands
    others = describe_dependents_at_risk(snapshot, services_using_volume(snapshot, volume)) if may_start_empty else ""
    return _data_loss_warning(snapshot, volume, found, others) + commands


def _start_empty_command(volume: Volume) -> str:
    return swarmctl("volume promote --empty {}", volume.spec.name)


def _sort_candidates_for_advice(
    snapshot: Snapshot, volume: Volume, found: Sequence[VolumeContents]
) -> list[VolumeContents]:
    """Reorders the candidates, which arrive sorted with the newest first.

    If tasks still run on the volume, its current files come first. Copies that a failover would skip, because their files
    are known to differ, come last."""
    ordered = list(found)
    if runs_despite_newer_backup(snapshot, volume):
        ordered.sort(key=lambda each: not (each.is_own and each.node_id == volume.home.node_id))
    if default := default_copy_to_promote(snapshot, volume):
        avoided = {
            each.node.id
            for each in slightly_newer_copies_with_wrong_files(
                snapshot, volume, default, complete_copies_of(snapshot, volume)
            )
        }
        ordered.sort(key=lambda each: not each.is_own and each.node_id in avoided)
    return ordered


def _recovery_commands_with_effects(
    snapshot: Snapshot, volume: Volume, found: Sequence[VolumeContents], unpin: str
) -> list[tuple[str, str]]:
    """Each command that recovers the volume, with a description of its effect.

    `unpin` has commands that remove constraints. They precede each command that starts the volume on a new node."""
    remedies = [
        (_command_to_continue_from(snapshot, volume, each, found), _describe_recovery(volume, each))
        for each in filter(_is_reachable_and_has_files, found)
    ]
    absent = [each for each in found if not each.is_reachable and each.node_id != volume.home.node_id]
    better = f"a node that is down has {absent[0]}" if absent else ""
    empty = unpin + _start_empty_command(volume)
    has_copy = any(each.is_reachable and not each.is_own for each in found)
    if not has_copy and (not remedies or _has_lost_primary_node(snapshot, volume)):
        restore = unpin + swarmctl("volume restore --restart --node NODE {} < ARCHIVE", volume.spec.name)
        remedies.append((f"{restore}, or without a backup: {empty}", better or "no node has a copy"))
    elif better:
        command, effect = remedies[0]
        remedies[0] = command, f"{effect}; {better}"
    if _has_only_backups(volume, found):
        remedies.append((empty, "starts empty; the backups stay"))
    return remedies


def _is_reachable_and_has_files(candidate: VolumeContents) -> bool:
    return candidate.is_reachable and not candidate.is_empty


def _has_only_backups(volume: Volume, found: Sequence[VolumeContents]) -> bool:
    return bool(found) and not volume.home.node_id and all(each.node is None for each in found)


def _data_loss_warning(snapshot: Snapshot, volume: Volume, found: Sequence[VolumeContents], others: str) -> str:
    """The warning that says which writes the recovery commands lose.

    Empty if the volume is only in conflict, and no other service's data seems to be at risk. `others` is the warning about
    services that depend on this data, if there is one."""
    risks = (MAY_REPLICATE if may_belong_to_cluster_member(snapshot, volume) else "") + others
    if not risks and not _has_lost_primary_node(snapshot, volume):
        return ""
    loss = "lose the writes that are missing from the copy or backup that you use"
    if any(each.node is None for each in filter(_is_reachable_and_has_files, found)) and _stack_to_restore_as_a_whole(
        snapshot, volume
    ):
        loss += ", and a restore of the stack loses the later writes of all its volumes"
    subject = f"{risks}You" if risks else "you"
    return f"{subject} {loss}. To accept that: "


def _recovery_for_quorum_member(snapshot: Snapshot, volume: Volume, found: Sequence[VolumeContents]) -> str:
    """The command that recovers the volume of a member of a self-replicating cluster, such as etcd.

    The member continues with the newest files that it wrote itself, or else starts empty."""
    if (
        found
        and (best := found[0]).is_own
        and best.is_reachable
        and not best.is_empty
        and not _has_lost_primary_node(snapshot, volume)
    ):
        return f"{_command_to_continue_from(snapshot, volume, best, found)} ({_describe_recovery(volume, best)})"
    unpin = commands_to_unpin(
        snapshot, services_using_volume(snapshot, volume), volume.home.node_id, volume.home.removed.hostname
    )
    return (
        describe_dependents_at_risk(snapshot, services_using_volume(snapshot, volume))
        + STARTS_EMPTY
        + unpin
        + _start_empty_command(volume)
    )


def commands_to_unpin(snapshot: Snapshot, services: Iterable[Service], node_id: str, hostname: str) -> str:
    """The commands that remove the constraints that pin services to a lost node, each followed by `&&`.

    `hostname` identifies the node if it has been removed from the swarm."""
    node = snapshot.nodes.get(node_id) or Node(id=node_id, description=NodeDescription(hostname=hostname))
    commands = ""
    for service in services if node_id and node.status.state != NODE_STATE_READY else ():
        named = (
            text
            for text in service.spec.task.placement.constraints
            if text.replace(" ", "").startswith(_SINGLE_NODE_CONSTRAINTS)
        )
        if pins := [text for text in named if parse_constraint(text).allows(node)]:
            commands += swarmctl("service update --detach --constraint-rm {} {}", pins, service.spec.name) + " && "
    return commands


def _has_lost_primary_node(snapshot: Snapshot, volume: Volume) -> bool:
    return bool(volume.home.node_id) and is_primary_lost(snapshot, volume)


def _describe_recovery(volume: Volume, chosen: VolumeContents) -> str:
    differing = 0 if chosen.is_own else volume_report_of(chosen.node, volume).comparison.differing
    if differing:
        return f"continues from {chosen}, which is known to differ in {file_count(differing)}"
    return f"continues from {chosen}"


def runs_despite_newer_backup(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether tasks still use the volume although its latest backup has writes that it lacks.

    False if it is lost, or has a conflict that stops its tasks."""
    if is_primary_lost(snapshot, volume):
        return False
    conflict = contents_conflict_on_node(snapshot, volume.spec.name, snapshot.nodes[volume.home.node_id])
    if conflict is None or conflict.stops_tasks or conflict.may_be_late_report:
        return False
    users = {service.id for service in services_using_volume(snapshot, volume)}
    return any(task.service_id in users and is_serving(task) for task in snapshot.tasks.on_node(volume.home.node_id))


def _command_to_continue_from(
    snapshot: Snapshot, volume: Volume, chosen: VolumeContents, found: Sequence[VolumeContents]
) -> str:
    name, node = volume.spec.name, chosen.node
    if node is None and (stack := _stack_to_restore_as_a_whole(snapshot, volume)):
        return swarmctl("stack restore {}", stack)
    if node is None:
        return swarmctl("volume restore --at latest --restart --node NODE {}", name)
    default = default_copy_to_promote(snapshot, volume)
    is_default = not chosen.is_own and default is not None and default.node.id == node.id
    has_both = chosen.is_own and contents_on_node(found, node.id, own=False) is not None
    promote = swarmctl(
        "volume promote --node {} --own? {}", None if is_default else node_reference(snapshot, node), has_both, name
    )
    commands = " && ".join(filter(None, (commands_to_allow_node_for_volume(snapshot, volume, node), promote)))
    return origin_of_unmet_constraints(snapshot, volume, node).lasting(commands)


def _stack_to_restore_as_a_whole(snapshot: Snapshot, volume: Volume) -> str:
    """The name of a lost volume's stack, if that stack's volumes are backed up together at one instant. Otherwise empty."""
    stack = volume.spec.labels.get(STACK_LABEL, "")
    in_sets = [
        each for each in snapshot.table(kinds.VOLUME) if each.backup.sets and each.spec.name.startswith(f"{stack}_")
    ]
    return stack if volume in in_sets and len(in_sets) > 1 and is_primary_lost(snapshot, volume) else ""
