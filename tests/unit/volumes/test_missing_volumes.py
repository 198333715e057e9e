"""A node that has lost the files of a volume creates no empty one until the operator says so."""

import shutil
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import FRESH_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from agent.volumes.store import SwarmHooks
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.objects.task_table import MAX_ERROR, TaskLine, task_row
from orchestrator.core.store import Snapshot, Update
from orchestrator.core.volumes.waits import why_waits_for_missing_files
from tests.support.volumes.two_nodes import STANDALONE, Swarm, mounting, swarm

__all__ = ["swarm"]


def lose_the_disk(swarm: Swarm) -> Path:
    """w1 loses its volume `data`, and reports that. Returns where the files are now."""
    volumes = swarm.make("w1", "data").parent
    away = volumes.rename(volumes.with_name("away"))
    node = swarm.api.call("GetNode", control.GetRequest(reference="w1")).node
    node.description.missing_volumes.extend(swarm.nodes["w1"].lost_volumes())
    assert node.description.missing_volumes == ["data"]
    swarm.api.run(swarm.api.api.transactions.commit([Update(node)]))
    return away


@pytest.mark.parametrize("container", ["t1", STANDALONE])
def test_no_container_gets_an_empty_volume_until_the_files_are_back(swarm: Swarm, container: str) -> None:
    away = lose_the_disk(swarm)
    with pytest.raises(FailedPrecondition, match="data is missing on this node"):
        swarm.make("w1", "data", container)
    shutil.copytree(away, away.with_name("volumes"), dirs_exist_ok=True)
    assert not swarm.nodes["w1"].lost_volumes()
    swarm.make("w1", "data", container)


def test_the_list_says_where_a_volume_is_missing(swarm: Swarm) -> None:
    away = lose_the_disk(swarm)
    assert b"w1 (missing)" in swarm.run("volume", "ls").output
    away.rename(away.with_name("volumes"))
    assert b"missing" not in swarm.run("volume", "ls").output


@pytest.mark.parametrize(("node", "command"), [("n7", "swarmctl volume rm --node n7"), ("", "docker volume rm")])
def test_the_agent_names_a_command_that_can_be_pasted(swarm: Swarm, node: str, command: str) -> None:
    lose_the_disk(swarm)
    swarm.nodes["w1"].swarm = SwarmHooks(node)
    with pytest.raises(FailedPrecondition, match=f"start empty: {command} data$"):
        swarm.make("w1", "data")


@pytest.mark.parametrize("words", ["rm --node w1 data", "rm data", "prune --all --force"])
def test_a_missing_volume_starts_empty_after_it_was_removed(swarm: Swarm, words: str) -> None:
    lose_the_disk(swarm)
    assert swarm.run("volume", *words.split()).code == 0
    assert not swarm.nodes["w1"].lost_volumes()
    assert swarm.make("w1", "data").is_dir()


def test_a_missing_volume_can_be_restored(swarm: Swarm) -> None:
    (swarm.make("m1", "data") / "rows").write_text("602")
    archive = swarm.run("volume", "backup", "data").output
    lose_the_disk(swarm)
    assert swarm.run("volume", "restore", "--node", "w1", "data", stdin=archive).code == 0
    assert (swarm.make("w1", "data") / "rows").read_text() == "602"


def test_removed_volumes_caches_and_unused_volumes_are_not_reported_missing(swarm: Swarm) -> None:
    node = swarm.nodes["w1"]
    swarm.make("w1", "removed")
    assert swarm.run("volume", "rm", "removed").code == 0
    swarm.api.run(node.provide("t1", types.VolumeSpec(name="cache", labels={FRESH_LABEL: "true"}), None))
    swarm.api.run(node.provide("t1", types.VolumeSpec(name="anonymous.t1.0"), None))
    shutil.rmtree(swarm.make("w1", "by-hand", STANDALONE).parent)
    assert not node.lost_volumes()


def test_a_missing_volume_that_has_become_a_cache_starts_empty(swarm: Swarm) -> None:
    lose_the_disk(swarm)
    swarm.api.run(swarm.nodes["w1"].provide("t1", types.VolumeSpec(name="data", labels={FRESH_LABEL: "true"}), None))
    assert not swarm.nodes["w1"].lost_volumes()


def test_service_ps_shows_a_long_reason_whole() -> None:
    waiting, spec, primary = (
        types.Task(slot=1),
        mounting("db", "d" * 150).task,
        types.Node(spec=types.NodeSpec(name="w1")),
    )
    primary.description.missing_volumes.append("d" * 150)
    waiting.desired_state, waiting.status.state = types.TASK_STATE_RUNNING, types.TASK_STATE_PENDING
    waiting.status.cause = types.TASK_CAUSE_AWAITS_DATA
    waiting.status.message = why_waits_for_missing_files(Snapshot(), waiting, spec, primary).message
    row = task_row(TaskLine(waiting, control.TaskNames(), history=False), True, 0.0)
    assert len(waiting.status.message) > MAX_ERROR
    assert Cell(waiting.status.message, "red") in row
