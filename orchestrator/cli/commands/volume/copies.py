"""`swarmctl volume update | promote`, and the flags for copies of volumes."""

import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from shlex import quote
from typing import Annotated, Any

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, NotFound
from swarm.basics.names import SINGLE_WRITER_LABEL
from swarm.basics.packing import unpacked
from swarm.rules.copy_comparisons import last_compared
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.volumes import MAX_COPIES, failover_warning, is_directory
from swarm.specs.syntax.quantities import duration
from swarm.text.escaping import visible
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli import completion
from orchestrator.cli.flags.backups import BackupFlags
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.objects.generic import ChangeFlags, NewFlags, ObjectCommands, change_labels
from orchestrator.cli.objects.volumes import declarations, summary_of
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import get_node, get_service

NONE = "none"  # as a value of --failover
POLL_INTERVAL = 0.5  # seconds
PROMOTION_TIMEOUT = TAKEOVER_DELAY + 30.0  # seconds

_names = completion.names_of("volume")
_VOLUMES = ObjectCommands("volume")


@dataclass
class CopyFlags:
    """The flags for copies of a volume on other nodes, and for its writers."""

    copies: Annotated[
        int | None, typer.Option("--copies", metavar="N", min=0, max=MAX_COPIES, help="Keep copies on N other nodes")
    ] = None
    every: Annotated[
        str | None, typer.Option("--every", metavar="DURATION", help="Time between two copies; default 1m")
    ] = None
    failover: Annotated[
        str | None,
        typer.Option(
            "--failover",
            metavar="DURATION|none",
            help="Promote the newest copy if the primary node is down for this long; default none: ask",
        ),
    ] = None
    before: Annotated[
        str | None,
        typer.Option(
            "--before", metavar="COMMAND", help="Run this in the containers before a copy, instead of freezing them"
        ),
    ] = None
    after: Annotated[
        str | None, typer.Option("--after", metavar="COMMAND", help="Run this in the containers after a copy")
    ] = None
    single_writer: Annotated[
        bool | None,
        typer.Option("--single-writer/--no-single-writer", help="Refuse a second container that may write to it"),
    ] = None

    def set_writers(self, spec: types.VolumeSpec) -> None:
        if self.single_writer:
            spec.labels[SINGLE_WRITER_LABEL] = "true"
        elif self.single_writer is not None:
            spec.labels.pop(SINGLE_WRITER_LABEL, None)


@dataclass
class VolumeChanges(ChangeFlags, BackupFlags, CopyFlags):
    """The flags of `volume update`."""


def set_copies(spec: types.VolumeSpec, flags: CopyFlags) -> None:
    """Applies the flags for copies to the spec. Raises InvalidArgument."""
    if all(value is None for value in (flags.copies, flags.every, flags.failover, flags.before, flags.after)):
        return
    copies = spec.copies
    if flags.copies is not None:
        copies.count = flags.copies
    if flags.every is not None:
        copies.every.CopyFrom(duration(flags.every, "--every"))
    if flags.failover == NONE:
        copies.ClearField("failover")
    elif flags.failover is not None:
        copies.failover.CopyFrom(duration(flags.failover, "--failover"))
        if warning := failover_warning(copies):
            output.note(f"Warning: {warning}")
    copies.before = copies.before if flags.before is None else flags.before
    copies.after = copies.after if flags.after is None else flags.after
    if not copies.count:
        if flags.copies is None:
            raise FailedPrecondition("the volume has no copies; say how many: --copies 1")
        spec.ClearField("copies")


@takes(VolumeChanges)
def update(
    context: typer.Context,
    volumes: Annotated[list[str], typer.Argument(metavar="VOLUME…", help="Names", autocompletion=_names)],
    *,
    options: VolumeChanges,
) -> None:
    """Change the labels, copies and backups of volumes, or of patterns and their volumes."""
    managers = session(context).control()

    def apply(spec: types.VolumeSpec) -> None:
        change_labels(spec, options)
        set_copies(spec, options)
        options.set_backups(spec)
        options.set_writers(spec)

    def update_one(name: str) -> None:
        try:
            declarations(name).get(managers, name)
        except NotFound:
            apply(spec := _undeclared(managers, name))
            with suppress(AlreadyExists):  # a move has just declared it
                _VOLUMES.new(context, name, NewFlags(), spec)
                output.line(name)
                return
        declarations(name).change(managers, name, apply)
        output.line(name)

    for_each(volumes, update_one)


def _undeclared(managers: Managers, name: str) -> types.VolumeSpec:
    """The spec of a volume that only nodes have. Raises NotFound, FailedPrecondition."""
    spec = summary_of(managers, name).spec
    if not spec.name:
        raise NotFound(
            f'volume "{name}" was not found; `swarmctl volume create --copies 1 {quote(name)}` (or --backup-to) creates it'
        )
    if not is_directory(spec):
        raise FailedPrecondition(
            f'volume "{name}" has options or a plugin, so its data is elsewhere; make copies and backups there, '
            "and set labels in its mount"
        )
    return spec


def promote(
    context: typer.Context,
    volume: Annotated[
        str,
        typer.Argument(
            metavar="VOLUME", help="Name, or SERVICE:PATH for a directory of the host", autocompletion=_names
        ),
    ],
    *,
    node: Annotated[
        str,
        typer.Option(
            "--node",
            metavar="NODE",
            help="Use the copy or else the volume of this node; default: the newest copy",
            autocompletion=completion.names_of("node"),
        ),
    ] = "",
    own: Annotated[bool, typer.Option("--own", help="Use the node's own volume, although it has a copy")] = False,
    empty: Annotated[
        bool, typer.Option("--empty", help="Start without the data, on --node or on any suitable node")
    ] = False,
    force: Annotated[bool, typer.Option("--force", "-f", help="Do not ask whether the lost node is off")] = False,
) -> None:
    """Choose the contents of a volume whose tasks wait for its node, or whose contents conflict.

    `swarmctl status` lists the candidates. Writes that only the others have are missing, but their nodes keep them.
    The other volumes of its services and its copy set continue with their copies on the same node.

    If several nodes have a volume of this name, --empty affects only the replicas that wait. For one of them,
    write SERVICE.SLOT:VOLUME or SERVICE.SLOT:PATH.

    Without --failover, a node that is only cut off keeps writing. So you must confirm that it is off.
    """
    managers = session(context).control()
    if not (empty or own or ":" in volume) and (summary := summary_of(managers, volume)).copies:
        warn_of_quorum(managers, summary)
    if not force:
        confirm_off(managers, volume, starts_empty=empty)
    request = control.PromoteVolumeRequest(reference=volume, node=node, empty=empty, own=own)
    response = managers.call(lambda stub: stub.PromoteVolume, request)
    primary = wait_for_promotion(managers, response).home
    if not primary.node_id:
        output.line(f"The tasks that waited for {volume} continue {f'on {node}' if node else 'elsewhere'}, without it")
        return
    name = get_node(managers, primary.node_id).description.hostname
    at = seconds_of(primary.contents_at)
    contents = f"with its contents of {show_time(at, '')}" if at else "empty"
    output.line(f"{volume} continues on {name}, {'with the contents of that node' if primary.keeps_own else contents}")
    if at and not primary.keeps_own and primary.HasField("comparison"):
        output.note(f"That copy {last_compared(primary.comparison)}")
    for other in response.taken_along:
        output.note(f"{other} also continues on {name}, with its copy")


def warn_of_quorum(managers: Managers, volume: control.VolumeSummary) -> None:
    """Warns before the member of a quorum gets older contents."""
    for quorum in {quorum_of(get_service(managers, name).spec) for name in volume.services}:
        if quorum is not None:
            danger = "a member that goes back alone can break the cluster, or make it lose confirmed writes"
            output.alert("Warning", f"{volume.spec.name} belongs to the quorum {quorum.name}: {danger}")


def confirm_off(managers: Managers, reference: str, *, starts_empty: bool = False) -> None:
    """Asks the user if the volume's primary node is down, and no lease stops its tasks. Raises FailedPrecondition,
    typer.Abort."""
    try:
        volume: types.Volume = _VOLUMES.get(managers, reference)
        if not volume.home.node_id:
            return
        node = get_node(managers, volume.home.node_id)
    except NotFound:
        return  # the managers explain an unknown volume, and the operator who removed the node has given it up
    is_leased = any(held.name == volume.spec.name and held.leased for held in node.description.volumes)
    if node.status.state != types.NODE_STATE_DOWN or is_leased:
        return
    if starts_empty and (warning := summary_of(managers, volume.spec.name).empty_warning):
        output.alert("Warning", warning)
    name = node.spec.name or node.description.hostname
    danger = f"{name} may only be cut off and still write to {volume.spec.name}"
    if not sys.stdin.isatty():
        raise FailedPrecondition(f"{danger}; make sure that it is off, and repeat with --force")
    typer.confirm(visible(f"{danger}.\nIs {name} off, or are its tasks stopped?"), abort=True, err=True)


def wait_for_promotion(managers: Managers, response: control.PromoteVolumeResponse) -> types.Volume:
    """Waits until a promoted volume has its new primary node, and returns the volume. Raises SwarmError.

    Returns a blank volume if the managers have only released slots."""
    before: Any = unpacked(response.object)
    if not isinstance(before, types.Volume):
        return types.Volume()
    if not before.home.promoted_node_id:  # no lost node had a lease, so there is nothing to wait for
        return before
    if before.home.HasField("leaving_since") or before.spec.copies.HasField("failover"):
        output.note(f"Waiting up to {TAKEOVER_DELAY:.0f}s, until the old node has certainly stopped its tasks")
    deadline = time.monotonic() + PROMOTION_TIMEOUT
    while True:
        volume: types.Volume = _VOLUMES.get(managers, before.id)
        if volume.home.generation > before.home.generation:
            return volume
        if not volume.home.promoted_node_id:
            raise FailedPrecondition(f"the node of volume {before.spec.name} is back, so the volume stays there")
        if time.monotonic() > deadline:
            raise DeadlineExceeded(f"volume {before.spec.name} still waits for its copy; `swarmctl status` says why")
        time.sleep(POLL_INTERVAL)
