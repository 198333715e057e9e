"""Unused copies of volumes are listed and pruned, unless they may be all that is left."""

import asyncio
import shutil
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from agent.volumes.copies import VolumeMetadata, write_metadata
from agent.volumes.replication.generations import unused_name_for_replaced_files
from agent.volumes.store import SwarmHooks
from orchestrator.core.store import Create
from tests.support.volumes.two_nodes import STANDALONE, Swarm, swarm

__all__ = ["swarm"]


def declare(swarm: Swarm, *copies: str, next_node_id: str = "") -> Path:
    """The volume `data` is on m1, in its second generation. Returns its directory."""
    data = types.Volume(id="v", spec=types.VolumeSpec(name="data"))
    data.home.CopyFrom(types.VolumeHome(node_id="m1", generation=2, next_node_id=next_node_id))
    data.copies.extend(types.VolumeCopy(node_id=node) for node in copies)
    swarm.api.commit([Create(data)])
    return swarm.make("m1", "data")


def leave_copy(swarm: Swarm, generation: int | None = 2) -> Path:
    """Gives w1 a copy of `data`; without a generation, only a part of one. Returns its file."""
    content = swarm.nodes["w1"].copies.complete_directory("data")
    content.mkdir(parents=True)
    (content / "rows").write_bytes(bytes(1_000_000))
    if generation is not None:
        write_metadata(content.with_name("about"), VolumeMetadata(volume="data", volume_id="v", generation=generation))
    return content / "rows"


@pytest.mark.parametrize("generation", [2, None])
def test_prune_removes_an_unused_copy_and_nothing_beside_it(swarm: Swarm, generation: int | None) -> None:
    primary, rows, earlier = declare(swarm), leave_copy(swarm, generation), swarm.make("w1", "data")
    assert b"; unused copy)" in swarm.run("volume", "ls").output
    assert swarm.run("volume", "prune", "--force", "--filter", "node=m1").code == 0
    assert rows.exists()
    said = swarm.run("volume", "prune", "--force").output
    assert b"data (only its unused copy on w1)" in said and b"MB" in said
    assert (rows.exists(), primary.exists(), earlier.exists()) == (False, True, True)


def test_system_prune_removes_an_unused_copy_with_the_volumes(swarm: Swarm) -> None:
    declare(swarm)
    rows = leave_copy(swarm)
    assert swarm.run("system", "prune", "--force").code == 0
    assert rows.exists()
    assert b"Volume Copies" in swarm.run("system", "prune", "--force", "--volumes").output
    assert not rows.exists()


@pytest.mark.parametrize("why", ["chosen", "moving", "primary lost", "earlier generation", "volume gone"])
def test_prune_keeps_a_copy_that_may_be_needed(swarm: Swarm, why: str) -> None:
    if why != "volume gone":
        primary = declare(swarm, *(["w1"] if why == "chosen" else []), next_node_id="w1" if why == "moving" else "")
        if why == "primary lost":
            shutil.rmtree(primary)
    rows = leave_copy(swarm, 1 if why == "earlier generation" else 2)
    assert (b"w1 (old copy)" in swarm.run("volume", "ls").output) == (why not in ("chosen", "moving"))
    assert swarm.run("volume", "prune", "--force").code == 0
    with pytest.raises(FailedPrecondition, match="safe to remove"):
        swarm.api.call("RemoveVolumeCopy", control.RemoveVolumeRequest(name="data", node="w1"))
    assert rows.exists()


def test_rm_removes_a_part_of_a_copy_whose_volume_is_gone(swarm: Swarm) -> None:
    leave_copy(swarm, None)
    assert swarm.names() == ["data"]
    assert swarm.run("volume", "rm", "--node", "w1", "data").code == 0
    assert swarm.names() == []


def test_rm_that_the_primary_node_refuses_keeps_the_copies(swarm: Swarm) -> None:
    primary, rows = declare(swarm, "w1"), leave_copy(swarm)
    swarm.make("m1", "data", STANDALONE)
    swarm.api.run(swarm.nodes["m1"].provide(STANDALONE, types.VolumeSpec(name="data"), None))
    refused = swarm.run("volume", "rm", "data")
    assert refused.code != 0 and f"by {STANDALONE[:12]}; remove these containers first" in refused.errors
    assert primary.exists() and rows.exists()


def test_rm_removes_what_the_primary_node_sends_until_it_has_stopped(swarm: Swarm) -> None:
    async def last_pass(name: str) -> None:
        await asyncio.sleep(0.1)  # time for a manager that asks w1 too early
        leave_copy(swarm, None)

    declare(swarm, "w1")
    swarm.nodes["m1"].swarm = SwarmHooks("m1", stop_copying=last_pass)
    assert swarm.run("volume", "rm", "data").code == 0
    assert swarm.names() == []


def test_only_rm_removes_contents_that_were_kept_aside(swarm: Swarm) -> None:
    name = unused_name_for_replaced_files(swarm.nodes["w1"], "data", 86400.0)
    swarm.make("w1", name)
    assert f"swarmctl volume rm {name}" in swarm.run("volume", "prune", "--all", "--force").errors
    assert swarm.names() == [name]
    assert swarm.run("volume", "rm", name).code == 0
    assert swarm.names() == []
