"""`swarmctl service move`, and how all commands that move volumes wait for them."""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import Conflict, DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import task_name
from swarm.rules.copy_comparisons import differing_files, file_count, kept_volumes, where_kept
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import has_contents
from swarm.specs.syntax.quantities import byte_count
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import GetStatusRequest

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import finding_lines, text_width
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.cli.objects.volumes import summary_of
from orchestrator.cli.progress import wait
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.authors import last_author
from orchestrator.client.objects import get_node, get_service, list_objects
from orchestrator.wording import words

POLL_INTERVAL = 0.5  # seconds
MIN_RATE = 64 << 10  # bytes per second
_VOLUMES = ObjectCommands("volume")


@dataclass
class MoveFlags(WaitFlags):
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would move, and move nothing")] = False
    rate: Annotated[
        str,
        typer.Option("--rate", metavar="BYTES", help="Bytes per second for each volume while tasks run, such as 20m"),
    ] = "0"

    def bytes_per_second(self) -> int:
        """The value of --rate. Raises InvalidArgument."""
        if 0 < (rate := byte_count(self.rate, "--rate")) < MIN_RATE:
            raise InvalidArgument(f"--rate {self.rate} is too slow; write at least 64k, or 0 for no limit")
        return rate


@takes(MoveFlags)
def move(
    context: typer.Context,
    service: Annotated[
        str,
        typer.Argument(metavar="SERVICE[.SLOT]", help="Service or task", autocompletion=completion.names_of("service")),
    ],
    node: Annotated[
        str, typer.Argument(metavar="NODE", help="Target node", autocompletion=completion.names_of("node"))
    ],
    *,
    options: MoveFlags,
) -> None:
    """Move a service to another node, with its volumes.

    The volumes are copied and compared while the tasks run. Then the tasks stop, the last differences follow, and the tasks
    start on the other node. If anything fails before that, they keep running where they were.
    """
    seconds, rate = wait_seconds(options), options.bytes_per_second()
    managers = session(context).control()
    request = control.MoveServiceRequest(reference=service, node=node, dry_run=options.dry_run, rate=rate)
    response = managers.call(lambda stub: stub.MoveService, request)
    moving = [task_name(task.service_name, task.slot, task.node_id) for task in response.tasks]
    moving += [f"volume {volume.spec.name}" for volume in response.volumes]
    for name in moving:
        output.line(f"{name} → {node}")
    note_older_contents(managers, response.volumes, node)
    note_split_sets(managers, response.volumes, node)
    if not moving:
        output.note(f"{service} is on {node} already, and stays there")
    if not moving or options.dry_run:
        return
    note_holds(context, response.service.spec.name)
    if options.detach:
        return
    deadline = time.monotonic() + seconds if seconds is not None else float("inf")
    wait_for_volumes(context, response.volumes, deadline, quiet=options.quiet)
    wait.wait(managers, response.service, quiet=options.quiet, timeout=seconds)
    if response.volumes and (said := downtime(managers, response.service, "The service")):
        output.line(said)


def note_older_contents(managers: Managers, volumes: Sequence[types.Volume], node: str) -> None:
    for volume in volumes:
        if any(node in (each.node_id, each.node_name) for each in summary_of(managers, volume.spec.name).nodes):
            output.note(
                f"This replaces the older contents on {node}. They become the volume {volume.spec.name}.before-TIME, "
                "which is removed by itself only if nothing is lost with it"
            )


def note_split_sets(managers: Managers, volumes: Sequence[types.Volume], node: str) -> None:
    """Names the volumes that the move leaves behind, although they were copied together with those that move."""
    if not (targets := {each.copy_set: each.home.next_node_id for each in volumes if each.copy_set}):
        return
    moving = {each.id for each in volumes}
    others = (each for each in list_objects(managers, "volume") if each.copy_set in targets and each.id not in moving)
    for name in sorted(each.spec.name for each in others if each.home.next_node_id != targets[each.copy_set]):
        output.note(
            f"{name} stays behind, so a failover no longer takes these volumes back to the same moment. "
            f"To keep them together: {swarmctl('volume move {} {}', name, node)}"
        )


def wait_for_services(managers: Managers, names: Iterable[str], seconds: float | None, *, quiet: bool) -> None:
    """Waits for the services whose volumes have moved, and says how long each was down. A user may remove one meanwhile."""
    for name in sorted(names):
        with suppress(NotFound):
            service = get_service(managers, name)
            if mode_name(service.spec) == "replicated" and not service.stopped and not service.removing:
                wait.wait(managers, service, quiet=quiet, timeout=seconds)
                if said := downtime(managers, service, name):
                    output.line(said)


def note_holds(context: typer.Context, service: str = "", *, without: Collection[str] = ()) -> None:
    """Says which tasks stay for now. The change has begun, so this does not fail if the managers are busy.

    `without`: the services about which the caller speaks itself."""
    with suppress(SwarmError):
        for each in session(context).overview().call(lambda stub: stub.GetStatus, GetStatusRequest()).findings:
            if each.kind == "held" and service in ("", each.name) and each.name not in without:
                for line in finding_lines(each, text_width()):
                    output.note(line)


def progress(node_of: Callable[[str], types.Node], name: str, primary: types.VolumeHome) -> str:
    """How far a move is. `node_of` takes an id."""
    held = _report(node_of(primary.node_id), name)
    if held.problem:
        return f"{held.problem}; retrying"
    if primary.HasField("leaving_since"):
        return "the tasks stop, and the last differences follow"
    if primary.stopping_first:
        return "services with long grace periods stop, while the others still serve"
    if held.compared_with == primary.next_node_id:
        return "the copy is compared"
    if held.compared_bytes:
        total = f", of {words.size(max(held.compared_bytes, held.size_bytes))}" if held.size_bytes else ""
        state = f"{words.size(held.compared_bytes)} compared{total}"
        differing = _report(node_of(primary.next_node_id), name).comparison.differing
        return f"{state}; sending {file_count(differing)} again" if differing else state
    return f"{words.size(held.moved_bytes)} sent, of {words.size(held.size_bytes)}" if held.size_bytes else "copying"


def _report(node: types.Node, name: str) -> types.HeldVolume:
    return next((each for each in node.description.volumes if each.name == name), types.HeldVolume())


def home_of(managers: Managers, planned: types.Volume) -> types.VolumeHome:
    """The home of a volume that began to move. The object of a namesake goes with the end of its move."""
    with suppress(NotFound):
        volume: types.Volume = _VOLUMES.get(managers, planned.id)
        return volume.home
    has_arrived = has_contents(get_node(managers, planned.home.next_node_id), planned)
    return types.VolumeHome(node_id=planned.home.next_node_id if has_arrived else planned.home.node_id)


def note_differences(managers: Managers, name: str, primary: types.VolumeHome) -> None:
    """Says what the comparison of a finished move has found."""
    comparison = primary.comparison
    if comparison.found and seconds_of(comparison.found_at) >= seconds_of(comparison.began_at):
        node = get_node(managers, primary.node_id)
        output.note(
            f"Warning: volume {name} differed from its copy on {node.spec.name or node.description.hostname} in "
            f"{differing_files(comparison)}{where_kept(comparison, kept_volumes(name, node))}. "
            "The damage may be in the volume itself; see `swarmctl status`"
        )


def wait_for_volumes(
    context: typer.Context,
    volumes: Sequence[types.Volume],
    deadline: float,
    *,
    quiet: bool,
) -> None:
    """Waits until the volumes have their new primary nodes.

    Raises FailedPrecondition if a move was aborted, and Conflict if it got another target."""
    managers = session(context).control()
    shown: dict[str, str] = {}
    moving = list(volumes)
    try:
        while moving:
            time.sleep(POLL_INTERVAL)
            for volume in tuple(moving):
                name, primary = volume.spec.name, home_of(managers, volume)
                if primary.node_id == volume.home.next_node_id:
                    moving.remove(volume)
                    note_differences(managers, name, primary)
                elif (target := primary.next_node_id or primary.node_id) not in (
                    volume.home.node_id,
                    volume.home.next_node_id,
                ):
                    who, node = last_author(session(context), "volume update", name), get_node(managers, target)
                    raise Conflict(f"your move was overtaken: {who} sent volume {name} to {node.description.hostname}")
                elif primary.next_node_id != volume.home.next_node_id:
                    raise FailedPrecondition(_failure_message(managers, volume))
                elif time.monotonic() > deadline:
                    raise DeadlineExceeded(f"volume {name} is still being copied; the move continues")
                elif not quiet and (state := progress(partial(get_node, managers), name, primary)) != shown.get(name):
                    shown[name] = state
                    output.note(f"volume {name}: {state}")
    except KeyboardInterrupt:
        output.note(
            "Stopped waiting; the move continues. To abort it, move the service or the volume to the node where it is"
        )
        raise


def _failure_message(managers: Managers, volume: types.Volume) -> str:
    """Says why a move was aborted, and what the service does now."""
    name, planned = volume.spec.name, volume.home
    source, target = get_node(managers, planned.node_id), get_node(managers, planned.next_node_id)
    if source.status.state == types.NODE_STATE_DOWN:
        return (
            f"volume {name} could not move, because its node {source.description.hostname} is down; "
            "`swarmctl status` says what to do"
        )
    is_down = target.status.state == types.NODE_STATE_DOWN
    why = f"{target.description.hostname} is down" if is_down else _why_refused_now(managers, volume)
    return f"volume {name} did not move, and the service keeps running where it was; {why}"


def _why_refused_now(managers: Managers, volume: types.Volume) -> str:
    """Why the managers would not begin the move again, for example because its target has filled up."""
    name, node_id, namesake = volume.spec.name, volume.home.next_node_id, volume.namesake
    with suppress(SwarmError):
        try:
            if namesake.services:  # other volumes have its name
                slot = f"{namesake.services[0]}.{namesake.slot}"
                of_slot = control.MoveServiceRequest(reference=slot, node=node_id, dry_run=True)
                managers.call(lambda stub: stub.MoveService, of_slot)
            else:
                managers.call(
                    lambda stub: stub.MoveVolume, control.MoveVolumeRequest(name=name, node=node_id, dry_run=True)
                )
        except FailedPrecondition as error:
            return str(error)
    return "`swarmctl status` says if something is wrong"


def downtime(managers: Managers, service: types.Service, subject: str) -> str:
    """Says how long the slot of the service's newest task had no running task. Empty if that is not known.

    `subject` names the service. If other replicas kept running, the sentence names the slot instead."""
    request = control.ListTasksRequest(filters=[control.Filter(key="service", value=service.id)])
    tasks = managers.call(lambda stub: stub.ListTasks, request).tasks
    ran = [task for task in tasks if task.status.HasField("running_since")]
    newest = max(ran, key=lambda task: seconds_of(task.status.running_since), default=types.Task())
    started, slot = seconds_of(newest.status.running_since), [task for task in ran if task.slot == newest.slot]
    ended = [seconds_of(task.status.at) for task in slot if task.status.state >= types.TASK_STATE_COMPLETE]
    if not ended or newest.status.state != types.TASK_STATE_RUNNING:
        return ""
    running = (task for task in ran if task.status.state == types.TASK_STATE_RUNNING)
    if any(seconds_of(task.status.running_since) < max(ended) for task in running):
        subject = task_name(newest.service_name, newest.slot, newest.node_id)
    return f"{subject} was down for {max(0.0, started - max(ended)):.1f}s"
