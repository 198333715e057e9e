"""Plays seeds of the swarm's simulation. It tells the whole story of a single one, and otherwise those of the failures."""

import argparse
import os
import shutil
import sys
import textwrap
import time
from contextlib import nullcontext

MODULE = "tests.simulation.swarm"


def tell(*lines):
    """Wraps the lines only for a terminal, so that grep finds whole events."""
    wrapper = textwrap.TextWrapper(
        shutil.get_terminal_size().columns, subsequent_indent=" " * 13, break_on_hyphens=False
    )
    print(*(map(wrapper.fill, lines) if sys.stdout.isatty() else lines), sep="\n")


def main():
    from tests.soak import promises
    from tests.support.simulations.swarm.defects import DEFECTS
    from tests.support.simulations.swarm.faults import NoSuchCommit
    from tests.support.simulations.swarm.plays import PLAYS
    from tests.support.simulations.swarm.world import Violation

    parser = argparse.ArgumentParser(prog=f"python -m {MODULE}", description=__doc__)
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=1, help="how many seeds (default: 1)")
    parser.add_argument("--play", choices=PLAYS, default="random", metavar="NAME", help="%(choices)s (default: random)")
    parser.add_argument("--defect", choices=DEFECTS, metavar="NAME", help="put a fault back: %(choices)s")
    parser.add_argument("--exit-first", "-x", action="store_true", help="stop at the first seed that fails")
    options, passed, failed, trials = parser.parse_args(), 0, 0, []
    flags = f"--play {options.play}" + (f" --defect {options.defect}" if options.defect else "")
    for seed in range(options.seed, options.seed + options.count):
        began = time.process_time()
        try:
            with DEFECTS[options.defect].put_back() if options.defect else nullcontext():
                world = PLAYS[options.play](seed).world
        except NoSuchCommit:
            break
        except Violation as violation:
            failed += 1
            tell(*"\n".join(violation.__notes__).splitlines(), f"seed {seed} failed: {violation}")
            print(f"To replay it: .venv/bin/python -m {MODULE} {flags} {seed}", flush=True)
            if options.exit_first:
                break
        else:
            passed += 1
            trials += world.trials
            if options.count == 1:
                tell(*world.story)
            print(f"seed {seed} passed ({time.process_time() - began:.1f} s of CPU time)", flush=True)
    print(*promises.table(promises.tried(trials), trials), f"{passed} passed, {failed} failed", sep="\n")
    if options.defect and not failed:
        print(f"These seeds missed the fault. Try more seeds, from {DEFECTS[options.defect].first_seed} on.")
    return int(failed > 0 or not passed)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of a set of strings must be the same in each run
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})
    sys.exit(main())
