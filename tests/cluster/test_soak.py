"""A few rounds of `./dev soak --lab`."""

from __future__ import annotations

import math
from itertools import islice
from pathlib import Path

from tests.soak import plan
from tests.soak.run import run

SEED = 2113  # its first rounds have good and bad releases, renames, a move, a migration, a failover and a blackout


def test_releases_and_data_survive_mixed_faults(tmp_path: Path) -> None:
    violations = run(islice(plan.rounds(SEED), plan.FIRST_BLACKOUT), math.inf, kept=tmp_path)
    assert not violations, f"the evidence is in {tmp_path}; the same rounds again: ./dev soak --lab 3 --seed {SEED}"
