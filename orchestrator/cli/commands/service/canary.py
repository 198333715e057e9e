"""`swarmctl service promote | compare`. `service update --canary` starts a canary, and `service rollback` ends it."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Service, session
from orchestrator.cli.progress.comparison import comparison_lines
from orchestrator.cli.progress.finish import DRY_RUN, finish
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import promote_canary


@dataclass
class PromoteFlags(WaitFlags):
    dry_run: Annotated[bool, typer.Option("--dry-run", help=DRY_RUN)] = False


@takes(PromoteFlags)
def promote(context: typer.Context, service: Service, *, options: PromoteFlags) -> None:
    """Update all tasks of a service to the revision of its canary, as its --update-… settings say."""
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers = session(context).control()
    changed = promote_canary(managers, service, dry_run=options.dry_run)
    finish(managers, service, changed, options, dry_run=options.dry_run)


def compare(context: typer.Context, service: Service) -> None:
    """Show the requests, 5xx responses and latency of a service's revisions in the last minute."""
    request = control.WatchServiceRequest(reference=service, compare=True)
    for progress in session(context).control().stream(lambda stub: stub.WatchService, lambda: request):
        if not progress.comparison.revisions:
            raise FailedPrecondition(f'service "{service}" has no domain, so no proxy counts its requests')
        for line in comparison_lines(progress.comparison):
            output.line(line)
        return
