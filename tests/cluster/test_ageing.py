"""Months of work on small disks: 2,000 deployments and 500 previews."""

from __future__ import annotations

from tests.support.ageing import census, growth, team_on_small_disks

DEPLOYMENTS, STEP = 2000, 100
# The log archive is the last to reach its limit, after 800 deployments. Garbage goes in batches, so windows are compared.
EARLIER, LATER = slice(8, 12), slice(-4, None)
# The builder's cache keeps a record of each build until it has 5,000. `test_cache.py` checks that limit.
BUILD_CACHE = {"m1: files in build-cache", "m1: KiB in build-cache"}


def test_nothing_grows() -> None:
    counts = []
    with team_on_small_disks() as team:
        while team.deployments < DEPLOYMENTS:
            team.work(STEP)
            counts.append(census(team.lab))
        status = team.lab.run("status")
    grown = growth(counts[EARLIER], counts[LATER])
    assert grown.keys() <= BUILD_CACHE, grown
    assert status.returncode == 0, status.stdout
