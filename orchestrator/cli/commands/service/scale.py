"""`swarmctl service scale | rollback | stop | start | restart`."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.specs.scheduling.modes import set_mode, set_replicas
from swarm.specs.syntax.quantities import count
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, Service, Services, for_each, session
from orchestrator.cli.progress import wait
from orchestrator.cli.progress.finish import DRY_RUN, finish
from orchestrator.cli.progress.flags import AcceptsEmpty, WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import get_service, restart_service, roll_back

_OF_ROLLBACK = (
    types.UPDATE_STATE_ROLLBACK_STARTED,
    types.UPDATE_STATE_ROLLBACK_PAUSED,
    types.UPDATE_STATE_ROLLBACK_COMPLETED,
)


@takes(WaitFlags)
def scale(
    context: typer.Context,
    scales: Annotated[list[str], typer.Argument(metavar="SERVICE=REPLICAS…", help="As in web=5")],
    *,
    options: WaitFlags,
) -> None:
    """Set the number of replicas of services.

    For autoscaling, use `service update` with --autoscale-max, and a target such as --autoscale-cpu.
    """
    wanted: dict[str, int] = {}
    for word in scales:
        name, equals, number = word.rpartition("=")
        if not name or not equals:
            raise InvalidArgument(f"{word!r} is not SERVICE=REPLICAS, as in web=5")
        wanted[name] = count(number, f"replicas of {name}:")
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    changed: dict[str, types.Service] = {}

    def scale_one(name: str) -> None:
        # Without a version, the update changes only the replicas and cannot conflict with other changes.
        request = control.UpdateServiceRequest(reference=name)
        set_mode(request.spec, "replicated")
        set_replicas(request.spec, wanted[name])
        response = managers.call(lambda stub: stub.UpdateService, request)
        changed[name] = response.service
        show_warnings(response.warnings)
        output.line(f"{name} scaled to {wanted[name]}")

    _change_each(managers, wanted, scale_one, changed, options)


@dataclass
class RollbackFlags(WaitFlags):
    to: Annotated[
        int | None, typer.Option("--to", metavar="REVISION", min=1, help="As in `service history` (default: previous)")
    ] = None
    if_failed: Annotated[
        bool, typer.Option("--if-failed", help="Undo only your last change, and only if it has failed")
    ] = False
    dry_run: Annotated[bool, typer.Option("--dry-run", help=DRY_RUN)] = False
    yes: AcceptsEmpty = False


@takes(RollbackFlags)
def rollback(context: typer.Context, service: Service, *, options: RollbackFlags) -> None:
    """End a service's canary, or return its tasks to an earlier spec. Replicas, labels and ports stay as they are."""
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    before = get_service(managers, service)
    changed = roll_back(
        managers,
        service,
        revision=options.to or 0,
        dry_run=options.dry_run,
        if_failed=options.if_failed,
        keeps_data=not options.yes,
    )
    show_warnings(changed.response.warnings)
    after = changed.response.service
    is_unchanged = (after.revision_id, after.canary) == (before.revision_id, before.canary)
    if is_unchanged and (options.if_failed or after.update_status.state not in _OF_ROLLBACK):
        options = replace(options, detach=True)  # it must not answer for the update of another command
    finish(managers, service, changed, options, dry_run=options.dry_run)


@takes(WaitFlags)
def stop(context: typer.Context, services: Services, *, options: WaitFlags) -> None:
    """Stop the tasks of services. The services stay as they are, and can be started again."""
    _set_stopped(context, services, True, options)


@takes(WaitFlags)
def start(context: typer.Context, services: Services, *, options: WaitFlags) -> None:
    """Start services that were stopped."""
    _set_stopped(context, services, False, options)


@takes(WaitFlags)
def restart(context: typer.Context, services: Services, *, options: WaitFlags) -> None:
    """Replace the tasks of services, as their --update-… settings say. The images stay the same.

    A job runs again, and a stopped service starts.
    """
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    changed: dict[str, types.Service] = {}

    def restart_one(name: str) -> None:
        response = restart_service(managers, name).response
        changed[name] = response.service
        show_warnings(response.warnings)
        output.line(name)

    _change_each(managers, services, restart_one, changed, options)


def _set_stopped(context: typer.Context, services: list[str], stopped: bool, options: WaitFlags) -> None:
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    changed: dict[str, types.Service] = {}

    def change_one(name: str) -> None:
        request = control.SetServiceStoppedRequest(reference=name, stopped=stopped)
        changed[name] = managers.call(lambda stub: stub.SetServiceStopped, request).service
        output.line(name)

    _change_each(managers, services, change_one, changed, options, changes_spec=False)


def _change_each(
    managers: Managers,
    names: Iterable[str],
    change_one: Callable[[str], None],
    changed: Mapping[str, types.Service],
    options: WaitFlags,
    *,
    changes_spec: bool = True,
) -> None:
    """Changes services, and then waits for those that `change_one` put into `changed`."""

    def wait_one(name: str) -> None:
        waiting = wait.wait_for_own if changes_spec else wait.wait
        waiting(managers, changed[name], quiet=options.quiet, timeout=wait_seconds(options))

    failed: typer.Exit | None = None
    try:
        for_each(names, change_one)
    except typer.Exit as some:  # still wait for the changed services
        failed = some
    try:
        if not options.detach:
            for_each(changed, wait_one)
    except typer.Exit as some:
        failed = failed or some
    if failed is not None:
        raise failed
