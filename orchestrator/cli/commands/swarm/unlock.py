"""`swarmctl swarm unlock | unlock-key`: unlocks managers that are locked after a restart (autolock)."""

from __future__ import annotations

import sys
import time
from typing import Annotated

import typer
from swarm.errors import FailedPrecondition, ManagerLocked, Unavailable
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.client.session import Session

START_TIMEOUT = 30.0  # seconds for an unlocked manager to start serving


def unlock(context: typer.Context) -> None:
    """Unlock the manager of this host. Asks for the key, or reads it from stdin."""
    here = session(context)
    lock = here.manager_lock()
    lock.call(lambda stub: stub.Unlock, control.UnlockRequest(unlock_key=ask_for_key()))
    deadline = time.monotonic() + START_TIMEOUT
    while True:
        try:
            here.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
            return
        except (Unavailable, ManagerLocked) as error:  # the manager is still starting, or its lock still answers
            if time.monotonic() > deadline:
                raise Unavailable(f"the manager is unlocked and does not serve yet: {error}") from error
            time.sleep(0.2)


def ask_for_key() -> str:
    """From a prompt, or the first line of stdin: as an argument it would show in the list of processes."""
    if not sys.stdin.isatty():
        return sys.stdin.readline().strip()
    return str(typer.prompt("Please enter unlock key", hide_input=True, err=True)).strip()


def unlock_key(
    context: typer.Context,
    rotate: Annotated[bool, typer.Option("--rotate", help="Make a new one, and lock all managers with it")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print the key only")] = False,
) -> None:
    """Show or rotate the key that unlocks managers."""
    here = session(context)
    if rotate:
        here.control().call(lambda stub: stub.RotateUnlockKey, control.RotateUnlockKeyRequest())
        if not quiet:
            output.line("Successfully rotated manager unlock key.")
            output.line()
    show_unlock_key(here, quiet=quiet)


def show_unlock_key(here: Session, *, quiet: bool = False) -> None:
    """Prints the key and what it is for. Raises FailedPrecondition if the managers are not locked."""
    key = here.control().call(lambda stub: stub.GetUnlockKey, control.GetUnlockKeyRequest()).unlock_key
    if not key:
        raise FailedPrecondition("no unlock key is set; `swarmctl swarm update --autolock=true` makes one")
    if quiet:
        output.line(key)
        return
    output.line("To unlock a swarm manager after it restarts, run `swarmctl swarm unlock` on it and provide this key:")
    output.line()
    output.line(f"    {key}")
    output.line()
    output.line("Keep it in a password manager: without it you cannot restart a manager.")
