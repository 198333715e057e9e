"""`./dev test [--quick | --all] [ARGUMENT...]`. Each stage's pytest gets the arguments."""

import asyncio
import re
import sys
import time
from pathlib import Path

from orchestrator.lab import lab
from orchestrator.lab.layout import known_labs
from tests.suite import stages, summary

RESULTS = Path("build/test-results")

match sys.argv[1:]:
    case ["--quick", *arguments]:
        chosen = stages.quick()
    case ["--all", *arguments]:
        chosen = stages.complete()
    case arguments:
        chosen, arguments = stages.complete(), ["--essential", *arguments]

began, labs_before = time.monotonic(), set(known_labs())
try:
    codes = stages.run(chosen, arguments, RESULTS)
except KeyboardInterrupt:
    # xdist kills workers that need more than ten seconds to stop. Their labs are named tPID-NUMBER.
    for name in set(known_labs()) - labs_before:
        if (worker := re.fullmatch(r"t(\d+)-\d+", name)) and not Path("/proc", worker[1]).exists():
            asyncio.run(lab.down(name, print))
    sys.exit(130)
print("", *summary.lines(codes, RESULTS, time.monotonic() - began), sep="\n")
sys.exit(0 if summary.passed(codes) else 1)
