"""What the commands that change a service do afterwards: print a dry run, or wait."""

from functools import partial

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.routes import note_routes
from orchestrator.cli.invocation import Managers
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.client.objects import Changed, network_names
lazy from orchestrator.cli.formatting.spec_diff import print_preview
lazy from orchestrator.cli.progress import wait

DRY_RUN = "Show what would change and which tasks would be replaced, and change nothing"


def finish(
    managers: Managers,
    name: str,
    changed: Changed,
    options: WaitFlags,
    *,
    dry_run: bool,
    canary: bool = False,
    is_own: bool = True,
) -> None:
    """Prints the result of a dry run. Otherwise waits until the change has finished, unless the flags say not to.

    `canary`: the change concerns the service's canary. Without `is_own`, another command has made the change."""
    if dry_run:
        if canary:
            output.note("Only the canary would get these changes of the tasks:")
        print_preview(changed.before.spec, changed.response, network_names(managers))
        return
    output.line(name)
    if not options.quiet:
        note_routes(changed.response.service.spec, changed.before.spec)
        if changed.before.canary.tasks and not changed.response.service.canary.tasks:
            is_promoted = changed.response.service.revision_id == changed.before.canary.revision_id
            output.note(f"The canary of {name} {'is promoted' if is_promoted else 'has ended'}")
    if not options.detach:
        waiting = wait.wait_for_own if is_own and not canary else partial(wait.wait, canary=canary)
        waiting(managers, changed.response.service, quiet=options.quiet, timeout=wait_seconds(options))
