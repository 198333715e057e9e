"""Gets the user's consent before a path with data gets an empty volume."""

import sys
from collections.abc import Sequence

import typer
from swarm.specs.storage.replacements import emptying_refusal, left_mounts
from swarm.text.escaping import visible

from orchestrator.cli.invocation import Managers
from orchestrator.client.stacks.current import check_with_managers
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import StackPlan


def confirm_empty_volumes(
    managers: Managers, stack: Stack, planned: StackPlan, current: CurrentObjects, agreed: Sequence[str] = ()
) -> Sequence[str]:
    """Asks on a terminal, unless the user has `agreed` to the same. Returns what they have agreed to.

    Raises typer.Abort, or FailedPrecondition without a terminal."""
    running = [each.spec for each in current.services if stack.owns(each.spec)]
    may_empty = any(each.new for each in left_mounts(running, stack.services, prune=planned.removes_services))
    emptied = check_with_managers(managers, stack, planned).emptied if may_empty else []
    if new := [each for each in emptied if each not in agreed]:
        if not (sys.stdin.isatty() and sys.stderr.isatty()):
            raise emptying_refusal(new)
        typer.confirm(visible(".\n".join([*new, "Deploy anyway?"])), abort=True, err=True)
    return emptied
