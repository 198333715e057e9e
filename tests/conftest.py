"""Options of the whole test suite, and the summary of the simulations."""

from __future__ import annotations

import gc
import os
import signal
from collections import Counter

import pytest
from _pytest.terminal import TerminalReporter

FEW_SEEDS = 2


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--essential", action="store_true", help="run only the selection of `./dev test`")
    parser.addoption("--quick", action="store_true", help="like --essential, but leave out slow tests too")
    parser.addoption("--keep-lab", action="store_true", help="do not remove the lab after a failed cluster test")


def pytest_configure() -> None:
    """A script's background commands ignore SIGINT, and so would every process that the tests start."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ["SWARM_CONTEXT"] = "default"  # no test may reach the swarm that the developer uses
    os.environ["SWARM_IN_LAB"] = "1"  # nor a public ACME authority


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Both selections go by markers, and leave out the later cases of tests with a parameter `seed`."""
    quick = config.getoption("--quick")
    if not quick and not config.getoption("--essential"):
        return
    unwanted = {"exhaustive", "slow"} if quick else {"exhaustive"}
    seeds: Counter[object] = Counter()
    kept, left_out = [], []
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        wanted = "essential" in markers if "cluster" in markers else not markers & unwanted
        seeds[item.function] += wanted and "seed" in item.fixturenames
        (kept if wanted and seeds[item.function] <= FEW_SEEDS else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("root") and os.geteuid() != 0:
        pytest.skip("needs root")


@pytest.fixture
def thorough(pytestconfig: pytest.Config) -> bool:
    """Whether a long test runs all its steps. False if pytest runs with `--essential`, as in `./dev test`."""
    return not pytestconfig.getoption("--essential")


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """A log without entries of earlier tests: asyncio logs a failed future only when the garbage collector finds it."""
    gc.collect()
    gc.freeze()  # the next collection skips what survived this one
    return caplog


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and tests live until the end, so the garbage collector would search them in vain."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_terminal_summary(terminalreporter: TerminalReporter) -> None:
    """Which faults the simulations met. `record_property` brings the counts here from wherever the tests ran."""
    met: Counter[str] = Counter()
    for report in terminalreporter.getreports("passed"):
        met.update(next((counts for name, counts in report.user_properties if name == "raft"), {}))
    if met:
        terminalreporter.section(f"Raft simulation: {met.pop('seeds')} seeds met")
        terminalreporter.write_line(", ".join(f"{kind} {count}" for kind, count in sorted(met.items())))
