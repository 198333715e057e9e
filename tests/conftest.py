"""Options of the whole test suite, and the summary of the simulations."""

import gc
import os
import pkgutil
import resource
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

import pytest
from _pytest.terminal import TerminalReporter
from swarm.host.cgroups import delegate_controllers

from orchestrator.client import sudo
from tests import support
from tests.support import rights, syncs

# A failed assertion in a shared world shows its values, as one in a test does.
pytest.register_assert_rewrite(
    *(each.name for each in pkgutil.iter_modules(support.__path__, "tests.support.") if each.ispkg)
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--keep-lab", action="store_true", help="do not remove the lab after a failed cluster test")


def pytest_configure() -> None:
    """A script's background commands ignore SIGINT, and so would every process that the tests start."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ["SWARM_CONTEXT"] = "default"  # no test may reach the swarm that the developer uses
    os.environ["SWARM_IN_LAB"] = "1"  # nor a public ACME authority
    for name in ("SUDO_USER", "SUDO_UID"):  # or the product would add `sudo` to its advice
        os.environ.pop(name, None)
    sudo.is_needed = lambda: (
        False
    )  # so advice reads the same for every user; tests/cluster/servers checks it with `sudo`
    os.environ["TERM"] = "xterm"  # without a terminal, sudo sets one that has no colours
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 4096)), hard))  # a login shell allows only 1,024
    rights.missing()  # before a test replaces programs
    os.fsync, os.fdatasync = syncs.watched(os.fsync), syncs.watched(os.fdatasync)
    with suppress(OSError):  # without the right to do that, the tests create no cgroups either
        delegate_controllers()


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("root") and rights.missing():
        pytest.skip(f"needs {rights.missing()}")


@pytest.fixture(autouse=True)
def no_sync_on_a_loop() -> Iterator[None]:
    yield
    found, syncs.found[:] = dict.fromkeys(syncs.found), []
    if found:
        pytest.fail("a daemon synced a file on its event loop; use a thread:\n" + "\n".join(found), pytrace=False)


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
