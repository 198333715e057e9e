"""Runs the gate, or the parts of the tests that an option chooses. Other arguments go to pytest."""

import argparse
import asyncio
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from orchestrator.lab import lab
from orchestrator.lab.layout import known_labs
from tests.suite import stages, summary
from tests.suite.changes import touched_by
from tests.suite.plugin import EXTENDED, GATE, QUICK
from tests.suite.results import Results, changed_files
from tests.suite.shards import SHARDS
from tests.support import rights

PARTS = [GATE, *(shard.name for shard in SHARDS)]


def main() -> int:
    parser = argparse.ArgumentParser("./dev test", description=__doc__, allow_abbrev=False)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--quick", action="store_true", help="the unit and integration tests that are not slow")
    choice.add_argument("--extended", action="store_true", help="the tests of the shards that CI runs after the gate")
    choice.add_argument("--shard", action="append", choices=PARTS, metavar="NAME", help="this shard; may be repeated")
    choice.add_argument(
        "--changed", nargs="?", const="main", metavar="BASE", help="the gate, and the shards that a change touches"
    )
    choice.add_argument("--all", action="store_true", help="the gate and all shards")
    parser.add_argument("--again", action="store_true", help="also run the tests that have passed on this commit")
    parser.add_argument("--list", action="store_true", help="run nothing, but show which parts have passed")
    options, arguments = parser.parse_known_args()

    parts = PARTS if options.all else options.shard
    if options.changed:
        try:
            parts = [GATE, *(shard.name for shard in touched_by(changed_files(options.changed)))]
        except subprocess.CalledProcessError as error:
            parser.error(f"the changes since {options.changed} cannot be listed: {error.stderr.strip()}")
    results = Results.of_checkout()
    if options.list:
        for part in parts or PARTS:
            print(f"{part:18}{'passed' if results.has_passed(part) else 'to run'}")
        print(*summary.flaky_lines(results), f"Results: {results.directory}", sep="\n")
        return 0
    if parts and rights.missing():
        parser.error(f"the shards need {rights.missing()}; `./dev test` runs what it can without that")
    resume = bool(parts) and not options.again
    part = QUICK if options.quick else EXTENDED if options.extended else GATE
    return run(parts or [part], arguments, results, resume=resume)


def run(parts: Sequence[str], arguments: Sequence[str], results: Results, *, resume: bool) -> int:
    """Runs every stage, also after a failure. Returns the exit code."""
    runs: list[stages.Run] = []
    left_out: list[stages.Stage] = []
    options = ["--resume", *arguments] if resume else arguments
    for part in parts:
        if resume and results.has_passed(part):
            print(f"{part} has passed on this commit; --again repeats it")
            continue
        planned = stages.stages_of(part)
        left_out += (stage for stage in planned if stage.needs_lab and rights.missing())
        own = [stages.run(stage, options, results) for stage in planned if stage not in left_out]
        passed = all(each.passed for each in own)
        if not passed or not (arguments or rights.missing()):  # both may leave tests out
            results.set_passed(part, passed)
        runs += own
    passed = all(each.passed for each in runs) and (resume or any(each.results for each in runs))
    print("", *summary.lines(runs, results), sep="\n")
    print(f"{'Passed' if passed else 'Failed'}. Results and JUnit reports: {results.directory}")
    if rights.missing():
        print(summary.not_run(runs, left_out, rights.missing()))
    return 0 if passed else 1


labs_before = set(known_labs())
try:
    sys.exit(main())
except KeyboardInterrupt:
    # xdist kills workers that need more than ten seconds to stop. Their labs are named tPID-NUMBER.
    for name in set(known_labs()) - labs_before:
        if (worker := re.fullmatch(r"t(\d+)-\d+", name)) and not Path("/proc", worker[1]).exists():
            asyncio.run(lab.down(name, print))
    sys.exit(130)
