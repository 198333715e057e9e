"""Which files an uninstallation removes. tests/cluster/servers/test_package.py has the kernel's objects."""

import re
import socket
from pathlib import Path

import pytest

import agent
from agent.node.options import Options
from agent.removal import files


@pytest.fixture(autouse=True)
def own_buildah_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "_BUILDAH", tmp_path / "containers")


def make(top: Path, *names: str) -> None:
    for name in names:
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).touch()


def left(top: Path) -> list[str]:
    return sorted(str(path.relative_to(top)) for path in top.rglob("*") if not path.is_dir())


async def test_volumes_stay_until_the_user_asks_and_other_files_always(tmp_path: Path) -> None:
    make(tmp_path, "state/node.json", "state/images/a", "state/volumes/data/a", "state/monday.snapshot", "swarm/a.pid")
    make(tmp_path, "state/trash/old/a", "state/volumes/.trash/old/a")
    options = Options(state=tmp_path / "state", run=tmp_path / "swarm")
    for _ in range(2):
        notes = await files.remove(options, volumes=False)
        assert left(tmp_path) == ["state/monday.snapshot", "state/volumes/data/a"]
        assert f"stay in {tmp_path}/state/volumes" in notes[0]
    assert await files.remove(options, volumes=True) == [f"These stay in {tmp_path}/state: monday.snapshot."]
    assert left(tmp_path) == ["state/monday.snapshot"]


@pytest.mark.slow
async def test_all_that_the_source_puts_into_the_state_directory_goes(tmp_path: Path) -> None:
    names = set()
    for source in map(Path.read_text, Path(agent.__file__).parent.rglob("*.py")):
        constants = dict(re.findall(r'^(\w+) = "(.*?)"', source, re.MULTILINE))
        for text, constant in re.findall(r'\bstate(?:_dir)? / (?:"(.*?)"|([A-Z_]+))', source):
            names.add(text or constants[constant])
    assert names > {"images", "node.json"}
    make(tmp_path / "state", *names)
    assert await files.remove(Options(state=tmp_path / "state", run=tmp_path / "swarm"), volumes=True) == []


async def test_a_run_directory_that_holds_the_volumes_stays(tmp_path: Path) -> None:
    make(tmp_path, "swarm/state/volumes/data/a")
    await files.remove(Options(state=tmp_path / "swarm/state", run=tmp_path / "swarm"), volumes=False)
    assert left(tmp_path) == ["swarm/state/volumes/data/a"]


async def test_a_socket_stays_while_another_daemon_serves_it(tmp_path: Path) -> None:
    options = Options(state=tmp_path / "state", run=tmp_path / "swarm", docker_socket=tmp_path / "d")
    with socket.socket(socket.AF_UNIX) as docker:
        docker.bind(str(options.docker_socket))
        docker.listen()
        await files.remove(options, volumes=False)
        assert left(tmp_path) == ["d"]
    await files.remove(options, volumes=False)
    assert left(tmp_path) == []
