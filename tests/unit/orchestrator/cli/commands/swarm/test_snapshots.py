"""What `swarm snapshot` says of what it saved, found and restored."""

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node

from orchestrator.cli.commands.swarm import snapshots
from tests.support.cli.scripted import Result, Script
from tests.support.image_archives import SmallImage, classic_archive

Run = Callable[..., Result]
NAMES = control.SnapshotChunk(own_images=["api:1", "web:1"])
LEFT_OUT = control.SnapshotChunk(own_images=NAMES.own_images, left_out=["image api:1 was not saved"])


def test_a_member_gives_up_its_state_only_on_request(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState(state="active", node_id="m1")
    script.answers["Restore"] = node.RestoreResponse(index=7, services=1, node_id="m1")
    refused = swarmctl("swarm", "snapshot", "restore", "/tmp/file")
    assert refused.code == 10  # the same request is right on another host
    assert not script.asked("Restore")
    done = swarmctl("swarm", "snapshot", "restore", "--force", "/tmp/file")
    assert (
        done.out
        == "Restored the swarm with 1 service, up to entry 7 of its log. This host is its manager, with the id m1.\n"
    )
    assert "are valid again" in done.err and "`swarmctl swarm ca --rotate`" in done.err
    assert "user" not in done.err


def test_a_restore_says_how_users_log_in_again(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState()
    script.answers["Restore"] = node.RestoreResponse(users=["ann", "cat"], providers=["okta"])
    said = swarmctl("swarm", "snapshot", "restore", "/tmp/file").err
    assert "have ended: ann, cat." in said and "swarmctl user invite" in said and ": okta." in said


def test_a_snapshot_whose_sending_broke_is_of_one_manager_only(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """`swarm snapshot save` failed, and called the snapshot damaged, where the leader was lost while it was sent: what the next
    one sent from its beginning was put behind the part that had come."""
    script.answers["SaveSnapshot"] = lambda _: (
        [control.SnapshotChunk(data=b"half, longer"), Unavailable("the leader was lost")]
        if len(script.asked("SaveSnapshot")) == 1
        else [control.SnapshotChunk(data=b"the whole")]
    )
    monkeypatch.setattr(snapshots, "read", lambda file: {"services": 1, "nodes": 1, "index": 7})
    saved = tmp_path / "saved"
    assert swarmctl("swarm", "snapshot", "save", str(saved)).code == 0
    assert saved.read_bytes() == b"the whole"


def test_what_a_snapshot_holds_is_counted_in_words(
    swarmctl: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    held: dict[str, Any] = {"services": 1, "tasks": 3, "nodes": 1, "networks": 2, "managers": [], "state_bytes": 9}
    held |= {"cluster_name": "default", "cluster_id": "c", "epoch": 1, "feature_level": 10, "index": 7, "term": 2}
    monkeypatch.setattr(snapshots, "read", lambda file: held)
    lines = swarmctl("swarm", "snapshot", "inspect", str(tmp_path / "file")).lines
    assert lines[-1] == "Objects:   1 service, 3 tasks, 1 node, 2 networks"


@pytest.fixture
def save(script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Callable[..., Any]:
    """Saves a swarm whose manager ends the images with `last`. Returns the result, and the files by name."""
    monkeypatch.setattr(snapshots, "read", lambda file: {"services": 1, "nodes": 1, "index": 7})

    def run(*flags: str, last: object = NAMES) -> tuple[Result, dict[str, bytes]]:
        state, images = control.SnapshotChunk(data=b"state"), control.SnapshotChunk(images=b"web")
        script.answers["SaveSnapshot"] = lambda request: [state, images, last] if request.images else [state, NAMES]
        done = swarmctl("swarm", "snapshot", "save", *flags, str(tmp_path / "saved"))
        return done, {path.name: path.read_bytes() for path in tmp_path.glob("*saved*")}

    return run


@pytest.mark.parametrize("flags", [(), ("--images",)])
def test_a_snapshot_has_the_images(save: Callable[..., Any], flags: tuple[str, ...]) -> None:
    done, files = save(*flags)
    assert (done.code, done.err, files) == (0, "", {"saved": b"state", "saved.images": b"web"})


def test_images_can_be_left_out(save: Callable[..., Any]) -> None:
    done, files = save("--no-images")
    assert (done.code, files) == (0, {"saved": b"state"}) and "only nodes have the images api:1" in done.err


def test_a_missing_image_fails_the_command_but_the_rest_is_saved(save: Callable[..., Any]) -> None:
    done, files = save(last=LEFT_OUT)
    assert done.code == 10 and "not complete:\nimage api:1 was not saved" in done.err
    assert files == {"saved": b"state", "saved.images": b"web"}


def test_a_broken_layer_does_not_cost_the_state(save: Callable[..., Any]) -> None:
    done, files = save(last=FailedPrecondition("the layer 12ab cannot be saved"))
    assert (done.code, files) == (10, {"saved": b"state"}) and "the layer 12ab" in done.err


def test_a_lack_of_room_does_not_cost_the_state(save: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=1000, free=42))
    done, files = save()
    assert (done.code, files) == (10, {"saved": b"state"}) and "has too little room" in done.err


@pytest.mark.parametrize(("last", "code", "kept"), [(NAMES, 0, b"web"), (LEFT_OUT, 10, b"earlier")])
def test_the_images_of_a_removed_snapshot_give_way_only_to_complete_ones(
    save: Callable[..., Any], tmp_path: Path, last: object, code: int, kept: bytes
) -> None:
    (tmp_path / "saved.images").write_bytes(b"earlier")
    done, files = save(last=last)
    assert (done.code, files) == (code, {"saved": b"state", "saved.images": kept})


def test_damaged_images_stop_a_restore_before_it_begins(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    script.answers["GetState"] = node.LocalState(state="inactive")
    script.answers["CheckRestore"] = node.RestoreResponse()
    (tmp_path / "saved.images").write_bytes(b"half")
    done = swarmctl("swarm", "snapshot", "restore", str(tmp_path / "saved"))
    assert done.code and "Nothing was restored" in done.err and not script.asked("Restore")


def test_a_host_that_cannot_restore_loads_no_images(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    script.answers["GetState"] = node.LocalState(state="inactive")
    script.answers["CheckRestore"] = InvalidArgument("this host has no default route")
    (tmp_path / "saved.images").write_bytes(classic_archive({"web:latest": SmallImage([b"app"])}))
    done = swarmctl("swarm", "snapshot", "restore", str(tmp_path / "saved"))
    assert done.code == 2 and "no default route" in done.err
    assert [method for method, _ in script.requests] == ["GetState", "CheckRestore"]
