"""What the commands for users and for identity providers have in common."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.v1.control_pb2 import GetClusterRequest

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.plans import is_confirmed
from orchestrator.cli.invocation import session
from orchestrator.cli.objects.generic import ChangeFlags, NewFlags, ObjectCommands
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.client.lockout import lockout_warnings

AcceptsLockout = Annotated[
    bool, typer.Option("--yes", "-y", help="Do not ask if this locks out the last administrator")
]


@dataclass
class LoginChanges(ChangeFlags):
    yes: AcceptsLockout = False


def confirm_lockout(warnings: Sequence[str], *, yes: bool) -> None:
    """Asks if there is a warning. Raises FailedPrecondition without a terminal, and typer.Abort."""
    if warnings:
        show_warnings(warnings)
        is_confirmed(dry_run=False, yes=yes)


class LoginCommands(ObjectCommands):
    """The commands for objects that let somebody log in, and so open the managers' firewall."""

    def new(self, context: typer.Context, name: str, options: NewFlags, spec: Any) -> Any:
        cluster = session(context).control().call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster
        made = super().new(context, name, options, spec)
        if cluster.spec.firewall:
            output.note("For logins, the managers' ports 2377 and 2378 are open to all addresses.")
        return made

    def _confirm_update(self, context: typer.Context, spec: Any, options: Any) -> None:
        confirm_lockout(lockout_warnings(session(context), self._kind, spec.name, spec), yes=options.yes)
