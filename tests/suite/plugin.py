"""The runner's plugin for pytest. It selects the tests of one part, and records their results.

The gate has the tests that are neither slow nor cluster tests, and those marked `essential`. Of a simulation, a slow test,
or one with a parameter `seed` or `thorough`, it has only the first case, or as many as `essential(cases=N)` says.
Every other test belongs to the shard of its file.

The extended part is what CI runs after the gate. It takes unit tests and simulations that need no root from the shards:
the first case of a slow test, the first cases of any other simulation, and all cases of any other unit test.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.suite.results import FAILED, Result, Results, done
from tests.suite.shards import may_be_extended, shard_of

GATE, QUICK, EXTENDED = "gate", "quick", "extended"
EXTENDED_CASES = 3  # of a simulation that is not slow


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", help="run only the tests of this part: gate, quick, extended, or a shard")
    parser.addoption("--results", type=Path, help="the directory with the results of this commit")
    parser.addoption("--resume", action="store_true", help="leave out the tests that have passed there")


def pytest_configure(config: pytest.Config) -> None:
    if (directory := config.getoption("--results")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(Results(directory), config.getoption("--part")))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    part = config.getoption("--part")
    passed = done(Results(config.getoption("--results")).read()) if config.getoption("--resume") else set()
    kept, left_out = [], []
    for item, parts in zip(items, parts_of(items), strict=True):
        (kept if part in parts and _test_id(item.nodeid) not in passed else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def parts_of(items: Iterable[pytest.Function]) -> Iterator[set[str]]:
    """For each test, the names of the parts that have it."""
    cases: Counter[tuple[str, str]] = Counter()  # so far, by file and function
    in_gate: Counter[tuple[str, str]] = Counter()
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        path = item.nodeid.partition("::")[0]
        function = path, item.originalname
        cases[function] += 1
        if in_gate[function] < _gate_cases(item, path, markers):
            in_gate[function] += 1
            yield {GATE} if "slow" in markers else {GATE, QUICK}
        elif cases[function] <= _extended_cases(path, markers):
            yield {shard_of(path).name, EXTENDED}
        else:
            yield {shard_of(path).name}


def _gate_cases(item: pytest.Function, path: str, markers: set[str]) -> float:
    """How many cases of this test the gate runs."""
    essential = item.get_closest_marker("essential")
    if not essential and markers & {"slow", "cluster"}:
        return 0
    if "slow" in markers or path.startswith("tests/simulation/") or {"seed", "thorough"} & {*item.fixturenames}:
        return essential.kwargs.get("cases", 1) if essential else 1
    return math.inf


def _extended_cases(path: str, markers: set[str]) -> float:
    """How many cases of this test the gate and the extended part run together, unless the gate alone runs more."""
    if markers & {"root", "cluster"} or not may_be_extended(path):
        return 0
    if "slow" in markers:
        return 1
    return EXTENDED_CASES if path.startswith("tests/simulation/") else math.inf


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
