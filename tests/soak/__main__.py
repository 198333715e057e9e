"""`./dev soak --lab MINUTES [--seed N]`"""

from __future__ import annotations

import os
import random
import signal
import time
from pathlib import Path
from typing import Annotated

import typer

from tests.soak import plan
from tests.soak.run import run, say

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _interrupt(*_: object) -> None:
    """Only once, so that nothing interrupts the removal of the lab."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def soak(
    minutes: Annotated[float, typer.Option("--lab", min=0, metavar="MINUTES", help="for how long new rounds begin")],
    seed: Annotated[int | None, typer.Option(min=0, help="chooses the rounds; random unless given")] = None,
) -> None:
    """Releases two stacks under mixed faults in a lab of 3 managers and 2 workers, and checks every promise."""
    if os.geteuid() != 0:
        raise SystemExit("Error: a lab makes network namespaces and mounts: run this as root")
    os.environ["SWARM_CONTEXT"] = "default"  # no command may reach the swarm that the developer uses
    for number in SIGNALS:
        signal.signal(number, _interrupt)
    seed = random.randrange(1_000_000) if seed is None else seed
    kept = Path("build/soak").absolute() / f"{time.strftime('%Y%m%d-%H%M%S')}-seed-{seed}"
    say(f"Seed {seed}")
    code = 1
    try:
        code = 1 if run(plan.rounds(seed), minutes * 60, kept) else 0
    except KeyboardInterrupt:
        code = 130
    finally:
        say({0: "Passed", 1: "FAILED", 130: "Interrupted"}[code], f"with seed {seed}")
        if kept.exists():
            say(f"The evidence is in {kept}")
        if code:
            say(f"The same rounds again: ./dev soak --lab {minutes:g} --seed {seed}")
    raise typer.Exit(code)


if __name__ == "__main__":
    typer.run(soak)
