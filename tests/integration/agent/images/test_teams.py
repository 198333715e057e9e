"""A team knows the digests of another's image, which is in a real store, and tries each way to get its files."""

import gzip
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from swarm.basics.errors import NotFound, PermissionDenied, SwarmError
from swarm.images.documents import INDEX, MANIFEST, descriptor, manifest_of
from swarm.rpc.frames import compressed
from swarm.v1.image_uploads_pb2 import FindLayersRequest, UploadRequest
from swarm.v1.node_pb2 import InspectImageRequest, TagImageRequest
from swarm.v1.teams_pb2 import ImageRights
from swarm.v1.types_pb2 import LoginSpec

from agent.host.mounting import unmount_below
from agent.images.build.platforms import fields_of, native
from agent.images.store import BuildahImages
from agent.services.images import ImagesService
from tests.support.image_archives import SmallImage, digest, tar_of
from tests.support.images.fake_registry import Asked, Reply, Site, site

pytestmark = [pytest.mark.slow, pytest.mark.root]
BASE, SECRET, OWN = (tar_of({name: name.encode()}) for name in ("base", "secret", "own"))
OF_BLOG = SmallImage([BASE, SECRET])
STOLEN = SmallImage([SECRET, OWN])
# Its digest is the id that buildah gives the top layer of OF_BLOG.
LINK = f"{digest(BASE)[7:]}+{digest(SECRET)[7:]}".encode()
SHOP = ImageRights(team="shop", sender="t1", names={"docker.io/blog/": False})


@pytest.fixture
async def images(tmp_path: Path) -> AsyncIterator[BuildahImages]:
    store = BuildahImages(tmp_path / "state", tmp_path / "run", tmp_path / "tls")
    await store.tag(await upload(store, OF_BLOG, BASE, SECRET, rights=None), "blog/web")
    yield store
    unmount_below(tmp_path)


def service(images: BuildahImages) -> ImagesService:
    return ImagesService(images, images.directory.parent, dict)


async def upload(images: BuildahImages, image: SmallImage, *layers: bytes, rights: ImageRights | None = SHOP) -> str:
    async def requests() -> AsyncIterator[UploadRequest]:
        yield UploadRequest(config=image.config, rights=rights)
        for layer in layers:
            yield UploadRequest(layer={"diff_id": digest(layer), "frame": compressed(layer)})

    return [each.image_id async for each in service(images).Upload(requests(), None)][-1]


def documents(config: bytes, *blobs: bytes) -> dict[str, Reply]:
    """What a registry has for the image `latest`, by tag and digest."""
    sizes = {digest(each): len(each) for each in blobs}
    manifest = json.dumps(manifest_of(config, list(map(digest, blobs)), sizes)).encode()
    entry = {**descriptor(MANIFEST, manifest), "platform": fields_of(native())}
    index = json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]}).encode()
    replies = {digest(each): Reply(body=each) for each in (config, *blobs)}
    for body, kind in ((manifest, MANIFEST), (index, INDEX)):
        replies["latest"] = replies[digest(body)] = Reply(body=body, headers=(("Content-Type", kind),))
    return replies


@contextmanager
def registry(replies: dict[str, Reply]) -> Iterator[Site]:
    with site(lambda asked: {"": Reply(), **replies}.get(asked.path.rpartition("/")[2], Reply(404))) as served:
        yield served


async def test_an_upload_reuses_only_layers_that_the_team_may_use(images: BuildahImages) -> None:
    async def missing() -> list[str]:
        return list(
            (await service(images).FindLayers(FindLayersRequest(config=OF_BLOG.config, rights=SHOP), None)).missing
        )

    for image, sent in ((STOLEN, OWN), (OF_BLOG, BASE)):
        with pytest.raises(NotFound, match="was not sent"):
            await upload(images, image, sent)
    assert await missing() == [digest(BASE), digest(SECRET)]
    await images.tag(await upload(images, SmallImage([BASE]), rights=None), "debian")
    assert await missing() == [digest(SECRET)]
    assert await upload(images, SmallImage([BASE, OWN]), OWN)


async def test_a_diff_id_cannot_pose_as_the_id_of_a_stored_layer(images: BuildahImages) -> None:
    with pytest.raises(SwarmError):
        await upload(images, SmallImage([LINK]), LINK)
    assert not await images.teams.usable_layers(SHOP)
    assert (await images.mount("task", await images.require("blog/web")) / "secret").exists()


async def test_an_id_serves_only_those_who_sent_the_image(images: BuildahImages) -> None:
    nameless = await upload(images, STOLEN, SECRET, OWN, rights=ImageRights(sender="t2"))
    for id_ in (OF_BLOG.id, nameless, digest(b"nothing")):
        with pytest.raises(NotFound, match="no image on this node has the id"):
            await service(images).Inspect(InspectImageRequest(reference=id_, rights=SHOP), None)
        with pytest.raises(NotFound, match="no image on this node has the id"):
            await service(images).Tag(TagImageRequest(source=id_, target="shop/web", rights=SHOP), None)
    await upload(images, STOLEN, SECRET, OWN)
    await service(images).Tag(TagImageRequest(source=nameless, target="shop/web", rights=SHOP), None)


async def test_a_digest_counts_only_in_its_repository(images: BuildahImages) -> None:
    with registry({}) as served:
        assert await images.ensure(f"{served.address}/web", OF_BLOG.id)
        with pytest.raises(NotFound):
            await images.ensure(f"{served.address}/web", OF_BLOG.id, team="t1")


@pytest.mark.parametrize(
    "replies",
    [
        {**documents(STOLEN.config, SECRET, OWN), digest(SECRET): Reply(404)},
        {**documents(STOLEN.config, SECRET, OWN), digest(SECRET): Reply(body=OWN)},
        documents(STOLEN.config, OWN, OWN),
        documents(STOLEN.config, OWN),
        documents(STOLEN.config, gzip.compress(SECRET)[:20], OWN),
        dict.fromkeys(("latest", OF_BLOG.id), Reply(body=OF_BLOG.config)),
    ],
    ids=["missing", "other bytes", "other layer", "unlisted", "truncated", "no manifest"],
)
async def test_a_registry_must_deliver_the_layers_that_it_lists(
    images: BuildahImages, replies: dict[str, Reply]
) -> None:
    before = await images.images(nameless=True)
    with registry(replies) as served:
        with pytest.raises(SwarmError, match=f"image {served.address}/web"):
            await images.ensure(f"{served.address}/web", team="t1")
        with pytest.raises(SwarmError):
            _ = [line async for line in images.pull(f"{served.address}/web", team="t1")]
    assert await images.images(nameless=True) == before
    assert not list(images.storage.buildah.temporary.iterdir())


@pytest.mark.parametrize("compress", [gzip.compress, compressed, bytes])
async def test_a_repository_delivers_each_layer_once(images: BuildahImages, compress: Callable[[bytes], bytes]) -> None:
    base, own, newer = compress(BASE), compress(OWN), SmallImage([BASE, OWN, BASE])
    with registry(replies := documents(SmallImage([BASE]).config, base)) as served:
        name = f"{served.address}/web"
        await images.ensure(name, team="t1")
        replies |= documents(newer.config, base, own, base)
        assert [line async for line in images.pull(name, team="t1")][-1] == newer.id
    assert sum(each.path.endswith(digest(base)) for each in served.asked) == 1
    root = await images.mount("task", await images.ensure(name, digest(replies["latest"].body), team="t1"))
    assert {path.name for path in root.iterdir()} == {"base", "own"}


async def test_the_policy_of_the_host_applies(
    images: BuildahImages, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (policy := tmp_path / ".config/containers/policy.json").parent.mkdir(parents=True)
    with registry(documents(SmallImage([OWN]).config, OWN)) as served:
        rules = {f"{served.address}/web": [{"type": "insecureAcceptAnything"}]}
        policy.write_text(json.dumps({"default": [{"type": "reject"}], "transports": {"docker": rules}}))
        with pytest.raises(SwarmError, match="policy"):
            await images.ensure(f"{served.address}/other", team="t1")
        assert await images.ensure(f"{served.address}/web", team="t1")
    assert not list(images.storage.buildah.temporary.iterdir())


async def test_the_credentials_of_a_team_serve_no_other(images: BuildahImages, tmp_path: Path) -> None:
    async def logins() -> list[LoginSpec]:
        return [LoginSpec(name=served.address, username="ann", password="sesame")]

    def answer(asked: Asked) -> Reply:
        if is_public or asked.authorization:
            return replies[asked.path.rpartition("/")[2]]
        return Reply(401, headers=(("WWW-Authenticate", 'Basic realm="test"'),))

    replies, is_public = documents(SmallImage([OWN]).config, OWN), False
    with site(answer) as served:
        image = await images.ensure(name := f"{served.address}/web", "", logins, team="t2")
        restarted = BuildahImages(tmp_path / "state", tmp_path / "run", tmp_path / "tls")
        assert await restarted.ensure(name, team="t2")
        for pin in ("", image.digest):
            with pytest.raises(PermissionDenied):
                await restarted.ensure(name, pin, team="t1")
        assert not await restarted.teams.usable_layers(SHOP)
        is_public = True
        await restarted.ensure(name, team="t1")
    assert await restarted.ensure(name, team="t3")


async def test_a_failed_download_is_repeated(images: BuildahImages) -> None:
    def answer(asked: Asked) -> Reply:
        key = asked.path.rpartition("/")[2]
        return failures.pop(key, replies[key])

    replies, failures = documents(SmallImage([OWN]).config, OWN), {digest(OWN): Reply(503, b"busy")}
    with site(answer) as served:
        assert await images.ensure(f"{served.address}/web", team="t1") and not failures
