"""`swarmctl volume backup | backups | restore`."""

import itertools
import queue
import re
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import IO, Annotated, Any

import typer
from swarm.basics.errors import FailedPrecondition, InternalError, InUse, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import STACK_LABEL, is_volume_name, some_of
from swarm.basics.packing import unpacked
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.backups import left_behind
from swarm.specs.storage.volumes import binds, has_lost
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import completion
from orchestrator.cli.commands.volume.copies import confirm_off, wait_for_promotion, warn_of_quorum
from orchestrator.cli.commands.volume.stopping import VolumeUsers, to_restart
from orchestrator.cli.commands.volume.volumes import Name, Node
from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.cli.objects.volumes import OF_TASKS, all_volumes, summary_of
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import get_node, get_service
from orchestrator.client.stacks.current import of_stack, read_current
from orchestrator.wording import words

TRANSFER_TIMEOUT = 7 * 86400.0  # seconds
LIST_TIMEOUT = 150.0
POLL_INTERVAL = 0.5  # seconds
CHUNK_BYTES = 256 << 10
_VOLUMES = ObjectCommands("volume")


def backup(
    context: typer.Context,
    volume: Name,
    node: Node = "",
    at: Annotated[
        str, typer.Option("--at", metavar="TIME", help="Write the newest copy up to this time or age, not the volume")
    ] = "",
) -> None:
    """Write a volume to stdout as a tar archive. Tasks may use it.

    The archive shows one moment. Containers are frozen only while the last differences are copied.
    """
    if sys.stdout.isatty():
        raise InvalidArgument("the archive cannot be written to a terminal; write `swarmctl volume backup NAME > FILE`")
    start = control.VolumeTransfer(start=control.VolumeTransfer.Start(name=volume, node=node))
    if at:
        copy = _copy_at(summary_of(session(context).control(), volume), at, node, volume)
        start.start.node = copy.node_id
        start.start.copy_at.CopyFrom(copy.contents_at)
        output.note(f"Reading the copy of {_exact(copy)} on {copy.node_name}")
    size = 0
    try:
        for response in _transfer(context, iter([start])):
            if response.WhichOneof("part") == "end":
                sys.stdout.buffer.flush()
                if response.end == size:
                    return
                break
            size += len(response.data)
            sys.stdout.buffer.write(response.data)
    except SwarmError:
        if size:
            output.note("The archive is incomplete; delete it and repeat the backup.")
        raise
    raise InternalError(f"the archive was truncated after {size} bytes; repeat the backup")


def _copy_at(summary: control.VolumeSummary, at: str, node: str, volume: str) -> control.VolumeCopyOnNode:
    """The newest copy up to this time, also among the earlier ones. Raises InvalidArgument, NotFound."""
    if not summary.spec.name:
        raise NotFound(f'volume "{volume}" was not found; `swarmctl volume ls` lists what is there')
    until = None if at == "latest" else moment(at, "--at", time.time())
    copies = [each for each in (*summary.copies, *summary.earlier_copies) if node in ("", each.node_id, each.node_name)]
    copies.sort(key=lambda each: each.contents_at.ToNanoseconds(), reverse=True)
    for copy in copies:
        if until is None or copy.contents_at.seconds <= until.seconds:
            return copy
    known = f"; there are copies of {some_of(list(map(_exact, copies)))}" if copies else ""
    if summary.spec.backups.target:
        known += f"; to read a scheduled backup: swarmctl volume restore --from {volume} --at {at} NEW-VOLUME"
    raise NotFound(f'volume "{volume}" has no copy for --at {at}{known}')


def _exact(copy: control.VolumeCopyOnNode) -> str:
    return f"{copy.contents_at.ToDatetime():%Y-%m-%dT%H:%M:%SZ}"


@dataclass
class BackupListOptions(ListOptions):
    now: Annotated[bool, typer.Option("--now", help="First make a backup, and wait for it")] = False
    node: Annotated[str, typer.Option("--node", metavar="NODE", help="Access the backup target from this node")] = ""


@takes(BackupListOptions)
def backups(context: typer.Context, volume: Name, *, options: BackupListOptions) -> None:
    """List the scheduled backups of a volume. `volume update --backup-to` schedules them."""
    managers = session(context).control()
    if options.now:
        back_up_now(managers, volume)
    output.print_list(
        options,
        ("ID", "TIME", "AGE"),
        list_backups(managers, volume, options.node),
        row=lambda each: [each.id, each.contents_at.ToJsonString(), words.about(output.since(each.contents_at))],
        identity=lambda each: each.id,
        document=as_json,
    )


def back_up_now(managers: Managers, name: str) -> None:
    request = control.RequestBackupRequest(volume=name)
    volume: Any = unpacked(managers.call(lambda stub: stub.RequestBackup, request).object)
    number = volume.backup.requested
    output.waiting(f"Backing up {name}; this continues if you interrupt the command")
    while volume.backup.served < number:
        if not volume.spec.backups.target or _is_lost(managers, volume):
            raise FailedPrecondition(
                f'volume "{name}" lost its node or its target, or has newer contents elsewhere; `swarmctl status` says more'
            )
        time.sleep(POLL_INTERVAL)
        volume = _VOLUMES.get(managers, volume.id)
    if volume.backup.problem:
        raise _with_place(f'the backup of volume "{name}" failed: {volume.backup.problem}', managers, volume)


def list_backups(managers: Managers, volume: str, node: str) -> Sequence[control.Backup]:
    request = control.ListBackupsRequest(volume=volume, node=node)
    try:
        return managers.call(lambda stub: stub.ListBackups, request, timeout=LIST_TIMEOUT).backups
    except FailedPrecondition as error:
        if not (declared := summary_of(managers, volume).id):
            raise
        raise _with_place(str(error), managers, _VOLUMES.get(managers, declared), node) from error


def _with_place(problem: str, managers: Managers, volume: types.Volume, node: str = "") -> FailedPrecondition:
    """Names the node that has the backups, if the command asked another one. A manager answers for a lost node."""
    left = left_behind(volume, node or ("" if _is_lost(managers, volume) else volume.home.node_id))
    return FailedPrecondition(
        f'{problem}\nVolume "{volume.spec.name}": {left.problem}; {left.advice}' if left else problem
    )


def _chosen(found: Sequence[control.Backup], at: str, volume: str) -> control.Backup:
    """The backup with this id, or the newest one up to this time. Raises InvalidArgument, NotFound."""
    matching = [each for each in found if at in (each.id, "latest")]
    is_id = re.fullmatch("[0-9a-f]{8}|latest", at)  # some ids look like numbers of seconds
    if not is_id and (until := moment(at, "--at", time.time())) is not None:
        matching = [each for each in found if each.contents_at.seconds <= until.seconds]
    if not matching:
        raise NotFound(f'volume "{volume}" has no backup for --at {at}; `swarmctl volume backups {volume}` lists them')
    return matching[-1]


def restore(  # noqa: C901
    context: typer.Context,
    volume: Name,
    node: Annotated[
        str,
        typer.Option("--node", metavar="NODE", help="Restore on this node", autocompletion=completion.names_of("node")),
    ] = "",
    *,
    at: Annotated[
        str,
        typer.Option("--at", metavar="TIME|ID|latest", help="Use the newest scheduled backup up to this time or age"),
    ] = "",
    source: Annotated[
        str,
        typer.Option(
            "--from", metavar="VOLUME", help="Use a scheduled backup of this other volume; default --at latest"
        ),
    ] = "",
    restart: Annotated[
        bool,
        typer.Option("--restart", help="Stop the volume's services while the data is replaced, and start them again"),
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", "-f", help="Do not ask about a lost node, or about other volumes")
    ] = False,
) -> None:
    """Replace a volume's content with a scheduled backup, or with a tar archive from stdin.

    If services use the volume, add --restart. The volume stays as it is, and its services run, until all files
    have arrived. If their tasks wait for the volume's node, they continue on --node.
    """
    if not is_volume_name(volume):
        raise InvalidArgument(
            f"{volume[:80]!r} is not the name of a volume: two or more letters, digits, '_', '.', '-'"
        )
    at = at or ("latest" if source else "")
    if not at and sys.stdin.isatty():
        raise InvalidArgument("the archive cannot be read from a terminal; write `swarmctl volume restore NAME < FILE`")
    managers = session(context).control()
    summary = summary_of(managers, volume)
    start = control.VolumeTransfer.Start(name=volume, node=node, restore=True, backup_of=source)
    start.staged = bool(at or restart or summary.home.node_id)
    node_id = get_node(managers, node).id if node else summary.home.node_id
    is_used_here = any(each.tasks for each in summary.nodes if each.node_id == node_id)
    takes_over = summary.stranded and restart and bool(node) and not is_used_here
    counts = (
        takes_over or summary.home.node_id in ("", node_id) or _is_lost(managers, _VOLUMES.get(managers, summary.id))
    )
    elsewhere = [] if takes_over or is_used_here else _used_elsewhere(summary, node_id)
    running = to_restart(managers, summary.services, volume) if start.staged and counts and not elsewhere else []
    if running and not restart:
        raise InUse(f'volume "{volume}" is used by {", ".join(running)}; add --restart to stop that for a moment')
    if summary.home.node_id not in ("", node_id) and not force:
        confirm_off(managers, summary.id)
    if counts and not elsewhere:
        warn_of_quorum(managers, summary)
        _warn_of_others(managers, summary, asks=sys.stdin.isatty() and not force)
    if at:
        chosen = _chosen(list_backups(managers, source or volume, node), at, source or volume)
        start.backup_id = chosen.id
        start.backup_at.CopyFrom(chosen.contents_at)
        output.note(f"Fetching the backup of {chosen.contents_at.ToJsonString()}")
    later: queue.SimpleQueue[control.VolumeTransfer | None] = queue.SimpleQueue()
    requests = itertools.chain(
        [control.VolumeTransfer(start=start)],
        () if at else _chunks(sys.stdin.buffer),
        iter(later.get, None) if start.staged else (),
    )
    with ExitStack() as cleanup:
        cleanup.callback(later.put, None)
        for response in _transfer(context, requests):
            if response.ready:
                users = VolumeUsers(managers, volume, running)
                primary = (
                    cleanup.enter_context(_taken_over(managers, summary, node_id, users, promotes=takes_over))
                    if counts
                    else None
                )
                later.put(control.VolumeTransfer(proceed=primary or types.Volume()))
                later.put(None)
            elif response.aside:
                output.note(f"The old contents are now the volume {response.aside}")
    if not counts:
        output.note(f"Tasks do not use these contents: {volume} is in use on another node")
    elif elsewhere:
        output.note(f"Tasks that used {volume} on {' or '.join(elsewhere)} stay there, without these contents")
        service = get_service(managers, summary.services[0]).spec
        if most_replicas(service) == 1:  # the command would take other slots from their data
            stop = "" if summary.stranded else f"stop {some_of(summary.services)}, and then: "
            output.note(f"To use them: {stop}{swarmctl('volume promote --node {} {}', node, volume)}")
    output.line(volume)


def _warn_of_others(managers: Managers, restored: control.VolumeSummary, *, asks: bool) -> None:
    """Warns if a restore leaves related volumes ahead of this one.

    Rows in one volume may name files in another. So the other volumes of its stack, or of its services, matter."""
    stacks = {get_service(managers, name).spec.labels.get(STACK_LABEL, "") for name in restored.services} - {""}
    services = {
        *restored.services,
        *(each.spec.name for name in stacks for each in read_current(managers, of_stack(name)).services),
    }
    volumes = all_volumes(managers, [], sizes=False) if services else ()
    others = [each for each in volumes if services & {*each.services} and each.spec.name != restored.spec.name]
    if names := sorted(
        each.spec.name for each in others if binds(each.spec) and not each.spec.name.startswith(OF_TASKS)
    ):
        warning = f"{restored.spec.name} goes back alone, so these volumes will be ahead of it: {some_of(names)}"
        if stacks and restored.spec.backups.target and any(each.spec.backups.target for each in others):
            warning += f";\n  to restore all at one moment: {swarmctl('stack restore {}', min(stacks))}"
        output.alert("Warning", warning)
        if asks:
            typer.confirm(f"Restore only {restored.spec.name}?", abort=True, err=True)


def _used_elsewhere(summary: control.VolumeSummary, node_id: str) -> list[str]:
    """The other nodes that may bind the services of a volume without a primary node."""
    if summary.home.node_id or not node_id or not summary.services or not binds(summary.spec):
        return []
    return [*(each.node_name for each in summary.nodes if each.node_id != node_id), *summary.down_nodes]


@contextmanager
def _taken_over(
    managers: Managers, summary: control.VolumeSummary, node_id: str, users: VolumeUsers, *, promotes: bool
) -> Iterator[types.Volume | None]:
    """Stops the services for the context. Yields the volume, with the node as its primary, or None if it has none."""
    if summary.home.node_id:
        _resting(managers, summary)  # this refusal must not cost an outage
    with users.stopped():
        primary = _make_primary(managers, summary, node_id, users) if promotes or summary.home.node_id else None
        yield primary if primary and primary.home.node_id else None


def _make_primary(managers: Managers, summary: control.VolumeSummary, node_id: str, users: VolumeUsers) -> types.Volume:
    """Promotes the node, unless the volume's tasks can use it there already."""
    if summary.home.node_id:
        volume = _resting(managers, summary)
        if volume.home.node_id == node_id and not _is_lost(managers, volume):
            return volume
    empty = all(copy.node_id != node_id for copy in summary.copies)
    request = control.PromoteVolumeRequest(reference=summary.spec.name, node=node_id, empty=empty)
    with users.during_promotion():
        return wait_for_promotion(managers, managers.call(lambda stub: stub.PromoteVolume, request))


def _resting(managers: Managers, summary: control.VolumeSummary) -> types.Volume:
    """The volume as it is now. Raises FailedPrecondition if it moves."""
    volume: types.Volume = _VOLUMES.get(managers, summary.id)
    if volume.home.next_node_id:
        raise FailedPrecondition(f'volume "{volume.spec.name}" moves to another node; restore it when it has arrived')
    return volume


def _is_lost(managers: Managers, volume: types.Volume) -> bool:
    """Whether the volume's primary node has lost it, or has contents that conflict with others."""
    try:
        return volume.home.conflict or has_lost(get_node(managers, volume.home.node_id), volume)
    except NotFound:
        return True


def _chunks(archive: IO[bytes]) -> Iterator[control.VolumeTransfer]:
    size = 0
    while chunk := archive.read(CHUNK_BYTES):
        size += len(chunk)
        yield control.VolumeTransfer(data=chunk)
    yield control.VolumeTransfer(end=size)


def _transfer(context: typer.Context, requests: Iterator[control.VolumeTransfer]) -> Iterator[control.VolumeTransfer]:
    managers = session(context).control()
    return managers.send_stream(lambda stub: stub.TransferVolume, requests, timeout=TRANSFER_TIMEOUT)
