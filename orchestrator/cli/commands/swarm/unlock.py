"""`swarmctl swarm unlock | unlock-key`: unlocks managers that are locked after a restart (autolock)."""

import time
from typing import Annotated

import typer
from swarm.basics.errors import ManagerLocked, Unavailable
from swarm.v1 import control_pb2 as control

from orchestrator.cli.flags.swarm_settings import ask_for_key, show_unlock_key
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session

START_TIMEOUT = 30.0  # seconds for an unlocked manager to start serving


def unlock(context: typer.Context) -> None:
    """Unlock the manager of this host. Asks for the key, or reads it from stdin."""
    client = session(context)
    lock = client.manager_lock()
    lock.call(lambda stub: stub.Unlock, control.UnlockRequest(unlock_key=ask_for_key()))
    deadline = time.monotonic() + START_TIMEOUT
    while True:
        try:
            client.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
            return
        except (Unavailable, ManagerLocked) as error:  # the manager is still starting, or still reports the lock
            if time.monotonic() > deadline:
                raise Unavailable(f"the manager is unlocked and does not serve yet: {error}") from error
            time.sleep(0.2)


def unlock_key(
    context: typer.Context,
    rotate: Annotated[bool, typer.Option("--rotate", help="Create a new key, and lock all managers with it")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print the key only")] = False,
) -> None:
    """Show or rotate the key that unlocks managers."""
    client = session(context)
    if rotate:
        client.control().call(lambda stub: stub.RotateUnlockKey, control.RotateUnlockKeyRequest())
        if not quiet:
            output.line("Successfully rotated manager unlock key.")
            output.line()
    show_unlock_key(client, quiet=quiet)
