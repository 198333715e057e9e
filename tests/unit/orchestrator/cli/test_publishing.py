"""Commands that make images publish their names to the swarm, and `image rm` removes them there."""

from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import InUse, NotFound, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import image_catalog_pb2 as catalog
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.client import session
from orchestrator.client.failover import Policy
from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]
ID = "sha256:" + "1" * 64


def answer(script: Script, *, registry: str = "", node_id: str = "n1") -> None:
    cluster = types.Cluster(spec=types.ClusterSpec(default_registry=registry))
    script.answers |= {
        "GetCluster": control.GetClusterResponse(cluster=cluster),
        "Tag": node.TagImageResponse(image_id=ID, reference="docker.io/library/web:2"),
        "Import": [node.ImageProgress(image_id=ID)],
        "Inspect": node.InspectImageResponse(image=node.ImageInfo(id=ID), node_id=node_id),
        "PublishImage": catalog.PublishImageResponse(image=types.Image(id=ID), warnings=["it hides something"]),
    }


def published(script: Script) -> list[str]:
    return [name for request in script.asked("PublishImage") for name in request.names]


def test_tag_import_and_load_publish_names_without_a_registry(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    answer(script)
    (archive := tmp_path / "archive.tar").write_bytes(b"x")
    loaded = ("docker.io/library/db:1", "ann/cache:1", "registry.example/web:1", ID)
    script.answers["Load"] = [node.ImageProgress(reference=name) for name in loaded]
    tagged = swarmctl("image", "tag", "web", "web:2")
    assert tagged.out == "docker.io/library/web:2\n"
    assert "Warning: it hides something" in tagged.err and "Published web:2 to the swarm" in tagged.err
    assert list(script.only("PublishImage").sources) == [catalog.ImageSource(node="n1", image_id=ID)]
    for words in (
        ("tag", "web", "registry.example/web:2"),
        ("import", str(archive), "base"),
        ("import", "--no-push", str(archive), "private"),
        ("load", "--input", str(archive)),
    ):
        assert swarmctl("image", *words).code == 0
    assert published(script) == ["web:2", "base:latest", "db:1", "ann/cache:1"]


def test_a_swarm_with_a_default_registry_publishes_nothing(script: Script, swarmctl: Run) -> None:
    answer(script, registry="registry.example")
    done = swarmctl("image", "tag", "web", "web:2")
    assert (done.code, done.err) == (0, "") and not published(script)


def test_a_host_outside_the_swarm_cannot_publish(script: Script, swarmctl: Run) -> None:
    answer(script, node_id="")
    done = swarmctl("image", "tag", "web", "web:2")
    assert done.code == 10 and "not part of the swarm" in done.err and not published(script)


def test_a_name_is_removed_from_the_swarm_and_from_the_host(script: Script, swarmctl: Run) -> None:
    answer(script)
    script.answers["UnpublishImage"] = InUse('image "web:latest" is used by the service web')
    assert swarmctl("image", "rm", "web").code == InUse.exit_code and not script.asked("Remove")
    script.answers |= {"UnpublishImage": catalog.UnpublishImageResponse(digest=ID), "Remove": NotFound("not here")}
    assert swarmctl("image", "rm", "--force", "web").out == f"{ID}\n" and script.asked("UnpublishImage")[-1].force
    script.answers["UnpublishImage"] = NotFound("not in the swarm")
    assert swarmctl("image", "rm", "web").err == "Error: not here\n"


def test_without_a_quorum_the_images_of_the_host_can_still_be_changed(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A real client would first try again for seconds.
    monkeypatch.setattr(session, "Policy", lambda **given: Policy(**given | {"failover_timeout": 0.0}))
    answer(script)
    script.answers["Remove"] = node.RemoveImageResponse(image_id=ID)
    script.answers["GetCluster"] = Unavailable("no leader")
    for words, warning in ((("tag", "web", "web:2"), "stays"), (("rm", "web:2"), "may stay")):
        done = swarmctl("image", *words)
        assert done.code == 0 and warning in done.err
    assert script.asked("Tag") and script.asked("Remove")
