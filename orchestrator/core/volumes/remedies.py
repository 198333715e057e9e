"""Explains why a task waits for a volume, and gives a command for each remedy, with the contents that it continues from."""

from collections.abc import Iterable, Iterator, Sequence

from swarm.basics.names import STACK_LABEL
from swarm.rules.copy_comparisons import file_count
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.specs.storage.volumes import has_primary
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    TASK_CAUSE_NO_SUITABLE_NODE,
    Node,
    NodeDescription,
    Remedy,
    Service,
    Task,
    Volume,
    VolumeSpec,
)

from orchestrator.core.queries.advice import origin_of, reference
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import is_serving
from orchestrator.core.volumes.contents import (
    Candidate,
    ContentsConflict,
    best_first,
    candidates,
    conflict_on,
    has_unknown_backups,
    on_node,
)
from orchestrator.core.volumes.homes import (
    avoided_for,
    copies_of,
    default_copy,
    has_slot_volumes,
    is_gone,
    is_lost,
    origin_of_constraints,
    report_of,
    stops_service,
    to_allow_users,
    users_of,
    where_lost,
)
from orchestrator.core.volumes.members import MAY_REPLICATE, STARTS_EMPTY, member_using, quorum_using
from orchestrator.core.volumes.waits import Way, awaits_data

MAX_REMEDIES = 6
_NAMES_ONE = ("node.hostname==", "node.id==")


def remedy_commands(snapshot: Snapshot, volume: Volume) -> str:
    """The commands that let the services of a lost or conflicting volume run again, the best first.

    The text before them says what they lose."""
    found = best_first(candidates(snapshot, volume.spec.name))
    if quorum_using(snapshot, volume):
        return _for_member(snapshot, volume, found)
    found = _in_advised_order(snapshot, volume, found)
    unpin = to_unpin(snapshot, users_of(snapshot, volume), volume.home.node_id, volume.home.removed.hostname)
    remedies = _remedies(snapshot, volume, found, unpin)
    commands = ", or: ".join(f"{command} ({effect})" for command, effect in remedies[:MAX_REMEDIES])
    if unpin and unpin in commands:
        commands = max(origin_of(snapshot, each.spec.labels) for each in users_of(snapshot, volume)).lasting(commands)
    return _warning_of_loss(snapshot, volume, found) + commands


def _in_advised_order(snapshot: Snapshot, volume: Volume, found: Sequence[Candidate]) -> list[Candidate]:
    """Moves contents that are in use to the front, and copies on avoided nodes to the back."""
    ordered = list(found)
    if runs_despite_backup(snapshot, volume):
        ordered.sort(key=lambda each: not (each.is_own and each.node_id == volume.home.node_id))
    if default := default_copy(snapshot, volume):
        avoided = {each.node.id for each in avoided_for(snapshot, volume, default, copies_of(snapshot, volume))}
        ordered.sort(key=lambda each: not each.is_own and each.node_id in avoided)
    return ordered


def _remedies(snapshot: Snapshot, volume: Volume, found: Sequence[Candidate], unpin: str) -> list[tuple[str, str]]:
    """Each command with its effect. `unpin` goes before the commands that start the volume on a new node."""
    remedies = [(_command(snapshot, volume, each, found), _effect(volume, each)) for each in filter(_is_usable, found)]
    absent = [each for each in found if not each.is_reachable and each.node_id != volume.home.node_id]
    better = f"a node that is down has {absent[0]}" if absent else ""
    empty = unpin + swarmctl("volume promote --empty {}", volume.spec.name)
    has_copy = any(each.is_reachable and not each.is_own for each in found)
    if not has_copy and (not remedies or _is_lost(snapshot, volume)):
        restore = unpin + swarmctl("volume restore --restart --node NODE {} < ARCHIVE", volume.spec.name)
        remedies.append((f"{restore}, or without a backup: {empty}", better or "no node has a copy"))
    elif better:
        command, effect = remedies[0]
        remedies[0] = command, f"{effect}; {better}"
    if _has_only_backups(volume, found):
        remedies.append((empty, "starts empty; the backups stay"))
    return remedies


def _is_usable(candidate: Candidate) -> bool:
    return candidate.is_reachable and not candidate.is_empty


def _has_only_backups(volume: Volume, found: Sequence[Candidate]) -> bool:
    return bool(found) and not volume.home.node_id and all(each.node is None for each in found)


def _warning_of_loss(snapshot: Snapshot, volume: Volume, found: Sequence[Candidate]) -> str:
    """What any of the remedies loses. Empty if the volume is not lost, and its service does not seem to replicate."""
    may_replicate = member_using(snapshot, volume)
    if not may_replicate and not _is_lost(snapshot, volume):
        return ""
    loss = "tasks lose the writes that the chosen contents lack"
    if any(each.node is None for each in filter(_is_usable, found)) and _stack_with_sets(snapshot, volume):
        loss += ", and a restore of the stack loses the later writes of all its volumes"
    subject = f"{MAY_REPLICATE}Its" if may_replicate else "its"
    return f"{subject} {loss}. To accept that: "


def _for_member(snapshot: Snapshot, volume: Volume, found: Sequence[Candidate]) -> str:
    """The member of a quorum continues with the newest contents that it has written itself, or else with none."""
    if (
        found
        and (best := found[0]).is_own
        and best.is_reachable
        and not best.is_empty
        and not _is_lost(snapshot, volume)
    ):
        return f"{_command(snapshot, volume, best, found)} ({_effect(volume, best)})"
    unpin = to_unpin(snapshot, users_of(snapshot, volume), volume.home.node_id, volume.home.removed.hostname)
    return STARTS_EMPTY + unpin + swarmctl("volume promote --empty {}", volume.spec.name)


def to_unpin(snapshot: Snapshot, services: Iterable[Service], node_id: str, hostname: str) -> str:
    """The commands that remove the constraints which name a lost node, each followed by `&&`. `hostname` is that of a removed
    node."""
    node = snapshot.nodes.get(node_id) or Node(id=node_id, description=NodeDescription(hostname=hostname))
    commands = ""
    for service in services if node_id and node.status.state != NODE_STATE_READY else ():
        named = (
            text for text in service.spec.task.placement.constraints if text.replace(" ", "").startswith(_NAMES_ONE)
        )
        if pins := [text for text in named if parse_constraint(text).allows(node)]:
            commands += swarmctl("service update --detach --constraint-rm {} {}", pins, service.spec.name) + " && "
    return commands


def _is_lost(snapshot: Snapshot, volume: Volume) -> bool:
    return bool(volume.home.node_id) and is_lost(snapshot, volume)


def _effect(volume: Volume, chosen: Candidate) -> str:
    differing = 0 if chosen.is_own else report_of(chosen.node, volume).comparison.differing
    if differing:
        return f"continues from {chosen}, which is known to differ in {file_count(differing)}"
    return f"continues from {chosen}"


def runs_despite_backup(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether tasks still use a volume that conflicts with its latest backup, and with nothing else."""
    if is_lost(snapshot, volume):
        return False
    conflict = conflict_on(snapshot, volume.spec.name, snapshot.nodes[volume.home.node_id])
    if conflict is None or conflict.stops_tasks or conflict.may_be_late_report:
        return False
    users = {service.id for service in users_of(snapshot, volume)}
    return any(task.service_id in users and is_serving(task) for task in snapshot.tasks.on_node(volume.home.node_id))


def _command(snapshot: Snapshot, volume: Volume, chosen: Candidate, found: Sequence[Candidate]) -> str:
    name, node = volume.spec.name, chosen.node
    if node is None and (stack := _stack_with_sets(snapshot, volume)):
        return swarmctl("stack restore {}", stack)
    if node is None:
        return swarmctl("volume restore --at latest --restart --node NODE {}", name)
    default = default_copy(snapshot, volume)
    is_default = not chosen.is_own and default is not None and default.node.id == node.id
    has_both = chosen.is_own and on_node(found, node.id, own=False) is not None
    promote = swarmctl(
        "volume promote --node {} --own? {}", None if is_default else reference(snapshot, node), has_both, name
    )
    commands = " && ".join(filter(None, (to_allow_users(snapshot, volume, node), promote)))
    return origin_of_constraints(snapshot, volume, node).lasting(commands)


def _stack_with_sets(snapshot: Snapshot, volume: Volume) -> str:
    """The stack of a lost volume whose backups match those of its other volumes. Empty if there is none."""
    stack = volume.spec.labels.get(STACK_LABEL, "")
    in_sets = [
        each for each in snapshot.table(kinds.VOLUME) if each.backup.sets and each.spec.name.startswith(f"{stack}_")
    ]
    return stack if volume in in_sets and len(in_sets) > 1 and is_lost(snapshot, volume) else ""


def volume_named(snapshot: Snapshot, name: str) -> Volume:
    """The volume's declaration, or a blank one."""
    return snapshot.table(kinds.VOLUME).by_name(name) or Volume(spec=VolumeSpec(name=name))


def to_set_copies(snapshot: Snapshot, volume: Volume, count: int, *, failover: str | None = None) -> str:
    """The advice that gives a volume copies. It declares a blank one."""
    if not volume.id:
        return swarmctl("volume create --copies {} --failover {} {}", count, failover, volume.spec.name)
    command = swarmctl("volume update --copies {} --failover {} {}", count, failover, volume.spec.name)
    return origin_of(snapshot, volume.spec.labels).lasting(command)


def waits_for_choice(snapshot: Snapshot, name: str, conflict: ContentsConflict) -> Waiting:
    """The status of a task whose volume has newer or diverged contents."""
    volume = volume_named(snapshot, name)
    may_end = conflict.may_be_late_report or volume.home.promoted_node_id
    cause = Remedy.CAUSE_UNSPECIFIED if may_end else Remedy.CAUSE_CHOICE
    return awaits_data(f"its volume {name} {conflict}", Way.CHOOSE, remedy_commands(snapshot, volume), cause=cause)


def why_undecided(snapshot: Snapshot, volumes: Sequence[Volume]) -> Waiting | None:
    """Why a task waits although no node refuses it: backups are unknown, or a volume has contents but no primary."""
    for volume in volumes:
        if has_unknown_backups(snapshot, volume):
            return Waiting(f"waits until the managers have looked at the backups of its volume {volume.spec.name}")
        if has_primary(volume) and not volume.home.node_id and (problem := undecided(snapshot, volume)):
            return awaits_data(
                f"its volume {volume.spec.name} {problem}",
                Way.CHOOSE,
                remedy_commands(snapshot, volume),
                cause=Remedy.CAUSE_CHOICE,
            )
    return None


def undecided(snapshot: Snapshot, volume: Volume) -> str:
    """Completes a sentence that begins with a volume that has contents but no primary node. Empty if it has no contents."""
    found = [str(each) for each in candidates(snapshot, volume.spec.name) if not each.is_empty]
    return (
        f"has no contents that are certainly the newest; there is {' and '.join(found[:MAX_REMEDIES])}" if found else ""
    )


def why_not_on_primary(snapshot: Snapshot, task: Task, volumes: Sequence[Volume]) -> Waiting | None:
    """Why the task cannot start on the primary node of its volumes, whatever the state of that node. None if it can."""
    if gone := next((volume for volume in volumes if is_gone(snapshot, volume)), None):
        reason = f"its volume {gone.spec.name} {where_lost(snapshot, gone)}"
        return awaits_data(reason, Way.CONTINUE_ELSEWHERE, remedy_commands(snapshot, gone), lacks_files=True)
    primaries = {volume.home.node_id: volume.spec.name for volume in volumes}
    where = [f"{name} on {snapshot.nodes.name_of(node_id)}" for node_id, name in primaries.items()]
    if len(primaries) > 1:
        return _why_apart(snapshot, task, volumes, where)
    if primaries and task.node_id and task.node_id not in primaries:
        message = f"no suitable node: it belongs to another node than its volume ({where[0]})"
        return Waiting(message, TASK_CAUSE_NO_SUITABLE_NODE)
    moving = next((volume for volume in volumes if volume.home.next_node_id), None)
    if moving is not None and stops_service(moving.home, task.service_id):
        return waits_for_move(snapshot, moving)
    return None


def waits_for_move(snapshot: Snapshot, volume: Volume) -> Waiting:
    target = snapshot.nodes.name_of(volume.home.next_node_id)
    return Waiting(f"waits for its volume {volume.spec.name}, which moves to {target}")


def _why_apart(snapshot: Snapshot, task: Task, volumes: Sequence[Volume], where: Sequence[str]) -> Waiting:
    """The status of a task whose volumes have different primaries. Lost and conflicting ones cannot move, so they come
    first."""
    if lost := next((volume for volume in volumes if is_lost(snapshot, volume)), None):
        reason = f"its volume {lost.spec.name} {where_lost(snapshot, lost)}"
        return awaits_data(reason, Way.CONTINUE_ELSEWHERE, remedy_commands(snapshot, lost))
    for volume in volumes:
        if conflict := conflict_on(snapshot, volume.spec.name, snapshot.nodes[volume.home.node_id]):
            return waits_for_choice(snapshot, volume.spec.name, conflict)
    if moving := next((volume for volume in volumes if volume.home.next_node_id), None):
        return waits_for_move(snapshot, moving)
    reason = f"its volumes are on different nodes ({', '.join(where)})"
    return awaits_data(reason, Way.TOGETHER, swarmctl("service move {} NODE", to_move(snapshot, task)))


def stayed_behind(snapshot: Snapshot, task: Task, name: str, holder: Node, here: Node) -> Waiting:
    """The status of a task that would start on `here` with an empty volume, although `holder` has its contents."""
    there, node = reference(snapshot, holder), reference(snapshot, here)
    commands = ", or: ".join(_reuniting_commands(snapshot, task, name, holder, node))
    return awaits_data(
        f"its volume {name} is on {there}, but its other data is on {node}", Way.CONTINUE_ELSEWHERE, commands
    )


def _reuniting_commands(snapshot: Snapshot, task: Task, name: str, holder: Node, node: str) -> Iterator[str]:
    if holder.status.state == NODE_STATE_READY:
        yield swarmctl("service move {} {}", to_move(snapshot, task), node) + " (takes the volume along)"
    volume, empty = volume_named(snapshot, name), swarmctl("volume promote --empty --node {} {}", node, name)
    if quorum_using(snapshot, volume):
        yield STARTS_EMPTY + empty
        return
    restore = swarmctl("volume restore --restart --node {} {} < ARCHIVE", node, name)
    lead = f"{MAY_REPLICATE}Then, without" if member_using(snapshot, volume) else "without"
    yield f"{lead} the writes since your archive: {restore}"
    yield f"without its contents: {empty}"


def to_move(snapshot: Snapshot, task: Task) -> str:
    """How `service move` names the task with its volumes."""
    revision = snapshot.revisions.get(task.revision_id)
    alone = task.slot and revision is not None and has_slot_volumes(revision.spec.task)
    return f"{task.service_name}.{task.slot}" if alone else task.service_name
