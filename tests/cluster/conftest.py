"""Labs for the cluster tests. Most tests share one lab with 3 managers and 2 workers, which is built on first use.

`./dev test` runs two pytest workers, and each has its own shared lab. So whatever a test creates on the machine needs a
name that is unique to its process. A test that needs all CPUs has the marker `exclusive`, and runs alone.

Before and after each test, a fixture lists what the lab has created on the machine. It removes the test's services,
networks and volumes, and fails if anything else is left.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import uuid
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest

from agent.host import mounting
from orchestrator.lab import lab as labs
from tests.support import inventory
from tests.support.lab import TestLab, temporary_lab
from tests.support.waiting import eventually

LOG_LINES = 40  # for each daemon of each host


@pytest.hookimpl(tryfirst=True)  # before `-m` and xdist read the markers
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Marks the tests in tests/cluster, and arranges them for several workers.

    A worker gets whole files, and all tests that need one of the slow fixtures `examples` and `shared_site`. Files that
    do not use the shared lab come first: the longest tests are among them, and one that started last would keep the
    other worker idle. The tests on servers are the last of these, because `./dev test` builds their images meanwhile.
    """
    here = Path(__file__).parent
    ours = [item for item in items if item.path.is_relative_to(here)]
    for item in ours:
        item.add_marker(pytest.mark.cluster)
        slow = [name for name in ("examples", "shared_site") if name in item.fixturenames]
        item.add_marker(pytest.mark.xdist_group(slow[0] if slow else item.path.stem))
    sharing = {item.path for item in ours if "session_lab" in item.fixturenames}
    items.sort(key=lambda item: (item.path in sharing, item.path.parent == here / "servers"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the last log lines of the lab's daemons to the report of a failed test, because the lab is removed
    afterwards."""
    report = yield
    if report.failed:
        used: dict[str, object] = getattr(item, "funcargs", {})
        for lab in {id(value): value for value in used.values() if isinstance(value, TestLab)}.values():
            for name, lines in lab.log_tails(LOG_LINES).items():
                report.sections.append((f"{lab.name} {name}", lines))
    return report


@pytest.fixture(scope="session")
def provide_web_image(tmp_path_factory: pytest.TempPathFactory) -> Callable[[TestLab], None]:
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
def session_lab(request: pytest.FixtureRequest, provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    name = f"t{os.getpid()}"
    try:
        layout = asyncio.run(labs.up(name, 3, 2, print))
        running = TestLab(layout)
        provide_web_image(running)
        running.swarmctl("image", "pull", "--quiet", "web")  # if another lab built it, only the registry has it
        yield running
    finally:
        kept = request.config.getoption("--keep-lab") and request.session.testsfailed > 0
        if not kept:
            asyncio.run(labs.down(name, print))
    if kept:
        print(f"lab {name} is kept; remove it with `swarmctl lab down --name {name}`")
        return
    inventory.assert_gone(name)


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
    eventually(session_lab.managers_reachable, timeout=60)
    session_lab.reset()

    def clean() -> bool:
        left = inventory.take(session_lab.name).added_since(before)
        assert not left, f"left behind: {left}"
        return True

    eventually(clean, timeout=30, period=0.5)


@pytest.fixture
def own_lab(provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """A lab with three managers and a worker for a single test, which may destroy them."""
    with temporary_lab(3, 1) as lab:
        provide_web_image(lab)
        yield lab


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


@pytest.fixture
def base() -> Iterator[Path]:
    """A short path on a disk that supports overlays. Everything is unmounted and removed afterwards."""
    path = Path(f"/tmp/swimg-{os.getpid()}-{uuid.uuid4().hex[:6]}")
    path.mkdir()
    yield path
    points = mounting.mount_points(Path("/proc/self/mountinfo").read_text(), path)
    for point in sorted(points, key=lambda point: len(point.parts), reverse=True):
        mounting.unmount(point)
    shutil.rmtree(path)
