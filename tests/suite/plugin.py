"""The runner's plugin for pytest. It selects the tests of one part, and records their results.

The gate has the tests that are neither slow nor cluster tests, and those marked `essential`. Of a simulation, a slow test,
or one with a parameter `seed` or `thorough`, it has only the first case. Every other test belongs to the shard of its file.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.suite.results import FAILED, Result, Results, done
from tests.suite.shards import shard_of

GATE, QUICK = "gate", "quick"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", help="run only the tests of the gate, of its quick part, or of this shard")
    parser.addoption("--results", type=Path, help="the directory with the results of this commit")
    parser.addoption("--resume", action="store_true", help="leave out the tests that have passed there")


def pytest_configure(config: pytest.Config) -> None:
    if (directory := config.getoption("--results")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(Results(directory), config.getoption("--part")))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    part = config.getoption("--part")
    passed = done(Results(config.getoption("--results")).read()) if config.getoption("--resume") else set()
    kept, left_out = [], []
    for item, found in zip(items, parts_of(items), strict=True):
        is_quick = found == GATE and not item.get_closest_marker("slow")
        is_wanted = is_quick if part == QUICK else found == part
        (kept if is_wanted and _test_id(item.nodeid) not in passed else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def parts_of(items: Iterable[pytest.Function]) -> Iterator[str]:
    """For each test, GATE or the name of its shard."""
    begun = set()
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        path = item.nodeid.partition("::")[0]
        function = path, item.originalname
        is_candidate = "essential" in markers or not markers & {"slow", "cluster"}
        is_costly = (
            "slow" in markers or path.startswith("tests/simulation/") or {"seed", "thorough"} & {*item.fixturenames}
        )
        if is_candidate and not (is_costly and function in begun):
            begun.add(function)
            yield GATE
        else:
            yield shard_of(path).name


class Recorder:
    """Writes each result at once, so an interrupted run loses none."""

    def __init__(self, results: Results, part: str) -> None:
        self._results, self._part = results, part
        self._reports: dict[str, list[pytest.TestReport]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports[report.nodeid].append(report)
        if report.when not in ("setup", "call"):  # its teardown, or the crash of its worker
            reports = self._reports.pop(report.nodeid)
            outcome = min((each.outcome for each in reports), key=[FAILED, "skipped", "passed"].index)
            seconds = sum(each.duration for each in reports)
            self._results.add(Result(_test_id(report.nodeid), outcome, seconds, self._part))


def _test_id(nodeid: str) -> str:
    """Without the group that xdist appends."""
    return re.sub(r"@\w+$", "", nodeid)
