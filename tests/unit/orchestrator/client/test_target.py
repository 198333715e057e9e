"""Which endpoints the flags and the labs on this machine select."""

from pathlib import Path

import pytest
from swarm.basics.errors import (
    InvalidArgument,
    NotFound,
)

from orchestrator.client import contexts
from orchestrator.client.target import Target


def lab(tmp_path: Path, *names: str, roles: str = "manager") -> Path:
    import json

    directory = tmp_path / "labs"
    nodes = []
    for name in names:
        run = directory / "default" / name
        run.mkdir(parents=True)
        (run / "swarmd.sock").touch()
        if not name.startswith("w"):
            (run / "control.sock").touch()
        role = "manager" if name.startswith("m") else "worker"
        nodes.append({"name": name, "role": role, "run_dir": str(run), "address": ""})
    (directory / "default" / "lab.json").write_text(json.dumps({"name": "default", "nodes": nodes}))
    return directory


def test_a_lab_offers_every_manager(tmp_path: Path) -> None:
    labs = lab(tmp_path, "w1", "p1", "m1", "m2")
    places = Target().find(run_directory=tmp_path / "none", lab_directory=labs)
    assert [one.name for one in places.control] == ["m1", "m2", "p1"]  # p1 was promoted
    assert [one.name for one in places.daemons] == ["m1", "m2", "w1", "p1"]
    one = Target(node="m2").find(lab_directory=labs)
    assert [endpoint.name for endpoint in one.control] == ["m2"]


def test_this_host_comes_before_a_lab(tmp_path: Path) -> None:
    run = tmp_path / "run"
    run.mkdir()
    (run / "swarmd.sock").touch()
    places = Target().find(run_directory=run, lab_directory=lab(tmp_path, "m1"))
    assert [one.name for one in places.daemons] == ["this host"]
    assert not places.control


@pytest.mark.parametrize(
    ("target", "kind", "sentence"),
    [
        (Target(host="10.0.0.1:2378"), InvalidArgument, "certificate"),
        (Target(host="unix://control.sock"), InvalidArgument, "slash"),
        (Target(host="10.0.0.1:port", tls="/t"), InvalidArgument, "HOST:PORT"),
        (Target(host=",", tls="/t"), InvalidArgument, "names no manager"),
        (Target(host="a:1", node="m1"), InvalidArgument, "exclude"),
        (Target(lab="other"), NotFound, "lab up"),
        (Target(node="m9"), NotFound, "its hosts are m1"),
    ],
)
def test_bad_targets_say_what_to_do(tmp_path: Path, target: Target, kind: type[Exception], sentence: str) -> None:
    with pytest.raises(kind, match=sentence):
        target.find(run_directory=tmp_path, lab_directory=lab(tmp_path, "m1"))


def test_addresses_get_the_port_and_may_be_several() -> None:
    places = Target(host="10.0.0.1,[fd00::1]:99, fd00::2", tls="/t").find()
    assert [one.address for one in places.control] == ["10.0.0.1:2378", "[fd00::1]:99", "[fd00::2]:2378"]


def test_node_with_servers_says_how_to_reach_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    contexts.write("shop", contexts.Context(host="ssh://root@a"))
    with pytest.raises(InvalidArgument, match="--host ssh://USER@HOST"):
        Target(context="shop", node="b").find()
