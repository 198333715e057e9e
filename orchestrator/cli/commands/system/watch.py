"""`swarmctl watch`: the swarm live in a terminal."""

import gc
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.host.python import python

from orchestrator.cli.formatting import output
from orchestrator.cli.startup.imports import load_pending
from orchestrator.client.session import Session
from orchestrator.client.target import Target
lazy from orchestrator.cli.watching.app import WatchApp
lazy from orchestrator.cli.watching.source import SwarmReader

MANAGER_TIMEOUT = 3.0  # seconds to find a working manager before the screen says that there is none
QUICK_FAILURE = 5.0  # seconds
_PROGRAM = python("-c", "from orchestrator.swarmctl import main; main()")


def watch(
    context: typer.Context,
    interval: Annotated[
        float, typer.Option("--interval", "-n", metavar="SECONDS", min=0.5, help="Time between updates")
    ] = 2.0,
) -> None:
    """Show services, nodes, tasks and problems, live. Keys open the logs of a task, or a shell in it."""
    if not (output.is_terminal() and sys.stdin.isatty()):
        raise InvalidArgument(
            "watch needs a terminal; for scripts there are `swarmctl events --follow` and `service ls`"
        )
    gc.enable()  # this command runs long
    load_pending()
    target: Target = context.find_root().obj
    use_for_children(target)
    WatchApp(
        SwarmReader(Session(target.find(), failover_timeout=MANAGER_TIMEOUT)),
        lambda *words: [*_PROGRAM, *words],
        run_shell,
        interval=interval,
    ).run()


def use_for_children(target: Target) -> None:
    """Sets the environment so that other commands talk to the same swarm."""
    for name, value in (("HOST", target.host), ("TLS", target.tls), ("LAB", target.lab), ("NODE", target.node)):
        os.environ.pop(f"SWARM_{name}", None)
        if value:
            os.environ[f"SWARM_{name}"] = value


def run_shell(command: Sequence[str]) -> None:
    """Gives the terminal to a command. If it fails immediately, the user has time to read why."""
    began = time.monotonic()
    code = subprocess.run(command, check=False).returncode
    if code in (126, 127):
        sys.stdout.write("The image may have no shell; `swarmctl debug TASK` opens one with the host's tools.\n")
    if code and time.monotonic() - began < QUICK_FAILURE:
        sys.stdout.write("Press Enter to continue. ")
        sys.stdout.flush()
        sys.stdin.readline()
