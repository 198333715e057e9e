"""Months of work on small disks: 2,000 deployments and 500 previews."""

from tests.support.ageing import census, growth, team_on_small_disks

# The log archive is the last to reach its limit, after 800 deployments. Garbage goes in batches, so windows are compared.
EARLIER, LATER = (900, 1000, 1100, 1200), (1700, 1800, 1900, 2000)  # deployments before each census
# The builder's cache keeps a record of each build until it has 5,000. `test_cache.py` checks that limit.
BUILD_CACHE = {"m1: files in build-cache", "m1: KiB in build-cache"}
# The manager's events, audit records and request ids reach their limits only after about 5,000 deployments.
MANAGER_MEMORY, MANAGER_GROWTH = "m1: resident KiB of the manager", 1.25


def test_nothing_grows_beyond_its_limit() -> None:
    with team_on_small_disks() as team:

        def census_after(deployments: int) -> dict[str, int]:
            team.work(deployments - team.deployments)
            team.wait_for_removals()
            return census(team.lab)

        grown = growth([census_after(each) for each in EARLIER], [census_after(each) for each in LATER])
        status = team.lab.run("status")
    before, after = grown.pop(MANAGER_MEMORY, (0, 0))
    assert grown.keys() <= BUILD_CACHE and after <= MANAGER_GROWTH * before, (grown, before, after)
    assert status.returncode == 0, status.stdout
