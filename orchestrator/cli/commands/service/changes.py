"""Changes a service: reads it, changes its spec, and writes it with the version that was read."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import retry_conflicts
from orchestrator.cli.progress.flags import RESOLVE_TIMEOUT, WaitFlags, show_warnings, wait_seconds

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub

    from orchestrator.client.caller import Caller

DRY_RUN = "Show what would change and which tasks would be replaced, and change nothing"


class Changed(NamedTuple):
    """A change of a service, or the result of a dry run."""

    before: types.Service
    answer: control.UpdateServiceResponse


def change_service(
    managers: Caller[ControlStub],
    reference: str,
    change: Callable[[types.ServiceSpec], types.ServiceSpec],
    *,
    no_resolve_image: bool = False,
    dry_run: bool = False,
    login: types.LoginSpec | None = None,
) -> Changed:
    """Reads a service, calls `change` on its spec, and writes it. Repeats this if another client wrote the service
    meanwhile. `login`: the service's new login for the image's registry; without it, the service keeps its logins."""

    def attempt() -> Changed:
        read = _read(managers, reference)
        request = control.UpdateServiceRequest(
            reference=read.id,
            spec=change(read.spec),
            version=read.meta.version,
            no_resolve_image=no_resolve_image,
            dry_run=dry_run,
            login=login,
        )
        return Changed(read, managers.call(lambda stub: stub.UpdateService, request, timeout=RESOLVE_TIMEOUT))

    changed = retry_conflicts(attempt)
    show_warnings(changed.answer.warnings)
    return changed


def roll_back(managers: Caller[ControlStub], reference: str, *, revision: int = 0, dry_run: bool = False) -> Changed:
    """Returns a service to its previous revision, or to the given one."""
    read = _read(managers, reference) if dry_run else types.Service()
    request = control.UpdateServiceRequest(reference=reference, rollback=True, revision=revision, dry_run=dry_run)
    answer = managers.call(lambda stub: stub.UpdateService, request)
    show_warnings(answer.warnings)
    return Changed(read, answer)


def _read(managers: Caller[ControlStub], reference: str) -> types.Service:
    return managers.call(lambda stub: stub.GetService, control.GetRequest(reference=reference)).summary.service


def finish(managers: Caller[ControlStub], name: str, changed: Changed, options: WaitFlags, *, dry_run: bool) -> None:
    """Prints the result of a dry run. Otherwise waits until the change has ended, unless the flags say not to."""
    if dry_run:
        from orchestrator.cli.commands.service.listing import network_names
        from orchestrator.cli.formatting.spec_diff import print_preview

        print_preview(changed.before.spec, changed.answer, network_names(managers))
        return
    output.line(name)
    if not options.detach:
        from orchestrator.cli.progress import wait  # not for `--help`

        wait.wait(managers, changed.answer.service, quiet=options.quiet, timeout=wait_seconds(options))
