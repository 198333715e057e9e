"""The team `shop` knows the digests of the images of `blog`. Only the manager reaches the registry."""

import asyncio
import base64
import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.identity.peers import TlsFiles
from swarm.rpc.channels import open_channel
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.image_catalog_pb2 import PublishImageRequest

from orchestrator.lab.quickstart import BUSYBOX
from tests.support.image_archives import SmallImage, classic_archive, tar_of
from tests.support.lab import TestLab, isolate, temporary_lab
from tests.support.labs.projects import project
from tests.support.labs.registries import REGISTRY, registry_on_manager
from tests.support.labs.teams import Member, member_of
from tests.support.waiting import eventually

ONCE = "service create -d --restart-condition none --stop-signal SIGKILL"
LOGIN = json.dumps({"auths": {REGISTRY: {"auth": base64.b64encode(b"user:password").decode()}}})


@pytest.fixture(scope="module")
def swarm() -> Iterator[TestLab]:
    with temporary_lab(1, 1, with_registry=False) as lab:
        isolate(lab, "m1", "w1")
        yield lab


@pytest.fixture(autouse=True)
def registry(swarm: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExitStack]:
    with ExitStack() as running:
        running.enter_context(registry_on_manager(swarm, tmp_path_factory.mktemp("registry")))
        yield running


@pytest.fixture(scope="module")
def shop(swarm: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Member:
    return member_of(swarm, "shop", tmp_path_factory.mktemp("home"))


@pytest.fixture(scope="module")
def blog(swarm: TestLab, tmp_path_factory: pytest.TempPathFactory) -> Member:
    member = member_of(swarm, "blog", tmp_path_factory.mktemp("home"))
    swarm.swarmctl("team", "update", "blog", "--repository-add", f"{REGISTRY}/blog")
    return member


@pytest.fixture(scope="module")
def digest(swarm: TestLab, blog: Member, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Of an image that the manager stores, and that no service uses."""
    name, context = f"{REGISTRY}/blog/unused", project(tmp_path_factory.mktemp("app"), "private")
    with registry_on_manager(swarm, tmp_path_factory.mktemp("registry")):
        pushed = on_manager(swarm, blog, f"image build --push -t {name} {context}")
        swarm.swarmctl("image", "rm", name, node="m1")
        swarm.swarmctl("image", "pull", name, node="m1")
    return re.findall(r"@(sha256:\w{64})", pushed)[-1]


def on_manager(lab: TestLab, member: Member, line: str, *, fails: bool = False) -> str:
    """Builds prefer a worker."""
    lab.swarmctl("node", "update", "--availability", "pause", "w1")
    try:
        return member.run(line, fails=fails)
    finally:
        lab.swarmctl("node", "update", "--availability", "active", "w1")


def outcome(member: Member, service: str) -> str:
    line = "service ps --format '{{.CurrentState}}' " + service
    return eventually(lambda: re.search("Running|Rejected|Failed", member.run(line)), timeout=90)[0]


@pytest.mark.parametrize("node", ["m1", "w1"], ids=["from the store", "from a peer"])
def test_a_task_gets_no_image_by_its_digest(shop: Member, digest: str, node: str) -> None:
    shop.run(f"{ONCE} --name shop-{node} --constraint node.hostname=={node} {REGISTRY}/other@{digest}")
    assert outcome(shop, f"shop-{node}") == "Rejected"


def test_a_build_gets_no_image_by_its_digest(swarm: TestLab, shop: Member, digest: str, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f"FROM {REGISTRY}/other@{digest}")
    assert "was not found" in on_manager(swarm, shop, f"image build -t shop/copy {tmp_path}", fails=True)


@pytest.mark.usefixtures("digest")
def test_an_image_gets_no_name_by_its_id(swarm: TestLab, shop: Member) -> None:
    id_ = swarm.swarmctl("image", "inspect", "--format", "{{.Id}}", f"{REGISTRY}/blog/unused", node="m1").strip()
    assert "no image on this node" in on_manager(swarm, shop, f"image tag {id_} shop/copy", fails=True)

    async def publish() -> None:
        tls = TlsFiles(next(shop.home.rglob("ca.pem")).parent).read()
        async with open_channel(f"{swarm.host('m1').address}:2378", tls, MANAGER_TLS_NAME) as channel:
            request = PublishImageRequest(names=["shop/copy"], sources=[{"node": "m1", "image_id": id_}])
            await ControlStub(channel).PublishImage(request, timeout=60)

    with pytest.raises(grpc.RpcError, match="no image on this node"):
        asyncio.run(publish())


def test_a_digest_that_was_pinned_early_gives_no_right(
    swarm: TestLab, shop: Member, blog: Member, tmp_path: Path
) -> None:
    image = SmallImage([tar_of({"busybox": Path(BUSYBOX).read_bytes()})], command=["/busybox", "sleep", "1d"])
    shop.run(f"{ONCE} --name shop-early --replicas 0 shop/app@{image.id}")
    (archive := tmp_path / "image.tar").write_bytes(classic_archive({"blog/app:latest": image}))
    assert "Sent" in blog.run(f"image push --input {archive} blog/app")
    assert "already exists" in blog.run(f"image push --input {archive} blog/app")
    assert "belongs to others" in shop.run(f"{ONCE} --name shop-late shop/app@{image.id}", fails=True)
    swarm.swarmctl("service", "scale", "-d", "shop-early=1")
    assert outcome(shop, "shop-early") == "Rejected"
    (tmp_path / "Dockerfile").write_text(f"FROM shop/app@{image.id}")
    shop.run(f"image build -t shop/copy {tmp_path}", fails=True)
    blog.run(f"{ONCE} --name blog-app blog/app@{image.id}")
    assert outcome(blog, "blog-app") == "Running"


def test_a_team_gets_its_images_from_the_registry_and_from_peers(swarm: TestLab, blog: Member, tmp_path: Path) -> None:
    name = f"{REGISTRY}/blog/web"
    on_manager(swarm, blog, f"image build --push -t {name} {project(tmp_path, 'own')}")
    swarm.swarmctl("image", "rm", name, node="m1")
    for node in ("m1", "w1"):
        blog.run(f"{ONCE} --name blog-{node} --constraint node.hostname=={node} {name}")
        assert outcome(blog, f"blog-{node}") == "Running"
        assert blog.run(f"exec blog-{node} /bin/busybox cat /www/version") == "own"


def test_a_peer_keeps_an_image_for_the_team_whose_credentials_got_it(
    swarm: TestLab, shop: Member, blog: Member, tmp_path: Path
) -> None:
    name = f"{REGISTRY}/vendor/app"
    swarm.swarmctl("image", "build", "--push", "-t", name, str(project(tmp_path, "licensed")), node="m1")
    swarm.swarmctl("image", "rm", name, node="m1")
    for member, service, node, expected in (
        (blog, "blog-first", "m1", "Running"),
        (shop, "shop-unchecked", "w1", "Rejected"),
        (blog, "blog-second", "w1", "Running"),
        (shop, "shop-still-unchecked", "w1", "Rejected"),
        (shop, "shop-accepted", "m1", "Running"),
    ):
        (member.home / "config.json").write_text(LOGIN)
        member.run(f"{ONCE} --with-registry-auth --name {service} --constraint node.hostname=={node} {name}")
        assert outcome(member, service) == expected, service


@pytest.mark.parametrize("deployer", ["member", "administrator"])
def test_an_outage_of_its_registry_opens_no_private_image(
    swarm: TestLab, shop: Member, blog: Member, registry: ExitStack, tmp_path: Path, *, deployer: str
) -> None:
    name, create = f"{REGISTRY}/vendor/{deployer}", f"{ONCE} --constraint node.hostname==m1"
    swarm.swarmctl("image", "build", "--push", "-t", name, str(project(tmp_path, deployer)), node="m1")
    id_ = swarm.swarmctl("image", "inspect", "--format", "{{.Id}}", name, node="m1").strip()
    swarm.swarmctl("image", "rm", name, node="m1")
    (blog.home / "config.json").write_text(LOGIN)
    blog.run(f"{create} --with-registry-auth --no-resolve-image --name blog-before-{deployer} {name}")
    assert outcome(blog, f"blog-before-{deployer}") == "Running"
    registry.close()
    deploy = blog.run if deployer == "member" else lambda line: swarm.swarmctl(*line.split())
    deploy(f"{create} --name blog-{deployer} {name}")
    assert outcome(blog, f"blog-{deployer}") == "Running"
    shop.run(f"{create} --name shop-{deployer} {name}@{id_}")
    assert outcome(shop, f"shop-{deployer}") == "Rejected"
