"""`swarmctl stack backups | restore`."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import Conflict, FailedPrecondition, NotFound, kind_named
from swarm.basics.names import some_of
from swarm.rules.restores import is_isolated
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.backup_sets import Found, Listed, choose, sets_in
from swarm.specs.storage.backups import SCHEDULE
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1.stacks_pb2 import StackRestore
from swarm.v1.types_pb2 import Service, Volume

from orchestrator.cli.commands.stack.files import StackName
from orchestrator.cli.commands.stack.following import Deadline
from orchestrator.cli.commands.volume.backups import POLL_INTERVAL, BackupListOptions, back_up_now, list_backups
from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import UserKeys, as_json
from orchestrator.cli.formatting.plans import is_confirmed, show
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.images.publishing import cluster_of
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.progress import wait
from orchestrator.cli.progress.flags import WaitFlags, show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.stacks.current import of_stack, read_current
from orchestrator.wording import words

ISOLATED_WAIT = 30.0  # seconds for all services together
LAST_LOOK = 2.0  # seconds for each service after that


@takes(BackupListOptions)
def backups(context: typer.Context, name: StackName, *, options: BackupListOptions) -> None:
    """List the backups of a stack's volumes. A complete set shows them at one instant."""
    managers = session(context).control()
    if options.now:
        with_data = [each for each in _volumes(managers, name) if each.home.node_id]
        for volume in {each.spec.backups.schedule or SCHEDULE: each for each in with_data}.values():
            back_up_now(managers, volume.spec.name)  # the others with its schedule follow it
    volumes = _volumes(managers, name)
    output.print_list(
        options,
        ("TIME", "AGE", "RELEASE", "SET", "VOLUMES"),
        sets_in(_list(managers, volumes, options.node)),
        row=lambda each: _row(name, each),
        identity=lambda each: each.label.at.ToJsonString(),
        document=lambda each: {
            **as_json(each.label),
            "is_complete": each.is_complete,
            "backups": UserKeys({volume: backup.id for volume, backup in each.backups.items()}),
        },
    )
    for volume in volumes if options.now else ():
        if problem := volume.backup.problem or volume.backup.set_problem:
            raise FailedPrecondition(f'the set is partial, because of volume "{volume.spec.name}": {problem}')


def _row(stack: str, found: Found) -> list[str | Cell]:
    return [
        found.label.at.ToJsonString(),
        words.about(output.since(found.label.at)),
        str(found.label.release or ""),
        "complete" if found.is_complete else Cell("partial", "yellow"),
        some_of([name.removeprefix(f"{stack}_") for name in sorted(found.backups)]),
    ]


def _volumes(managers: Managers, name: str) -> Sequence[Volume]:
    """The stack's volumes that have backups. Raises SwarmError if there are none."""
    if volumes := _stack(managers, name).backed_up:
        return volumes
    raise FailedPrecondition(f'no volume of stack "{name}" has backups; give its volumes `x-backups`')


def _stack(managers: Managers, name: str) -> control.GetStackResponse:
    return managers.call(lambda stub: stub.GetStack, control.GetRequest(reference=name))


def _list(managers: Managers, volumes: Sequence[Volume], node: str) -> Listed:
    found: dict[str, Sequence[control.Backup]] = {}
    for volume in volumes:
        try:
            found[volume.spec.name] = list_backups(managers, volume.spec.name, node)
        except FailedPrecondition:
            if volume.backup.HasField("contents_at"):
                raise
            found[volume.spec.name] = ()  # it has no repository before its first backup
    return found


@dataclass
class RestoreFlags(WaitFlags):
    at: Annotated[
        str, typer.Option("--at", metavar="TIME|latest", help="Use the newest complete set up to this time or age")
    ] = "latest"
    node: Annotated[
        str, typer.Option("--node", metavar="NODE", help="For lost volumes; default: a node that can run their tasks")
    ] = ""
    keep_release: Annotated[
        bool, typer.Option("--keep-release", help="Restore only the volumes; the services keep their versions")
    ] = False
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the plan")] = False
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")] = False


@takes(RestoreFlags)
def restore(
    context: typer.Context,
    names: Annotated[list[str], typer.Argument(metavar="STACK…", help="Names of stacks")],
    *,
    options: RestoreFlags,
) -> None:
    """Return all volumes of a stack to one set of backups, with the release that belongs to it.

    The services run until all files have arrived. The replaced files are kept. The restore continues if you interrupt
    the command.
    """
    until = None if options.at == "latest" else moment(options.at, "--at", time.time())
    managers, deadline = session(context).control(), Deadline(options)
    for_each(names, lambda name: _restore(managers, name, until, options, deadline))


def _restore(managers: Managers, name: str, until: Timestamp | None, options: RestoreFlags, deadline: Deadline) -> None:
    found = _list(managers, _volumes(managers, name), options.node)
    chosen = choose(found) if until is None else choose(found, until.seconds)
    if not chosen:
        oldest = "".join(f"; the oldest is of {each.label.at.ToJsonString()}" for each in sets_in(found)[:1])
        advice = swarmctl("stack backups {}", name)
        raise NotFound(f'stack "{name}" has no backup for --at {options.at}{oldest}; `{advice}` lists them')
    request = control.RestoreStackRequest(
        name=name, node=options.node, keeps_release=options.keep_release, dry_run=True
    )
    request.volumes.extend(request.Volume(name=volume, backup=backup) for volume, backup in chosen.items())
    _show_plan(name, managers.call(lambda stub: stub.RestoreStack, request))
    newest = max(backup.contents_at.seconds for backup in chosen.values())
    if until is None and any(each.label.at.seconds > newest for each in sets_in(found)):
        show_warnings([f"there are newer backups, but in no complete set: {swarmctl('stack backups {}', name)}"])
    if not is_confirmed(dry_run=options.dry_run, yes=options.yes):
        return
    request.dry_run, request.request_id = False, ""
    begun = managers.call(lambda stub: stub.RestoreStack, request)
    if options.detach:
        output.line(f"The restore runs in the background; `{swarmctl('status')}` shows it.")
        return
    try:
        _follow(managers, name, begun, deadline)
    except KeyboardInterrupt:
        output.note(f"Stopped waiting; the restore continues in the background, and `{swarmctl('status')}` shows it.")
        raise
    if is_isolated(cluster_of(managers)):
        _wait_while_isolated(managers, name, deadline, quiet=options.quiet)
    else:
        _wait_for_services(managers, name, deadline, quiet=options.quiet)
    output.line(f"Restored stack {name}")


def _show_plan(name: str, plan: StackRestore) -> None:
    output.line(f"Stack {name} stops, and continues with:")
    for each in plan.volumes:
        at = each.contents_at
        when = f"{at.ToDatetime():%Y-%m-%dT%H:%M:%SZ}"
        contents = f"the backup of {when} ({words.ago(output.since(at))})"
        if not each.backup_id:
            contents = (f"the copy of {when}" if at.seconds else "no files") + ", because it is lost and has no backup"
        show(f"{each.name} on {each.node_name}: {contents}", "  ")
    output.line(f"  release {plan.release}" if plan.release else "  the current release")
    show_warnings(plan.warnings)


def _follow(managers: Managers, name: str, begun: StackRestore, deadline: Deadline) -> None:
    shown: set[str] = set()
    while True:
        now = _stack(managers, name).stack.restore
        if now.id != begun.id:
            raise Conflict(f'another restore of stack "{name}" has replaced this one')
        for line in _progress(now):
            if line not in shown:
                shown.add(line)
                show(line)
        if now.error:
            outcome = "Nothing was changed."
            if now.stage != StackRestore.STAGE_FETCHING:
                outcome = "The services stay stopped. Remove the cause, and repeat the command."
            raise kind_named(now.error_kind)(f"{now.error}\n{outcome}")
        if now.stage == StackRestore.STAGE_DONE:
            return
        deadline.left("the restore")
        time.sleep(POLL_INTERVAL)


def _progress(now: StackRestore) -> Iterator[str]:
    yield "Fetching the backups"
    if now.stage >= StackRestore.STAGE_REPLACING:
        yield "Stopped the services"
    for each in now.volumes:
        if each.is_replaced:
            yield f"Replaced {each.name}" + (f"; its old files are in {each.kept_as}" if each.kept_as else "")
    if now.stage >= StackRestore.STAGE_STARTING and now.release:
        yield f"Returning to release {now.release}"


def _starting(managers: Managers, name: str) -> list[Service]:
    services = read_current(managers, of_stack(name)).services
    return [each for each in services if not (each.stopped or each.removing or is_job(each.spec))]


def _wait_for(managers: Managers, service: Service, timeout: float | None, *, quiet: bool) -> None:
    if not quiet:
        output.line(f"Waiting for service {service.spec.name}")
    wait.wait(managers, service, quiet=quiet, timeout=timeout)


def _wait_for_services(managers: Managers, name: str, deadline: Deadline, *, quiet: bool) -> None:
    for service in _starting(managers, name):
        _wait_for(managers, service, deadline.left(f"service {service.spec.name}"), quiet=quiet)


def _wait_while_isolated(managers: Managers, name: str, deadline: Deadline, *, quiet: bool) -> None:
    """Waits for the stack's services to start in an isolated swarm.

    A service may need the outside to start. So the wait is short, and its outcome is no error."""
    until = time.monotonic() + min(ISOLATED_WAIT, deadline.left("its services") or ISOLATED_WAIT)
    late = []
    for service in _starting(managers, name):
        try:
            _wait_for(managers, service, max(LAST_LOOK, until - time.monotonic()), quiet=quiet)
        except wait.NotConverged:
            late.append(service.spec.name)
    if late:
        output.note(
            f"Not ready yet: {some_of(late)}. Tasks reach nothing outside until `{swarmctl('swarm resume')}`, "
            f"which may be the cause; `{swarmctl('status')}` says more."
        )
