"""Labs for the cluster tests. Most tests share one lab with 3 managers and 2 workers, which is built on first use.

A shard runs several pytest workers, and each has its own shared lab. So whatever a test creates on the machine needs a
name that is unique to its process. A test with the marker `exclusive` runs alone, and with the default heartbeat period.

A test fails if a daemon of its labs logs a traceback or an error of asyncio, unless the marker `logs_error` expects that.
It also fails if a host sends a packet for a task outside the tunnels (`tests.support.strays`).
"""

import os
import re
import shutil
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from swarm.host.mount_table import mount_points

from agent.host import mounting
from agent.network.host.forwarding import IPV4, Forwarding
from agent.network.kernel.nft import NftContexts
from orchestrator.lab.outside import forwarding
from tests.support import daemon_logs
from tests.support.examples import EXAMPLES, base_image
from tests.support.lab import TestLab, kept, temporary_lab
from tests.support.shared_lab import SharedLab

LOG_LINES = 40  # for each daemon of each host
FAILED = pytest.StashKey[bool]()


@pytest.fixture(scope="session", autouse=True)
def _forwarding_as_before(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Tests that build in the machine's own namespace turn its IP forwarding on. A shard's workers cannot undo that,
    because another one may still need it."""
    if forwarding.is_on() or "PYTEST_XDIST_WORKER" in os.environ:
        yield
        return
    with closing(NftContexts()) as contexts:
        of_machine = Forwarding(tmp_path_factory.mktemp("forwarding"), contexts)
        of_machine.enable(IPV4)
        yield
        of_machine.release()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """An essential test with the parameter `thorough` runs twice: in the gate without its long steps, and in its shard."""
    if "thorough" in metafunc.fixturenames:
        metafunc.parametrize(
            "thorough", [False, True] if metafunc.definition.get_closest_marker("essential") else [True]
        )


@pytest.hookimpl(tryfirst=True)  # before `-m` and xdist read the markers
def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Marks the tests in tests/cluster, and arranges them for several workers.

    A worker gets whole files, and all tests that need one of the slow fixtures `examples`, `shared_site` and `scene`.
    Files that do not use the shared lab come first: the longest tests are among them, and one that started last would
    keep the other workers idle.
    """
    here = Path(__file__).parent
    ours = [item for item in items if item.path.is_relative_to(here)]
    for item in ours:
        item.add_marker(pytest.mark.cluster)
        slow = [name for name in ("examples", "shared_site", "scene") if name in item.fixturenames]
        item.add_marker(pytest.mark.xdist_group(slow[0] if slow else item.path.stem))
    sharing = {item.path for item in ours if "shared_lab" in item.fixturenames}
    items.sort(key=lambda item: (item.path in sharing, item.path.parent != here / "servers"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the last log lines of the lab's daemons to the report of a failed test, because the lab is removed
    afterwards."""
    report = yield
    if report.failed:
        item.stash[FAILED] = True
        used: dict[str, object] = getattr(item, "funcargs", {})
        for lab in {id(value): value for value in used.values() if isinstance(value, TestLab)}.values():
            for name, lines in lab.log_tails(LOG_LINES).items():
                report.sections.append((f"{lab.name} {name}", lines))
            if item.config.getoption("--keep-lab") and report.when == "call":
                kept.add(lab.name)
                report.sections.append(("kept lab", f"remove it with `swarmctl lab down --name {lab.name}`"))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
    with daemon_logs.owned_by("" if fixturedef.scope == "function" else fixturedef.argname):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Function) -> Generator[None]:
    try:
        yield
    finally:
        expected = [pattern for marker in item.iter_markers("logs_error") for pattern in marker.args]
        logged = daemon_logs.new_errors(item.fixturenames)
        errors = [error for error in logged if not any(re.search(one, error) for one in expected)]
        if errors:
            pytest.fail("the labs had errors:\n" + "\n".join(errors), pytrace=False)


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
def shared_lab(provide_web_image: Callable[[TestLab], None]) -> Iterator[SharedLab]:
    def prepare(lab: TestLab) -> None:
        provide_web_image(lab)
        lab.swarmctl("image", "pull", "--quiet", "web")  # if another lab built it, only the registry has it

    shared = SharedLab(prepare)
    yield shared
    shared.discard()


@pytest.fixture
def lab(request: pytest.FixtureRequest, shared_lab: SharedLab) -> Iterator[TestLab]:
    """The shared lab. All hosts are ready before the test, and the lab is reset after it."""
    with daemon_logs.owned_by("shared_lab"):
        lab = shared_lab.get()
    yield _for_test(request.node, lab)
    if FAILED in request.node.stash:
        shared_lab.discard()
    else:
        shared_lab.reset()


@pytest.fixture
def own_lab(request: pytest.FixtureRequest, provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """A lab with three managers and a worker for a single test, which may destroy them."""
    with temporary_lab(3, 1) as lab:
        provide_web_image(lab)
        yield _for_test(request.node, lab)


def _for_test(item: pytest.Item, lab: TestLab) -> TestLab:
    if item.get_closest_marker("exclusive"):
        lab.use_default_heartbeat()
    return lab


@pytest.fixture
def examples(lab: TestLab, shared_lab: SharedLab, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of compose-examples. The lab has the image that they start from."""
    if lab.run("image", "inspect", "examples").returncode:
        lab.swarmctl("image", "import", "--quiet", str(base_image()), "examples", timeout=180)
        shared_lab.keep_images()
    return shutil.copytree(EXAMPLES, tmp_path_factory.mktemp("examples"), symlinks=True, dirs_exist_ok=True)


@pytest.fixture
def base() -> Iterator[Path]:
    """A short path on a disk that supports overlays. Everything is unmounted and removed afterwards."""
    path = Path(f"/tmp/swimg-{os.getpid()}-{uuid.uuid4().hex[:6]}")
    path.mkdir()
    yield path
    points = mount_points(path)
    for point in sorted(points, key=lambda point: len(point.parts), reverse=True):
        mounting.unmount(point)
    shutil.rmtree(path)
