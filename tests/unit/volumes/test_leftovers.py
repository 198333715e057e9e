"""What moves have left behind makes one note, whose advice removes exactly that."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding

from orchestrator.api.volumes.on_nodes import NodeVolumes
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.findings.storage.volumes import volume_findings
from tests.support.volumes.two_nodes import Swarm, swarm

__all__ = ["swarm"]


def moved(swarm: Swarm, name: str, source: str, target: str, *, compared: bool = True, branch: int = 1) -> list[Path]:
    """Returns the old directory and the new one. With another `branch`, the old one has writes of its own."""
    changes = [Create(types.Volume(id=name, spec={"name": name}, home={"node_id": target, "generation": 2}))]
    for node_id, number, tip in ((source, 1, branch), (target, 2, 1)):
        node = copy_of(swarm.api.api.store.snapshot().nodes[node_id])
        node.status.state = types.NODE_STATE_READY
        node.description.used_volumes.add(name=name, size_bytes=1 << 20)
        version = {"branches": [{"id": tip, "position": number}], "term": {"series": 1, "number": number}}
        node.description.contents.add(name=name, version=version, compared=compared)
        changes.append(Update(node))
    swarm.api.commit(changes)
    return [swarm.make(source, name), swarm.make(target, name)]


def notes(swarm: Swarm) -> list[Finding]:
    return list(volume_findings(swarm.api.api.store.snapshot(), 0.0))


def test_many_moves_make_one_note_and_one_command_removes_what_they_left(swarm: Swarm) -> None:
    pairs = [moved(swarm, f"user-{number}", *(("w1", "m1") if number else ("m1", "w1"))) for number in range(4)]
    kept = [*moved(swarm, "waits", "w1", "m1", compared=False), swarm.make("w1", "anonymous.x")]
    (note,) = notes(swarm)
    assert (note.name, note.kind, note.severity) == ("user-0", "other-contents", "note")
    assert note.problem.startswith("and 4 more left older contents on host1, w1 (5MiB); 1 of them can be removed only")
    kept += moved(swarm, "diverged", "w1", "m1", branch=2)
    assert [each.name for each in notes(swarm)] == ["diverged", "user-0"]

    done = swarm.run(*note.advice.partition("swarmctl ")[2].split(), "--force")
    assert done.code == 0 and b"user-0 (only its older contents on host1)" in done.output
    assert [(old.exists(), new.exists()) for old, new in pairs] == [(False, True)] * 4
    assert all(each.exists() for each in kept)


def test_a_plain_prune_keeps_a_leftover_and_its_note_names_the_node(swarm: Swarm) -> None:
    old, _ = moved(swarm, "data", "w1", "m1")
    assert notes(swarm)[0].advice.endswith("swarmctl volume rm --node w1 data")
    assert swarm.run("volume", "prune", "--force").code == 0 and old.exists()


def test_a_leftover_stays_if_the_volume_was_lost_since_the_question(swarm: Swarm) -> None:
    old, _ = moved(swarm, "data", "m1", "w1")
    primary = copy_of(swarm.api.api.store.snapshot().nodes["w1"])
    primary.status.state = types.NODE_STATE_DOWN
    swarm.api.commit([Update(primary)])
    request = control.RemoveVolumeRequest(name="data", node="m1", leftover=True)
    with pytest.raises(FailedPrecondition, match="no longer a leftover"):
        swarm.api.run(NodeVolumes(Mock()).removed(swarm.api.api.store.snapshot(), request))
    assert old.exists()


def test_a_moved_volume_that_nothing_uses_is_not_listed_as_in_use(swarm: Swarm) -> None:
    moved(swarm, "data", "w1", "m1")
    listed = swarm.run("volume", "ls").output
    assert b"host1 (current), w1 (used " in listed and b"in use" not in listed


def test_a_long_name_is_listed_whole(swarm: Swarm) -> None:
    name = "shop_redis.1.anonymous-b0u1zbs451t3wmp7yxo68j7q8-bd4741-89hjhp8d.before-2030-01-31T120000"
    swarm.make("w1", name)
    assert name.encode() in swarm.run("volume", "ls").output.split()
