"""`./dev test [--quick | --all] [ARGUMENT...]`. Each stage's pytest gets the arguments."""

import sys
import time
from pathlib import Path

from tests.suite import stages, summary

RESULTS = Path("build/test-results")

match sys.argv[1:]:
    case ["--quick", *arguments]:
        chosen = stages.quick()
    case ["--all", *arguments]:
        chosen = stages.complete()
    case arguments:
        chosen, arguments = stages.complete(), ["--essential", *arguments]

began = time.monotonic()
try:
    codes = stages.run(chosen, arguments, RESULTS)
except KeyboardInterrupt:
    sys.exit(130)
print("", *summary.lines(codes, RESULTS, time.monotonic() - began), sep="\n")
sys.exit(0 if summary.passed(codes) else 1)
