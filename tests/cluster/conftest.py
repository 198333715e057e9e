"""Labs for the cluster tests. Most tests share one lab with 3 managers and 2 workers, which is built on first use.

Before and after each test, a fixture lists what the lab has created on the machine. It removes the test's services,
networks and volumes, and fails if anything else is left.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Callable, Generator, Iterator
from itertools import count
from pathlib import Path

import pytest

from orchestrator.lab import lab as labs
from tests.support import inventory
from tests.support.lab import TestLab, eventually

LOG_LINES = 40  # for each daemon of each host
_numbers = count()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Marks all tests in tests/cluster."""
    here = Path(__file__).parent
    for item in items:
        if Path(item.path).is_relative_to(here):
            item.add_marker(pytest.mark.cluster)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the last log lines of the lab's daemons to the report of a failed test, because the lab is removed
    afterwards."""
    report = yield
    if report.failed:
        used: dict[str, object] = getattr(item, "funcargs", {})
        for lab in {id(value): value for value in used.values() if isinstance(value, TestLab)}.values():
            for name, lines in lab.last_words(LOG_LINES).items():
                report.sections.append((f"{lab.name} {name}", lines))
    return report


@pytest.fixture(scope="session")
def give_web(tmp_path_factory: pytest.TempPathFactory) -> Callable[[TestLab], None]:
    """Puts the image `web` into a lab's registry. Only the first call builds it; the others copy the registry's data."""
    kept = tmp_path_factory.mktemp("registry") / "data"

    def give(lab: TestLab) -> None:
        data = lab.layout.state_directory / "registry" / "data"
        if kept.exists():
            shutil.copytree(kept, data, dirs_exist_ok=True)
        else:
            lab.build_web()
            shutil.copytree(data, kept)

    return give


@pytest.fixture(scope="session")
def session_lab(request: pytest.FixtureRequest, give_web: Callable[[TestLab], None]) -> Iterator[TestLab]:
    name = f"t{os.getpid()}"
    before = inventory.take(name)
    try:
        layout = asyncio.run(labs.up(name, 3, 2, print))
        running = TestLab(layout)
        give_web(running)
        running.swarmctl("image", "pull", "--quiet", "web")  # if another lab built it, only the registry has it
        yield running
    finally:
        kept = request.config.getoption("--keep-lab") and request.session.testsfailed > 0
        if not kept:
            asyncio.run(labs.down(name, print))
    if kept:
        print(f"lab {name} is kept; remove it with `swarmctl lab down --name {name}`")
        return
    left = inventory.take(name).added_since(before)
    assert not left, f"`lab down` left behind: {left}"


@pytest.fixture
def lab(session_lab: TestLab) -> Iterator[TestLab]:
    """The shared lab. All hosts are ready before the test, and the lab is cleaned up after it."""
    session_lab.wait_ready()
    before = inventory.take(session_lab.name)
    yield session_lab
    for host in session_lab.layout.hosts:
        session_lab.start(host.name)
        session_lab.heal(host.name)
    session_lab.wait_ready()
    eventually(session_lab.managers_answer, timeout=60)
    session_lab.remove_services()
    for network in session_lab.json("network", "ls"):
        if network["spec"]["name"] not in ("default", "ingress"):
            session_lab.swarmctl("network", "rm", network["spec"]["name"])
    session_lab.swarmctl("volume", "prune", "--all", "--force")
    if kept_aside := session_lab.swarmctl("volume", "ls", "--quiet", "--filter", "name=.before-").split():
        session_lab.swarmctl("volume", "rm", *kept_aside)
    for name, node in session_lab.nodes().items():
        if node["spec"]["availability"] not in (None, "active"):
            session_lab.swarmctl("node", "update", "--availability", "active", name)

    def clean() -> bool:
        left = inventory.take(session_lab.name).added_since(before)
        assert not left, f"left behind: {left}"
        return True

    eventually(clean, timeout=30, period=0.5)


@pytest.fixture
def own_lab(give_web: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """A lab with three managers and a worker for a single test, which may destroy them."""
    name = f"m{os.getpid()}-{next(_numbers)}"
    before = inventory.take(name)
    try:
        lab = TestLab(asyncio.run(labs.up(name, 3, 1, print)))
        give_web(lab)
        yield lab
    finally:
        asyncio.run(labs.down(name, print))
    left = inventory.take(name).added_since(before)
    assert not left, f"`lab down` left behind: {left}"


@pytest.fixture(scope="session")
def examples(session_lab: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of compose-examples. The lab has the image that they start from."""
    directory = tmp_path_factory.mktemp("examples")
    subprocess.run(["cp", "-r", f"{Path(__file__).parents[2]}/compose-examples/.", directory], check=True)
    archive = directory / "base.tar"
    with archive.open("wb") as stream:
        subprocess.run([directory / "base/make"], stdout=stream, check=True, timeout=300)
    session_lab.swarmctl("image", "import", "--quiet", str(archive), "examples", timeout=180)
    return directory
