"""`python -m tests.machines MODULE` runs a module of `tests` in a new machine, and prints its output at the end."""

import sys
import tempfile
from pathlib import Path

from tests.support.machines import disks, machine

with tempfile.TemporaryDirectory() as directory, machine.running([disks.for_labs()], Path(directory)) as [booted]:
    print(booted.run_module(sys.argv[1]))
