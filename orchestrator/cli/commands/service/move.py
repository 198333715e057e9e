"""`swarmctl service move` and `swarmctl node drain`."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
from swarm.basics.errors import Conflict, DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError
from swarm.basics.names import task_name
from swarm.rules.copy_comparisons import differing_files, file_count, kept_volumes, where_kept
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import binds
from swarm.specs.syntax.quantities import byte_count
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest, GetStatusRequest

from orchestrator.cli import completion
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import finding_lines, text_width
from orchestrator.cli.formatting.forecasts import print_forecast
from orchestrator.cli.invocation import Managers, Node, session
from orchestrator.cli.objects.generic import ObjectCommands
from orchestrator.cli.objects.volumes import all_volumes, summary_of
from orchestrator.cli.progress import wait
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.authors import last_author
from orchestrator.client.objects import change_node, get_node, get_service, resolve_self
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
    seconds, rate = wait_seconds(options), byte_count(options.rate, "--rate")
    if 0 < rate < MIN_RATE:
        raise InvalidArgument(f"--rate {options.rate} is too slow; write at least 64k, or 0 for no limit")
    managers = session(context).control()
    request = control.MoveServiceRequest(reference=service, node=node, dry_run=options.dry_run, rate=rate)
    response = managers.call(lambda stub: stub.MoveService, request)
    moving = [task_name(task.service_name, task.slot, task.node_id) for task in response.tasks]
    moving += [f"volume {volume.spec.name}" for volume in response.volumes]
    for name in moving:
        output.line(f"{name} → {node}")
    for volume in response.volumes:
        if any(node in (each.node_id, each.node_name) for each in summary_of(managers, volume.spec.name).nodes):
            output.note(
                f"This replaces the older contents on {node}. They become the volume {volume.spec.name}.before-TIME, "
                "which is removed by itself only if nothing is lost with it"
            )
    if not moving:
        output.note(f"{service} is on {node} already, and stays there")
    if not moving or options.dry_run:
        return
    _note_holds(context, response.service.spec.name)
    if options.detach:
        return
    deadline = time.monotonic() + seconds if seconds is not None else float("inf")
    wait_for_volumes(context, response.volumes, deadline, quiet=options.quiet)
    wait.wait(managers, response.service, quiet=options.quiet, timeout=seconds)
    if response.volumes and (downtime := _downtime(managers, response.service, "The service")):
        output.line(downtime)


@dataclass
class DrainFlags(WaitFlags):
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would break, and move nothing")] = False


@takes(DrainFlags)
def drain(context: typer.Context, node: Node, *, options: DrainFlags) -> None:
    """Move all tasks away from a node, and wait for those that take volumes along.

    `swarmctl node update --availability active NODE` ends the drain.
    """
    managers, seconds = session(context).control(), wait_seconds(options)
    if options.dry_run:
        print_forecast(session(context).overview(), ForecastRequest(drain=resolve_self(managers, node)))
        return
    deadline = time.monotonic() + seconds if seconds is not None else float("inf")
    drained = change_node(managers, node, lambda spec: setattr(spec, "availability", types.AVAILABILITY_DRAIN))
    moving = []
    for volume in all_volumes(managers, [control.Filter(key="node", value=drained.id)], sizes=False):
        if volume.home.node_id == drained.id and volume.home.next_node_id:
            moving.append(volume)
            output.line(
                f"volume {volume.spec.name} → {get_node(managers, volume.home.next_node_id).description.hostname}"
            )
        elif volume.services and volume.home.node_id in ("", drained.id) and binds(volume.spec):
            if (users := [each.node_id for each in volume.nodes if each.tasks]) and drained.id not in users:
                continue  # only older contents are here
            output.note(
                f"The volume {volume.spec.name} stays on {node}; tasks that need it stop until that node is active again, "
                "and `swarmctl status` names them"
            )
    _note_holds(context)
    if not options.detach:
        wait_for_volumes(context, moving, deadline, quiet=options.quiet)
        for name in sorted({name for volume in moving for name in volume.services}):
            service = get_service(managers, name)
            if mode_name(service.spec) == "replicated" and not service.stopped:
                wait.wait(managers, service, quiet=options.quiet, timeout=seconds)
                output.line(_downtime(managers, service, name) or f"{name} was down for 0.0s")
    output.line(node)


def _note_holds(context: typer.Context, service: str = "") -> None:
    """Says which tasks stay for now. The change has begun, so this does not fail if the managers are busy."""
    with suppress(SwarmError):
        for each in session(context).overview().call(lambda stub: stub.GetStatus, GetStatusRequest()).findings:
            if each.kind == "held" and service in ("", each.name):
                for line in finding_lines(each, text_width()):
                    output.note(line)


def _state(managers: Managers, name: str, primary: types.VolumeHome) -> str:
    """The progress of a move."""
    held = _report(managers, primary.node_id, name)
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
        differing = _report(managers, primary.next_node_id, name).comparison.differing
        return f"{state}; sending {file_count(differing)} again" if differing else state
    return f"{words.size(held.moved_bytes)} sent, of {words.size(held.size_bytes)}" if held.size_bytes else "copying"


def _report(managers: Managers, node_id: str, name: str) -> types.HeldVolume:
    reports = get_node(managers, node_id).description.volumes
    return next((each for each in reports if each.name == name), types.HeldVolume())


def _note_differences(managers: Managers, name: str, primary: types.VolumeHome) -> None:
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
    volumes: Sequence[types.Volume | control.VolumeSummary],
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
                name, primary = volume.spec.name, _VOLUMES.get(managers, volume.id).home
                if primary.node_id == volume.home.next_node_id:
                    moving.remove(volume)
                    _note_differences(managers, name, primary)
                elif (target := primary.next_node_id or primary.node_id) not in (
                    volume.home.node_id,
                    volume.home.next_node_id,
                ):
                    who, node = last_author(session(context), "volume update", name), get_node(managers, target)
                    raise Conflict(f"your move was overtaken: {who} sent volume {name} to {node.description.hostname}")
                elif primary.next_node_id != volume.home.next_node_id:
                    raise FailedPrecondition(_failure_message(managers, name, volume.home))
                elif time.monotonic() > deadline:
                    raise DeadlineExceeded(f"volume {name} is still being copied; the move continues")
                elif not quiet and (state := _state(managers, name, primary)) != shown.get(name):
                    shown[name] = state
                    output.note(f"volume {name}: {state}")
    except KeyboardInterrupt:
        output.note(
            "Stopped waiting; the move continues. To abort it, end the drain, or move the service to the node where it is"
        )
        raise


def _failure_message(managers: Managers, name: str, planned: types.VolumeHome) -> str:
    """Says why a move was aborted, and what the service does now."""
    source, target = get_node(managers, planned.node_id), get_node(managers, planned.next_node_id)
    if source.status.state == types.NODE_STATE_DOWN:
        return (
            f"volume {name} could not move, because its node {source.description.hostname} is down; "
            "`swarmctl status` says what to do"
        )
    is_down = target.status.state == types.NODE_STATE_DOWN
    why = f"{target.description.hostname} is down" if is_down else "`swarmctl status` says if something is wrong"
    return f"volume {name} did not move, and the service keeps running where it was; {why}"


def _downtime(managers: Managers, service: types.Service, subject: str) -> str:
    """Says how long the slot of the service's newest task had no running task. Empty if that is not known.

    `subject` names the service. If other replicas kept running, the sentence names the slot instead."""
    request = control.ListTasksRequest(filters=[control.Filter(key="service", value=service.id)])
    tasks = managers.call(lambda stub: stub.ListTasks, request).tasks
    ran = [task for task in tasks if task.status.HasField("running_since")]
    newest = max(ran, key=lambda task: seconds_of(task.status.running_since), default=types.Task())
    started, slot = seconds_of(newest.status.running_since), [task for task in ran if task.slot == newest.slot]
    ended = [seconds_of(task.status.at) for task in slot if task.status.state >= types.TASK_STATE_COMPLETE]
    if not ended:
        return ""
    running = (task for task in ran if task.status.state == types.TASK_STATE_RUNNING)
    if any(seconds_of(task.status.running_since) < max(ended) for task in running):
        subject = task_name(newest.service_name, newest.slot, newest.node_id)
    return f"{subject} was down for {max(0.0, started - max(ended)):.1f}s"
