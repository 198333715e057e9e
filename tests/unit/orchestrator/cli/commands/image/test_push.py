"""Where `image push` takes an image from, and where it sends it. `tests/cluster/test_image_pushes.py` has real ones."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import NotFound
from swarm.rpc.frames import decompressed
from swarm.v1 import control_pb2 as control
from swarm.v1 import image_catalog_pb2 as catalog
from swarm.v1 import image_uploads_pb2 as uploads
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import Login

from tests.support.cli.scripted import Result, Script
from tests.support.image_archives import SmallImage, classic_archive, containerd_archive, digest

Run = Callable[..., Result]
WEB = SmallImage([b"base", b"app"])
ON_NODE = node.InspectImageResponse(image={"id": "sha256:old"}, architecture="amd64", os="linux", node_id="m1")


def hosts(**nodes: str) -> uploads.ListImageHostsResponse:
    """By architecture; "" if its nodes are down."""
    return uploads.ListImageHostsResponse(
        hosts=[
            {"platform": {"os": "linux", "architecture": key}, "node_id": id_, "node_name": id_, "needed": True}
            for key, id_ in nodes.items()
        ]
    )


@pytest.fixture(autouse=True)
def _swarm(script: Script, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A swarm without a registry, and a machine without Docker."""
    script.answers |= {
        "GetCluster": control.GetClusterResponse(),
        "GetState": node.LocalState(node_id="m1", default_registry=""),
        "ListImageHosts": hosts(amd64="m1"),
        "ListObjects": control.ListObjectsResponse(),
        "ListPublishedImages": catalog.ListPublishedImagesResponse(),
        "Inspect": ON_NODE,
        "FindLayers": uploads.FindLayersResponse(missing=[digest(b"app")]),
        "Tag": node.TagImageResponse(),
        "Upload": [node.ImageProgress()],
        "Push": [node.ImageProgress(digest="sha256:registry")],
        "PublishImage": lambda request: catalog.PublishImageResponse(image={"id": request.sources[0].image_id}),
    }
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))


def install_docker(directory: Path, body: str) -> None:
    (directory / "docker").write_text(f"#!/bin/sh\n{body}\n")
    (directory / "docker").chmod(0o755)


def saved(directory: Path, archive: bytes) -> str:
    (directory / "saved.tar").write_bytes(archive)
    return str(directory / "saved.tar")


def test_docker_comes_before_the_older_image_on_the_node(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    archive = saved(tmp_path, classic_archive({"web:latest": WEB}))
    install_docker(tmp_path, f'case "$*" in "image save web:latest") /bin/cat {archive};; *) echo {WEB.id};; esac')
    done = swarmctl("image", "push", "web")
    assert done.out == f"web:latest@{WEB.id}\n"
    assert f"{digest(b'base')[7:19]}: Layer already exists" in done.err
    first, layer = script.only("Upload")
    assert (first.config, decompressed(layer.layer.frame)) == (WEB.config, b"app")


@pytest.mark.parametrize("docker", ["", "echo sha256:old", "echo Error: No such image: web >&2; exit 1", "exit 1"])
def test_a_host_of_the_swarm_publishes_its_own_image(
    script: Script, swarmctl: Run, tmp_path: Path, docker: str
) -> None:
    if docker:
        install_docker(tmp_path, docker)
    assert swarmctl("image", "push", "web").out == "web:latest@sha256:old\n"
    assert not script.asked("Upload")


def test_a_chosen_docker_that_fails_is_not_replaced_by_the_node(
    script: Script, swarmctl: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install_docker(tmp_path, "echo Cannot connect to the Docker daemon >&2; exit 1")
    monkeypatch.setenv("DOCKER_CONTEXT", "desktop")
    assert "Cannot connect to the Docker daemon; --input FILE" in swarmctl("image", "push", "web").err
    assert not script.asked("PublishImage")


def test_an_image_that_is_nowhere(script: Script, swarmctl: Run) -> None:
    script.answers["Inspect"] = NotFound("no")
    done = swarmctl("image", "push", "web")
    assert done.code == 3 and "this node has no image web:latest, and the command `docker` is not installed" in done.err


@pytest.mark.parametrize("is_own_login", [True, False])
def test_a_login_alone_sends_no_image_to_docker_hub(
    script: Script, swarmctl: Run, tmp_path: Path, is_own_login: bool
) -> None:
    if is_own_login:
        (tmp_path / "config.json").write_text(json.dumps({"auths": {"docker.io": {"auth": "YTpi"}}}))
    else:
        script.answers["ListObjects"].objects.add().Pack(Login(spec={"name": "docker.io"}))
    done = swarmctl("image", "push", "web", "ann/web")
    assert done.code == 2 and "`--from docker` for the swarm, or write docker.io/ann/web" in done.err
    assert not script.asked("Push") and not script.asked("PublishImage")


def test_names_that_went_to_a_registry_still_do(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    def goes_to_registry(*words: str) -> bool:
        done = swarmctl("image", "push", *words)
        assert done.code == 0, done.err
        return done.out.endswith("@sha256:registry\n")

    assert goes_to_registry("r.example/web") and goes_to_registry("--creds", "ann:x", "ann/web")
    assert not goes_to_registry("ann/web")
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"https://index.docker.io/v1/": {"auth": "YTpi"}}}))
    assert goes_to_registry("docker.io/ann/web")
    assert not goes_to_registry("web") and not goes_to_registry("--from", "node", "ann/web")
    script.answers["GetCluster"] = control.GetClusterResponse(cluster={"spec": {"default_registry": "r:5000"}})
    assert goes_to_registry("web")
    assert "keeps no images of its own" in swarmctl("image", "push", "--from", "docker", "web").err


@pytest.mark.parametrize(
    ("nodes", "flags", "pushed"),
    [
        ({"amd64": "m1"}, (), ["amd64"]),
        ({"amd64": "m1", "arm64": "w1"}, (), ["amd64", "arm"]),
        ({"amd64": "m1", "arm64": ""}, ("--platform", "linux/amd64"), ["amd64"]),
    ],
)
def test_only_the_best_variant_for_each_platform_is_sent(
    script: Script, swarmctl: Run, tmp_path: Path, *, nodes: dict[str, str], flags: tuple[str, ...], pushed: list[str]
) -> None:
    script.answers["ListImageHosts"] = hosts(**nodes)
    variants = {each: SmallImage([b"app"], *each.split("/")) for each in ("amd64/v3", "386", "amd64", "arm", "s390x")}
    archive = saved(tmp_path, containerd_archive("web:1", list(variants.values())))
    assert swarmctl("image", "push", "-i", archive, *flags, "web:1").code == 0
    sources = [(each.node, each.image_id) for each in script.only("PublishImage").sources]
    assert sources == [(node_id, variants[each].id) for node_id, each in zip(nodes.values(), pushed, strict=False)]


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (("arm",), "it is for linux/arm64, and the nodes are linux/amd64, linux/riscv64; build it with"),
        (("riscv",), "no linux/riscv64 node is ready"),
        (("wbe",), "has no image wbe:latest; it has arm:latest, riscv:latest"),
        (("--platform", "linux/arm64", "web"), "web:latest is for linux/amd64, not for linux/arm64"),
        (("--platform", "linux//", "web"), "is not a platform"),
        (("r.example/web",), "names a registry"),
        ((f"web@{WEB.id}",), "has a digest"),
        (("--node", "w1", "web"), "different sources"),
        (("--creds", "a:b", "web"), "--creds is for registries"),
    ],
)  # fmt: skip
def test_refusals(script: Script, swarmctl: Run, tmp_path: Path, words: tuple[str, ...], sentence: str) -> None:
    script.answers["ListImageHosts"] = hosts(amd64="m1", riscv64="")
    images = {"web:latest": WEB, "arm:latest": SmallImage([], "arm64"), "riscv:latest": SmallImage([], "riscv64")}
    done = swarmctl("image", "push", "-i", saved(tmp_path, classic_archive(images)), *words)
    assert done.code and sentence in done.err
    assert not script.asked("Upload") and not script.asked("PublishImage")


def test_an_archive_brings_its_names(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    api = SmallImage([b"app"])
    archive = saved(tmp_path, classic_archive({"docker.io/library/web:1": WEB, "api:latest": api}))
    assert swarmctl("image", "push", "-i", archive).lines == [f"api:latest@{api.id}", f"web:1@{WEB.id}"]
    unnamed = swarmctl("image", "push", "-i", saved(tmp_path, classic_archive({"latest": WEB})))
    assert unnamed.code == 2 and "does not name its images" in unnamed.err
    assert swarmctl("image", "push").code == 2


@pytest.mark.parametrize("path", ["saved.tar", "./saved.tar"])
def test_a_file_in_place_of_an_image_gets_a_hint(
    script: Script, swarmctl: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    script.answers["Inspect"] = NotFound("no")
    monkeypatch.chdir(tmp_path)
    assert "is a file" not in swarmctl("image", "push", path).err
    saved(tmp_path, b"")
    assert f"write --input {path}" in swarmctl("image", "push", path).err


def test_the_node_that_lacks_an_image_is_named(script: Script, swarmctl: Run) -> None:
    script.answers["Inspect"] = NotFound("in any words")
    script.answers["GetNode"] = [control.GetNodeResponse(), NotFound('node "w9" not found')]
    assert "node w1 has no image web:latest" in swarmctl("image", "push", "--node", "w1", "web").err
    assert 'node "w9" not found' in swarmctl("image", "push", "--node", "w9", "web").err
