"""`swarmctl stack approve`."""

from typing import Annotated

import typer
from swarm.v1 import control_pb2 as control

from orchestrator.cli.commands.stack.clones import follow_rehearsal
from orchestrator.cli.commands.stack.files import StackName
from orchestrator.cli.commands.stack.following import Follower
from orchestrator.cli.commands.stack.submitting import SUBMIT_TIMEOUT
from orchestrator.cli.invocation import session
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.startup.lazy import takes

Number = Annotated[int, typer.Argument(metavar="REQUEST", min=1, max=10**9, help="As `status` names it")]


@takes(WaitFlags)
def approve(context: typer.Context, name: StackName, number: Number, *, options: WaitFlags) -> None:
    """Continue a request that uses the things of others, leaves data behind, or has no way back."""
    wait_seconds(options)  # reports an invalid --wait-timeout before anything changes
    managers, request = session(context).control(), control.ApproveStackRequest(name=name, number=number)
    begun = managers.call(lambda stub: stub.ApproveStack, request, timeout=SUBMIT_TIMEOUT)
    if released := follow_rehearsal(managers, begun, options):
        follower = Follower(managers, released, options)
        follower.until_written()
        follower.until_finished()
