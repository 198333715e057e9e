"""What `service move` says if the move does not end well."""

from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.cli.commands.service import move
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.core.volumes.primary_nodes import set_primary
from tests.support.managers.api import ServedApi
from tests.support.snapshots.volumes import node, service, volume


@pytest.mark.parametrize(
    ("lost", "said"),
    [
        ("n1", "because its node w1 is down"),
        ("n2", "keeps running where it was; w2 is down"),
        ("", "the move continues"),
    ],
)
def test_an_interrupted_move_says_what_the_service_does_now(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, lost: str, said: str
) -> None:
    def interrupt(_: float) -> None:
        if not lost:
            raise KeyboardInterrupt
        down, given_up = copy_of(served.api.snapshot.nodes[lost]), copy_of(served.api.snapshot.table(kinds.VOLUME)["v"])
        down.status.state, given_up.home.next_node_id = types.NODE_STATE_DOWN, ""
        served.commit([Update(down), Update(given_up)])

    monkeypatch.setattr(move, "time", SimpleNamespace(sleep=interrupt, monotonic=lambda: 0.0))
    monkeypatch.setattr(move, "summary_of", lambda *_: SimpleNamespace(nodes=()))
    nodes = [node(1), node(2)]
    for number, each in enumerate(nodes, 2):
        each.number, each.description.hostname = number, each.spec.name
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(each) for each in (*nodes, service(), volume())])
        assert main.run(["--host", served.host, "service", "move", "db", "w2"]) != 0
    assert said in capsys.readouterr().err


def test_a_redirected_move_says_where_the_volume_goes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def redirect(_: float) -> None:
        assert main.run(["--host", served.host, "service", "move", "--detach", "db", "w3"]) == 0

    monkeypatch.setattr(move, "time", SimpleNamespace(sleep=redirect, monotonic=lambda: 0.0))
    monkeypatch.setattr(move, "summary_of", lambda *_: SimpleNamespace(nodes=()))
    nodes = [node(1), node(2), node(3)]
    for number, each in enumerate(nodes, 2):
        each.number, each.description.hostname = number, each.spec.name
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(each) for each in (*nodes, service(), volume())])
        assert main.run(["--host", served.host, "service", "move", "db", "w2"]) == 4
    assert "sent volume data to w3" in capsys.readouterr().err


def test_a_move_shows_its_comparison_and_what_that_found(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def advance(_: float) -> None:
        data = copy_of(served.api.snapshot.table(kinds.VOLUME)["v"])
        if next(polls):
            set_primary(served.api.snapshot, data, "n2", 2000.0)
            served.commit([Update(data)])

    polls, kept = count(), "data.before-2027-01-01T000000"
    monkeypatch.setattr(move, "time", SimpleNamespace(sleep=advance, monotonic=lambda: 0.0))
    monkeypatch.setattr(move, "summary_of", lambda *_: SimpleNamespace(nodes=()))
    monkeypatch.setattr(move.wait, "wait", lambda *_, **__: None)
    source, target = node(1), node(2, copy_at=1000)
    source.number, target.number = 2, 3
    source.description.volumes.add(name="data", generation=1, size_bytes=4000, compared_bytes=1000)
    target.description.used_volumes.add(name=kept, differing_files=True)
    found = types.CopyComparison(differing=2, found=2, example="base/1")
    target.description.volumes[0].comparison.CopyFrom(found)
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(each) for each in (source, target, service(), volume())])
        assert main.run(["--host", served.host, "service", "move", "db", "w2"]) == 0
    said = " ".join(capsys.readouterr().err.split())
    assert "volume data: 1kB compared, of 4kB; sending 2 files again" in said
    assert f"on w2 in 2 files, such as “base/1”; that node keeps the copy's versions in {kept}" in said
