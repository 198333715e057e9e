"""`./dev soak --lab MINUTES [OPTIONS]`"""

import os
import random
import shlex
import signal
import sys
import time
from pathlib import Path
from typing import Annotated

import typer

from tests.soak import plan
from tests.soak.limits import UNTIMED, Limits
from tests.soak.run import run, say

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
RESULTS = {0: "Passed", 1: "FAILED", 3: "Nothing failed, but not all promises were tried", 130: "Interrupted"}


def _interrupt(*_: object) -> None:
    """Only once, so that nothing interrupts the removal of the lab."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def soak(
    minutes: Annotated[float, typer.Option("--lab", min=0, metavar="MINUTES", help="for how long new rounds begin")],
    seed: Annotated[int | None, typer.Option(min=0, help="chooses the rounds; random unless given")] = None,
    *,
    action: Annotated[
        list[plan.Action] | None, typer.Option(metavar="NAME", help="repeatable; only " + ", ".join(plan.Action))
    ] = None,
    fault: Annotated[
        list[plan.Kind] | None, typer.Option(metavar="NAME", help="repeatable; only " + ", ".join(plan.Kind))
    ] = None,
    skip: Annotated[list[str] | None, typer.Option(metavar="NAME", help="leave out an action or a fault")] = None,
    standbys: Annotated[bool, typer.Option("--standbys", help="use postgres-ha instead of one PostgreSQL")] = False,
    untimed: Annotated[bool, typer.Option("--untimed", help="no limits on time, for a busy machine")] = False,
) -> None:
    """Runs the production example under mixed faults in a lab of 3 managers and 2 workers, and checks every promise."""
    try:
        actions, kinds = plan.mix(action or (), fault or (), skip or ())
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--skip") from None
    if os.geteuid() != 0:
        raise SystemExit("Error: a lab makes network namespaces and mounts: run this as root")
    os.environ["SWARM_CONTEXT"] = "default"  # no command may reach the swarm that the developer uses
    for number in SIGNALS:
        signal.signal(number, _interrupt)
    again = sys.argv[1:]
    if seed is None:
        seed = random.randrange(1_000_000)
        again += ["--seed", str(seed)]
    kept = Path("build/soak").absolute() / f"{time.strftime('%Y%m%d-%H%M%S')}-seed-{seed}"
    say(f"Seed {seed}")
    code = 1
    try:
        limits = UNTIMED if untimed else Limits()
        verdict = run(
            plan.with_album(seed, plan.rounds(seed, actions, kinds)), minutes * 60, kept, limits, standbys=standbys
        )
        if not verdict.violations:
            code = 3 if verdict.untried else 0
    except KeyboardInterrupt:
        code = 130
    finally:
        say(RESULTS[code], f"with seed {seed}")
        if kept.exists():
            say(f"The evidence is in {kept}")
        if code:
            say(f"The same rounds again: ./dev soak {shlex.join(again)}")
    raise typer.Exit(code)


if __name__ == "__main__":
    typer.run(soak)
