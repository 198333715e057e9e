"""A changed volume or mount applies, is refused, or gets a warning. Nothing is ignored."""

from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import FRESH_LABEL, STACK_LABEL, superseded_volume
from swarm.specs.storage.volumes import differences
from swarm.v1.types_pb2 import VolumeSpec

from tests.support.volumes.two_nodes import Swarm, swarm

__all__ = ["swarm"]

OLD = {"type": "cifs", "device": "//old/share", "o": "password=secret"}
NEW = {**OLD, "device": "//new/share", "o": "password=other"}
SHOP = {STACK_LABEL: "shop"}
TMPFS = "source=data,target=/data,volume-opt=type=tmpfs,volume-opt=device="


@pytest.mark.parametrize(
    ("wanted", "existing", "found"),
    [
        ({"options": OLD, "driver": "local"}, {"options": OLD}, ""),
        ({"options": NEW}, {"options": OLD}, "other options (device, o)"),
        ({"options": NEW}, {}, "other options (device, o, type)"),
        ({}, {"options": OLD, "labels": SHOP}, ""),
        ({"labels": SHOP}, {"options": OLD}, ""),
        ({"labels": SHOP}, {"options": OLD, "labels": SHOP}, "other options (device, o, type)"),
        ({"driver": "disks"}, {"driver": "disks:latest", "options": {"size": "1"}}, ""),
        ({"driver": "disks", "options": {"size": "2"}}, {"driver": "disks"}, "other options (size)"),
        ({"driver": "disks"}, {}, "the driver local, not disks"),
        ({"labels": SHOP}, {"driver": "disks", "labels": SHOP}, "the driver disks, not local"),
    ],
)
def test_a_mount_gets_only_the_volume_that_it_describes(wanted: dict, existing: dict, found: str) -> None:
    assert differences(VolumeSpec(**wanted), VolumeSpec(**existing)) == found


@pytest.mark.parametrize(("options", "removal"), [(OLD, "keeps the files"), ({}, "deletes its files")])
def test_the_node_refuses_other_options_until_the_volume_is_removed(
    swarm: Swarm, options: dict[str, str], removal: str
) -> None:
    node, wanted = swarm.nodes["w1"], VolumeSpec(name="data", options=NEW)
    swarm.api.run(node.create(VolumeSpec(name="data", options=options)))
    assert swarm.api.run(node.create(wanted)).spec.options == options, "a host in no swarm is as lenient as Docker"
    node.swarm = replace(node.swarm, node_id="w1")
    for attempt in (node.create(wanted), node.provide("t1", wanted, None)):
        with pytest.raises(FailedPrecondition, match=f"data exists on this node with other options .*{removal}"):
            swarm.api.run(attempt)
    swarm.api.run(node.release("t1"))
    assert swarm.run("volume", "rm", "data").code == 0
    assert swarm.api.run(node.create(wanted)).spec.options == NEW


@pytest.mark.parametrize(
    ("before", "change", "warning"),
    [
        ("source=data,target=/data", "--mount-rm /data", "db no longer gets the volume data at /data"),
        ("source=data,target=/data", "--mount-add source=date,target=/data", "db no longer gets the volume data at"),
        ("source=data,target=/data", "--env-add A=1", ""),
        (f"{TMPFS}a", f"--mount-add {TMPFS}b", "do not apply on nodes that already have it"),
    ],
)
def test_an_update_warns_as_a_deployment_does(swarm: Swarm, before: str, change: str, warning: str) -> None:
    quick = ("--detach", "--no-resolve-image")
    assert swarm.run("service", "create", *quick, "--name", "db", "--mount", before, "web").code == 0
    done = swarm.run("service", "update", *quick, *change.split(), "db")
    assert done.code == 0 and warning in done.errors and ("volume" in done.errors) == bool(warning)


def test_only_a_rollback_takes_the_options_from_a_mount(swarm: Swarm) -> None:
    quick, plain = ("--detach", "--no-resolve-image"), "source=data,target=/data"
    assert swarm.run("service", "create", *quick, "--name", "db", "--mount", plain, "web").code == 0
    assert swarm.run("service", "update", *quick, "--mount-add", f"{TMPFS}a", "db").code == 0
    refused = swarm.run("service", "update", *quick, "--mount-add", plain, "db")
    assert refused.code == 2 and "would keep its options" in refused.errors
    back = swarm.run("service", "rollback", "--detach", "db")
    assert back.code == 0 and "keeps its options" in back.errors


def test_a_rollback_warns_too(swarm: Swarm) -> None:
    quick = ("--detach", "--no-resolve-image")
    swarm.run("service", "create", *quick, "--name", "db", "web")
    swarm.run("service", "update", *quick, "--mount-add", "source=data,target=/data", "db")
    assert "db no longer gets the volume data" in swarm.run("service", "rollback", "--detach", "db").errors


def test_a_mount_cannot_have_other_options_than_its_declaration(swarm: Swarm) -> None:
    assert swarm.run("volume", "create", "-o", "type=tmpfs", "-o", "device=a", "data").code == 0
    create = ("service", "create", "--detach", "--no-resolve-image", "--mount")
    assert "is declared with other options" in swarm.run(*create, f"{TMPFS}b", "web").errors
    assert swarm.run(*create, f"{TMPFS}a", "web").code == 0


def test_a_snapshot_has_the_labels_of_its_volume(swarm: Swarm, tmp_path: Path) -> None:
    node, name = swarm.nodes["w1"], superseded_volume("data", 1000)
    only_its_own = {FRESH_LABEL: "true", "com.docker.compose.volume": "data"}
    swarm.api.run(node.create(VolumeSpec(name="data", labels=SHOP | only_its_own)))
    (tmp_path / "files").mkdir()
    node.keep_as_volume(name, tmp_path / "files", {"kind": "snapshot"})
    assert node.labels(name) == SHOP | {"kind": "snapshot"}
