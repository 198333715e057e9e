"""Plays seeds of ordinary commands. It tells the whole story of a single one, and otherwise names the failures."""

import argparse
import sys
from contextlib import nullcontext

from tests.support.simulations.volumes.ordinary.defects import DEFECTS, planted
from tests.support.simulations.volumes.ordinary.history import play
from tests.support.simulations.volumes.ordinary.programs import STACKS


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("seed", type=int, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=1, help="how many seeds (default: 1)")
    parser.add_argument(
        "--stack", choices=STACKS, default="", metavar="NAME", help="%(choices)s (default: by the seed)"
    )
    parser.add_argument(
        "--defect", choices=DEFECTS, metavar="NAME", help="a fault to put into the product: %(choices)s"
    )
    options, failed = parser.parse_args(), 0
    stack = options.stack or (DEFECTS[options.defect][1] if options.defect else "")
    for seed in range(options.seed, options.seed + options.count):
        try:
            with planted(options.defect) if options.defect else nullcontext():
                story = "\n".join(play(seed, stack).story)
        except AssertionError as violation:
            failed += 1
            story = f"{violation.__notes__[-1]}\n{violation}"
            print(f"seed {seed} failed: {str(violation).partition(chr(10))[0]}", flush=True)
        if options.count == 1:
            print(story)
    print(f"{options.count - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
