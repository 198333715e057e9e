"""A stack behaves the same whether or not the managers have declared its volume, as they do for a move."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from tests.support.cli.releases import Swarm, compose, swarm

__all__ = ["swarm"]


@pytest.mark.parametrize("is_moved", [False, True])
def test_a_later_declaration_changes_no_service(swarm: Swarm, is_moved: bool) -> None:
    swarm.deploy(compose())
    tasks, revisions = set(swarm.api.snapshot.tasks.ids()), set(swarm.api.snapshot.revisions.ids())
    if is_moved:
        spec = types.VolumeSpec(name="s_data", driver="local")
        moved = types.Volume(id="v", spec=spec, model=types.VolumeSpec())
        swarm.served.run(swarm.api.transactions.commit([Create(moved)]))
    assert "s_db" not in swarm.run(f"stack diff -c {swarm.file} s")
    assert "Updating" not in swarm.deploy(compose())
    swarm.run("volume create s_data")
    swarm.run("volume update --label-add a=b s_data")
    printed = swarm.deploy(compose(volumes="data: {x-copies: {count: 1}}"))
    assert "Updating volume s_data" in printed and "Service s_db is up to date" in printed
    snapshot = swarm.api.snapshot
    assert snapshot.volumes.by_name("s_data").spec.copies.count == 1
    assert (set(snapshot.tasks.ids()), set(snapshot.revisions.ids())) == (tasks, revisions)
