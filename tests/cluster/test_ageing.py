"""Months of work on small disks: 2,000 deployments and 500 previews."""

from __future__ import annotations

from tests.support.ageing import census, growth, team_on_small_disks

DEPLOYMENTS, STEP = 2000, 100
# The log archive is the last to reach its limit, after 800 deployments. Garbage goes in batches, so windows are compared.
EARLIER, LATER = slice(8, 12), slice(-4, None)
# The builder's cache keeps a record of each build until it has 5,000. `test_cache.py` checks that limit.
BUILD_CACHE = {"m1: files in build-cache", "m1: KiB in build-cache"}
# The manager's events, audit records and request ids reach their limits only after about 5,000 deployments.
MANAGER_MEMORY, MANAGER_GROWTH = "m1: resident KiB of the manager", 1.25


def test_nothing_grows_beyond_its_limit() -> None:
    counts = []
    with team_on_small_disks() as team:
        while team.deployments < DEPLOYMENTS:
            team.work(STEP)
            counts.append(census(team.lab))
        status = team.lab.run("status")
    grown = growth(counts[EARLIER], counts[LATER])
    before, after = grown.pop(MANAGER_MEMORY, (0, 0))
    assert grown.keys() <= BUILD_CACHE and after <= MANAGER_GROWTH * before, (grown, before, after)
    assert status.returncode == 0, status.stdout
