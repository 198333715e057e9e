"""A swarm without a registry runs the images that its users build, and keeps them."""

import io
import json
import tarfile
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InUse

from agent.images.reference import parse
from agent.images.storage.importing import ImageParts, add_image
from agent.images.store import BuildahImages
from tests.support import docker26
from tests.support.images.registry import Authority
from tests.support.images.stores import authority, store
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.projects import DOCKERFILE, project
from tests.support.waiting import eventually

__all__ = ["authority"]  # fixtures

COMPOSE = """
services:
  web:
    build: .
    ports: ["8080:80"]
    deploy:
      mode: global
      update_config: {parallelism: 0, monitor: 100ms}
      rollback_config: {parallelism: 0, monitor: 100ms}
"""


@pytest.fixture(scope="module")
def bare_lab() -> Iterator[TestLab]:
    with temporary_lab(3, 1, with_registry=False) as lab:
        isolate(lab, *(host.name for host in lab.layout.hosts))
        yield lab


def wait_for_version(lab: TestLab, version: str, requests: int = 8) -> None:
    eventually(lambda: {lab.get("w1", 8080, "/version") for _ in range(requests)} == {version}, timeout=60)


def used_images(lab: TestLab) -> list[dict[str, Any]]:
    listed = json.loads(lab.swarmctl("image", "ls", "--swarm", "--format", "full"))
    return [image for image in listed if image["services"] or image["rollback_services"]]


def wait_for_holders(lab: TestLab, images: int, *, without: str = "") -> None:
    def check() -> bool:
        holders = [set(image["variants"][0]["holders"]) - {without} for image in used_images(lab)]
        assert len(holders) == images and all(len(each) >= 2 for each in holders), holders
        return True

    eventually(check, timeout=60, period=0.3)


def task_ids(lab: TestLab, service: str) -> set[str]:
    return set(lab.swarmctl("service", "ps", "--quiet", service).split())


def test_dockers_clients_build_on_a_follower_and_deploy(bare_lab: TestLab, tmp_path: Path) -> None:
    lab = bare_lab
    follower = next(name for name in ("m1", "m2") if name != lab.leader())
    docker = docker26.Client(f"unix://{lab.host(follower).docker_socket}", tmp_path / "docker")
    (context := tmp_path / "site").mkdir()
    (tmp_path / "stack.yaml").write_text('version: "3.8"' + COMPOSE.replace("build: .", "image: site"))
    for version in ("one", "two"):
        docker("build", "-t", "site", project(context, version))
        docker("stack", "deploy", "-c", tmp_path / "stack.yaml", "site")
        wait_for_version(lab, version)
        lab.wait_running("site_web", 4)
    before = task_ids(lab, "site_web")
    docker("stack", "deploy", "-c", tmp_path / "stack.yaml", "site")
    assert task_ids(lab, "site_web") == before

    on_worker = docker26.Client(f"unix://{lab.host('w1').docker_socket}", tmp_path / "docker")
    (context / "compose.yaml").write_text("services: {mine: {build: ., image: mine}}")
    on_worker("compose", "build", cwd=project(context, "three"))
    done = lab.run("service", "create", "--detach", "--replicas", "0", "--name", "mine", "mine")
    assert "swarmctl image push --node NODE mine" in done.stderr
    docker("load", stdin=on_worker.run("save", "mine").stdout)
    docker("service", "create", "--detach", "--replicas", "0", "--name", "loaded", "mine")
    docker("compose", "build", cwd=project(context, "four"))
    docker("service", "create", "--detach", "--replicas", "0", "--name", "composed", "mine")
    assert {"loaded", "composed"} < {name for image in used_images(lab) for name in image["services"][:1]}

    assert "is used by the service site_web" in lab.refused("image", "rm", "site")[1]
    lab.remove_services()
    lab.swarmctl("image", "rm", "site")
    assert "site" not in lab.swarmctl("image", "ls", "--swarm") + docker("image", "ls", "--filter", "reference=site")


def test_own_images_get_patches_until_the_swarm_turns_them_off(bare_lab: TestLab, tmp_path: Path) -> None:
    lab, compose = bare_lab, project(tmp_path, "") / "compose.yaml"
    compose.write_text(COMPOSE)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE.replace("COPY version /www/version", "COPY . /www"))
    (tmp_path / "large").write_bytes(bytes(8 << 20))

    def copies_after(version: str, *words: str) -> int:
        (tmp_path / "version").write_text(version)
        lab.swarmctl(*words)
        return len(list(lab.host("m1").state_directory.glob("images/overlay/*/diff/www/large")))

    deploy = "stack", "deploy", "-c", str(compose), "patched"
    assert [copies_after(version, *deploy) for version in ("1", "2")] == [1, 1]
    wait_for_version(lab, "2")
    assert len(list(lab.host("w1").state_directory.glob("images/overlay/*/diff/www/large"))) == 1
    build = "image", "build", "-t", "built", str(tmp_path)
    assert [copies_after(version, *build) for version in ("3", "4")] == [2, 2]
    assert copies_after("5", *build, "-t", "registry.example/built", "--no-push") == 3
    lab.swarmctl("swarm", "update", "--no-patch-layers")
    assert copies_after("6", *build) == 4
    lab.swarmctl("swarm", "update", "--patch-layers")
    lab.swarmctl("stack", "rm", "patched")
    eventually(lambda: not used_images(lab))


def test_only_a_snapshot_keeps_the_patch_of_an_image(bare_lab: TestLab, tmp_path: Path) -> None:
    lab, context, earlier = bare_lab, tmp_path / "context", b"the earlier contents"
    context.mkdir()
    (project(context, "1") / "large").write_bytes(bytes(8 << 20))
    (context / "Dockerfile").write_text(DOCKERFILE.replace("COPY version /www/version", "COPY . /www"))
    for settings in (earlier, b"clean"):
        (context / "settings").write_bytes(settings)
        lab.swarmctl("image", "build", "-t", "edited", str(context))
    lab.swarmctl("service", "create", "--detach", "--replicas", "0", "--name", "edited", "edited")
    digest = lab.services()["edited"]["service"]["spec"]["task"]["container"]["image_digest"]

    lab.swarmctl("swarm", "snapshot", "save", str(tmp_path / "snapshot"))
    assert earlier in (tmp_path / "snapshot.images").read_bytes()
    with tarfile.open(tmp_path / "snapshot.images") as saved:
        assert f"blobs/{digest.replace(':', '/')}" in saved.getnames()

    docker = docker26.Client(f"unix://{lab.host('m1').docker_socket}", tmp_path / "docker")
    docker("create", "--name", "edited", "edited")
    docker("commit", "edited", "committed")
    lab.swarmctl("image", "save", "-o", str(tmp_path / "saved.tar"), "edited")
    for archive in ((tmp_path / "saved.tar").read_bytes(), docker.run("save", "edited", "committed").stdout):
        assert b"www/large" in archive and earlier not in archive
    docker("rm", "edited")
    lab.remove_services()
    lab.swarmctl("image", "rm", "edited", "committed")


def test_a_stack_survives_its_builder_and_pruning_and_rolls_back(bare_lab: TestLab, tmp_path: Path) -> None:
    lab = bare_lab
    (tmp_path / "compose.yaml").write_text(COMPOSE)

    def deploy(version: str, node: str = "m1") -> str:
        return lab.swarmctl(
            "stack", "deploy", "-c", str(project(tmp_path, version) / "compose.yaml"), "shop", node=node
        )

    deploy("one")
    assert "is up to date" in deploy("one")
    assert "is up to date" in deploy("one", "m2"), "although that node has no build cache"
    deploy("two")
    wait_for_version(lab, "two")
    wait_for_holders(lab, 2)
    lab.swarmctl("system", "prune", "--all", "--force")
    lab.kill("m1")
    eventually(lambda: lab.state("m1") == "down", timeout=60)
    wait_for_holders(lab, 2, without="m1")
    lab.swarmctl(
        "system", "prune", "--all", "--force", "--filter", "node=m2", "--filter", "node=m3", "--filter", "node=w1"
    )
    lab.swarmctl("service", "rollback", "shop_web")
    wait_for_version(lab, "one")


def test_a_second_node_keeps_the_base_image_of_a_stack(tmp_path: Path) -> None:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        lab.swarmctl("image", "build", "-t", "base", str(project(tmp_path, "one")))
        (tmp_path / "Dockerfile").write_text("FROM base\nCOPY version /www/other\n")
        (tmp_path / "compose.yaml").write_text(COMPOSE)
        lab.swarmctl("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop")
        eventually(
            lambda: [len(each["variants"][0]["holders"]) for each in lab.json("image", "ls", "--swarm")] == [2, 2]
        )


async def add(images: BuildahImages, directory: Path, content: str, *names: str) -> str:
    archive = directory / f"{content}.tar"
    with tarfile.open(archive, "w") as tar:
        tar.addfile(tarfile.TarInfo(content), io.BytesIO())
    diff_id = f"sha256:{sha256(archive.read_bytes()).hexdigest()}"
    config = {"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": [diff_id]}}
    return await add_image(
        images.storage, ImageParts(json.dumps(config).encode(), {diff_id: archive}), [*map(parse, names)]
    )


async def test_no_clean_up_removes_a_held_image_even_right_after_a_restart(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    tagged, bare = await add(images, base, "tagged", "web"), await add(images, base, "bare")
    fresh, other = await add(images, base, "fresh"), await add(images, base, "other")
    held = {tagged, bare, fresh}
    assert await images.keep(used={tagged, bare}, published={*held, "sha256:" + "0" * 64}) == held

    images = store(base, "a", authority)
    assert [image.id for image in (await images.evict(lambda: False)).images] == [other]
    assert not (await images.prune(every=False)).images
    assert [image.id for image in (await images.prune(every=True)).images] == [fresh]
    for reference in ("web", bare):
        with pytest.raises(InUse, match=r"keeps the image .* for the swarm"):
            await images.remove(reference, force=False)
        await images.remove(reference, force=True)
    await images.discard("any")
    assert not await images.images()
    assert await images.keep(used={tagged, bare}, published=held) == {tagged, bare}
    assert not await images.keep(used=(), published=held)  # the removals take effect
