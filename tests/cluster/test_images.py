"""The image store with real buildah, a real registry with mutual TLS, and real overlay mounts."""

import asyncio
import base64
import gzip
import io
import json
import os
import platform
import shutil
import subprocess
import tarfile
from compression import zstd
from pathlib import Path
from typing import Any

import bcrypt
import pytest
from swarm.basics.errors import (
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from swarm.identity.peers import TlsFiles
from swarm.specs.images.platforms import also_runs, architecture_of
from swarm.v1.types_pb2 import LoginSpec

from agent.host import disk, mounting
from agent.images import confined
from agent.images.interface import Image, ImageConfig, ImageStore, Removed
from agent.images.store import BuildahImages
from tests.support.building import LocalClient, build_with
from tests.support.image_archives import save
from tests.support.images import registry as registries
from tests.support.images.registry import Authority, Registry
from tests.support.images.stores import DOCKERFILE, NEEDS_BUILDAH, authority, build, context, lines, registry, store
from tests.support.ports import free_port
from tests.support.waiting import idle

__all__ = ["authority", "registry"]

pytestmark = [pytest.mark.cluster, NEEDS_BUILDAH]


def shell(words: list[str]) -> bytes:
    done = subprocess.run(words, check=False, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


async def test_another_build_argument_makes_another_image(base: Path, authority: Authority, registry: Registry) -> None:
    images, directory = store(base, "a", authority, registry), context(base, "FROM scratch\nARG V\nENV V=$V\n")
    first, other = [await build(images, directory, f"web:{value}", V=value) for value in "12"]
    assert await build(images, directory, "web:1", V="1") == first != other
    assert "V=2" in (await images.ensure("web:2")).config.environment


async def test_a_plugin_may_have_several_layers(base: Path, authority: Authority, registry: Registry) -> None:
    builder, node = store(base, "a", authority, registry), store(base, "b", authority, registry)
    text = 'FROM scratch\nCOPY busybox /\nCOPY Dockerfile /old\nRUN ["/busybox", "mv", "/old", "/new"]\n'
    await build(builder, context(base, text), "plugin:1")
    digest = (await lines(builder.push("plugin:1")))[-1]
    image = Image(await node.pull_plugin("plugin:1", digest, []), digest, "plugin:1", ImageConfig())
    root = await node.mount("plugin", image)
    assert [(root / name).exists() for name in ("busybox", "old", "new")] == [True, False, True]


@pytest.mark.essential
async def test_an_image_goes_from_a_build_through_the_registry_into_root_filesystems(
    base: Path, authority: Authority, registry: Registry
) -> None:
    builder, node = store(base, "a", authority, registry), store(base, "b", authority, registry)
    contract: ImageStore = builder
    image_id = await build(builder, context(base), "web:1", FLAVOUR="sweet")
    local = await contract.ensure("web:1")
    assert local.id == image_id and local.reference == f"{registry.address}/web:1"
    assert local.config.entrypoint == ("/bin/busybox",) and local.config.command == ("sleep", "1000")
    assert "GREETING=hello" in local.config.environment and local.config.labels["flavour"] == "sweet"
    assert (local.config.directory, local.config.user, local.config.volumes) == ("/srv", "5:6", ("/data",))
    assert local.config.healthcheck is not None and local.config.healthcheck["Interval"] == 5_000_000_000

    digest = (await lines(builder.push("web:1")))[-1]
    found = await node.resolve("web:1")
    assert found[:2] == (f"{registry.address}/web:1", digest)
    assert [(each.os, each.architecture) for each in found.platforms] == [
        ("linux", architecture_of(platform.machine()))
    ]

    manifest = f"GET /v2/web/manifests/{digest}"
    before = registry.count(manifest)
    pulled = await asyncio.gather(*(node.ensure("web:1", digest) for _ in range(6)))
    assert {(image.id, image.digest) for image in pulled} == {(image_id, digest)}
    assert registry.count(manifest) == before + 1, "six concurrent calls must pull once"
    await node.ensure("web:1", digest)
    assert registry.count(manifest) == before + 1, "what is here is not pulled again"

    roots = await asyncio.gather(*(node.mount(f"c{number}", pulled[0]) for number in range(6)))
    for number, root in enumerate(roots):
        (root / "bin" / "busybox").unlink()
        (root / "mine").write_text(str(number))
    assert [(root / "mine").read_text() for root in roots] == [str(number) for number in range(6)]
    assert (root.stat().st_mode & 0o7777) == 0o755
    assert await node.mounted() == {f"c{number}" for number in range(6)}

    again = BuildahImages(base / "b/state", base / "b/run", base / "b/certificates", registry.address)
    assert await again.mount("c3", pulled[0]) == roots[3]
    assert (roots[3] / "mine").read_text() == "3", "an agent that starts again finds the same root filesystem"
    assert (await again.mount("c9", pulled[0]) / "bin" / "busybox").is_file(), "others' writes do not reach the image"
    for name in await again.mounted():
        await again.discard(name)
        await again.discard(name)
    assert await again.mounted() == set()
    assert list((base / "b/state/rootfs").iterdir()) == []


async def test_short_names_in_instructions_mean_the_clusters_registry(
    base: Path, authority: Authority, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without our own resolution, `alpine` would use an alias from Debian and `base` one from the user's
    configuration."""
    configured = base / "home/.config/containers/registries.conf.d"
    configured.mkdir(parents=True)
    (configured / "mine.conf").write_text(
        'unqualified-search-registries = ["127.0.0.1:1"]\n[aliases]\n"base" = "127.0.0.1:1/elsewhere/base"\n'
    )
    monkeypatch.setenv("HOME", str(base / "home"))
    one, two = store(base, "a", authority, registry), store(base, "b", authority, registry)
    for name in ("base", "alpine", "team/base:7"):
        await build(one, context(base), name)
        await lines(one.push(name))
        directory = context(base, f'FROM {name}\nENV UPON="{name}"\n')
        await build(two, directory, "upon")
        assert f"UPON={name}" in (await two.ensure("upon")).config.environment
    with pytest.raises(NotFound, match=rf"Dockerfile:1: image {registry.address}/nothing:latest .*docker.io/"):
        await build(two, context(base, "FROM nothing\n"), "upon")


async def test_a_build_says_each_thing_once(base: Path, authority: Authority, registry: Registry) -> None:
    images = store(base, "a", authority, registry)
    image_id = await build(images, context(base), "web:1")
    built = await build_with(images, context(base), tags=["web:2"])
    assert built.output.splitlines() == [f"writing image {image_id} done", f"naming to {registry.address}/web:2 done"]
    await lines(images.push("web:1"))
    assert [line for line in await lines(images.pull("web:1")) if image_id[7:] in line] == [image_id]


async def test_base_images_are_pulled_when_needed_with_the_clients_login(
    base: Path, authority: Authority, registry: Registry
) -> None:
    one, two = store(base, "a", authority, registry), store(base, "b", authority, registry)
    directory = context(base, "FROM base\n")
    client = LocalClient({})

    async def version(**options: Any) -> str:
        await build_with(two, directory, client, tags=["upon"], **options)
        return (await two.ensure("upon")).config.labels["version"]

    for number, stored in (("1", "1"), ("2", "1")):
        await build(one, context(base, f"FROM scratch\nLABEL version={number}\n"), "base")
        await lines(one.push("base"))
        assert await version() == stored and client.asked == [registry.address]
    assert await version(pull=True) == "2"
    local = await build(two, context(base, "FROM scratch\nLABEL version=local\nCOPY Dockerfile /\n"), "local")
    for name in ("local", local, local[7:19]):
        assert await version(pull=True, contexts={"base": f"docker-image://{name}"}) == "local"


async def test_a_base_image_for_another_platform_leaves_the_nodes_own_variant_alone(
    base: Path, authority: Authority, registry: Registry
) -> None:
    builder, node = store(base, "a", authority, registry), store(base, "b", authority, registry)
    directory = context(base, "FROM scratch\nARG TARGETARCH\nLABEL for=$TARGETARCH\nCOPY Dockerfile /\n")
    certificates = base / "a/run/images-configuration/certificates"
    buildah = ["buildah", "--root", str(base / "m/root"), "--runroot", str(base / "m/run"), "--storage-driver", "vfs"]
    shell([*buildah, "manifest", "create", "list"])
    for tag, wanted in (("own", ""), ("foreign", "linux/s390x")):
        await build_with(builder, directory, tags=[f"base:{tag}"], platform=wanted)
        await lines(builder.push(f"base:{tag}"))
        part = f"docker://{registry.address}/base:{tag}"
        shell([*buildah, "manifest", "add", "--cert-dir", str(certificates), "list", part])
    shell(
        [*buildah, "manifest", "push", "--cert-dir", str(certificates), "list", f"docker://{registry.address}/base:1"]
    )

    own, directory = await node.ensure("base:1"), context(base, "FROM base:1\n")
    await build_with(node, directory, tags=["upon"], platform="linux/s390x")
    assert (await node.ensure("upon")).config.labels == {"for": "s390x"}
    assert (
        (await node.ensure("base:1")).id
        == (await node.ensure("base", (await node.resolve("base:1")).digest)).id
        == own.id
    )
    before = registry.count("/v2/")
    await build_with(node, directory, platform="linux/s390x")
    assert registry.count("/v2/") == before
    with pytest.raises(FailedPrecondition, match="no variant for linux/riscv64"):
        await build_with(node, directory, platform="linux/riscv64")


async def test_layers_under_a_container_are_never_removed(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    image_id = await build(images, context(base), "localhost/web:1")
    image = await images.ensure("localhost/web:1")
    root = await images.mount("c1", image)
    with pytest.raises(InUse, match=r"in use by 1 container.*c1"):
        await images.remove("localhost/web:1", force=False)
    assert await images.remove("localhost/web:1", force=True) == Removed(image_id, ("localhost/web:1",), True)
    assert (root / "bin" / "busybox").read_bytes() == Path(shutil.which("busybox") or "").read_bytes()
    assert await images.images() == []
    assert (await images.mount("c2", image) / "bin" / "busybox").is_file(), "its container may still be replaced"
    await images.discard("c2")
    with pytest.raises(NotFound):
        await images.remove("localhost/web:1", force=False)
    await images.discard("c1")
    with pytest.raises(NotFound, match="not on this node any more"):
        await images.mount("c2", image)


async def test_pruning_leaves_what_is_tagged_or_stood_on_and_gives_space_back(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    directory = context(base)
    (directory / "ballast").write_bytes(os.urandom(300_000))
    (directory / "Dockerfile").write_text(f"{DOCKERFILE}COPY ballast /ballast\n")
    first = await build(images, directory, "localhost/web:1")
    root = await images.mount("c1", await images.ensure("localhost/web:1"))
    (directory / "ballast").write_bytes(os.urandom(300_000))
    second = await build(images, directory, "localhost/web:1")  # takes over the name
    (directory / "ballast").write_bytes(os.urandom(300_000))
    third = await build(images, directory, "localhost/web:1")
    assert len({first, second, third}) == 3

    pruned = await images.prune(every=False)
    gone = {image.id for image in pruned.images}
    assert second in gone and not gone & {first, third}
    assert 300_000 < pruned.reclaimed_bytes < 600_000
    assert (root / "ballast").is_file() and (root / "bin/busybox").is_file()
    assert {image.id for image in await images.images()} == {first, third}
    assert (await images.prune(every=False)).reclaimed_bytes == 0

    pruned = await images.prune(every=True)
    assert [image.id for image in pruned.images] == [third] and pruned.reclaimed_bytes > 300_000
    assert (root / "ballast").is_file()
    await images.discard("c1")
    assert first in {image.id for image in (await images.prune(every=False)).images}
    layers = base / "a/state/images"
    assert json.loads(next(layers.glob("*-layers/layers.json")).read_bytes() or b"[]") == []


async def test_an_image_that_comes_while_pruning_waits_is_kept_for_its_container(
    base: Path, authority: Authority, registry: Registry
) -> None:
    builder, node = store(base, "a", authority, registry), store(base, "b", authority, registry)
    await build(builder, context(base), "web:1")
    await lines(builder.push("web:1"))
    digest = (await builder.resolve("web:1")).digest
    async with node.holding():
        image = await node.ensure("web:1", digest)  # has a digest but no name
        pruning = asyncio.ensure_future(node.prune(every=True))
        await idle()
        root = await node.mount("c1", image)
        assert not pruning.done()
    assert (await pruning).images == ()
    assert (root / "bin/busybox").is_file()
    await node.discard("c1")
    assert [each.id for each in (await node.prune(every=False)).images] == [image.id]


async def test_a_name_goes_alone_while_the_image_has_others(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    directory = context(base)
    tags = ["localhost/web:1", "localhost/web:2"]
    labels = {"team": "a b"}
    await build_with(images, directory, tags=tags, labels=labels)
    (listed,) = await images.images()
    found = (await images.inspect(tags[0])).config["Labels"]
    assert isinstance(found, dict) and found.items() >= labels.items()
    assert set(listed.names) == set(tags) and listed.size_bytes > 100_000 and listed.created_at > 1e9
    await images.remove(tags[0], force=False)
    assert [image.names for image in await images.images()] == [(tags[1],)]
    assert await images.ensure(tags[1])


async def test_an_image_gets_a_further_name_and_is_shown_in_full(
    base: Path, authority: Authority, registry: Registry
) -> None:
    images = store(base, "a", authority, registry)
    image_id = await build(images, context(base), "web:1")
    assert await images.tag("web:1", "team/web") == (image_id, f"{registry.address}/team/web:latest")
    assert await images.tag(image_id[7:19], "localhost/web:2") == (image_id, "localhost/web:2")
    details = await images.inspect("team/web")
    assert details == await images.inspect(image_id) == await images.inspect(image_id[7:])
    assert set(details.image.names) == {
        f"{registry.address}/web:1", f"{registry.address}/team/web:latest", "localhost/web:2",
    }  # fmt: skip
    assert details.architecture and details.system == "linux" and len(details.layers) >= 2
    assert all(layer.startswith("sha256:") for layer in details.layers)
    assert details.config["Entrypoint"] == ["/bin/busybox"] and details.config["StopSignal"] == "SIGINT"
    digest = (await lines(images.push("team/web")))[-1]
    assert (await images.resolve("team/web"))[:2] == (f"{registry.address}/team/web:latest", digest)

    other = await build(images, context(base, f"{DOCKERFILE}ENV OTHER=1\n"), "other")
    await images.tag("other", "web:1")
    assert (await images.inspect("web:1")).image.id == other, "a name means one image"
    for unknown in ("nothing", "sha256:" + "0" * 64, "0" * 64):
        with pytest.raises(NotFound, match=r"is not on this node|no image on this node has the id"):
            await images.inspect(unknown)
        with pytest.raises(NotFound, match="swarmctl image ls"):
            await images.tag(unknown, "web:3")
    for malformed in ("Web", "web:", f"web@{digest}"):
        with pytest.raises(InvalidArgument):
            await images.tag("web:1", malformed)


@pytest.mark.essential
async def test_archives_carry_several_images_to_another_host(base: Path, authority: Authority) -> None:
    one, two = store(base, "a", authority), store(base, "b", authority)
    await build(one, context(base), "localhost/web:1")
    tree = base / "tree"
    (tree / "bin").mkdir(parents=True)
    shutil.copy(shutil.which("busybox") or "", tree / "bin/sh")
    shell(["tar", "-C", str(tree), "-cf", str(base / "tree.tar"), "."])
    imported = await one.import_archive(base / "tree.tar", "localhost/base:7", ['CMD ["/bin/sh"]', "ENV A=b"])
    image = await one.ensure("localhost/base:7")
    assert image.id == imported and image.config.command == ("/bin/sh",) and image.config.environment[-1] == "A=b"
    await save(one, ["localhost/web:1", "localhost/base:7"], base / "both.tar")
    assert await two.load(base / "both.tar") == ["localhost/web:1", "localhost/base:7"]
    root = await two.mount("c", await two.ensure("localhost/base:7"))
    assert (root / "bin/sh").is_file()
    await two.discard("c")


async def test_archives_keep_images_without_a_name_and_may_be_compressed(base: Path, authority: Authority) -> None:
    one, two, three = (store(base, name, authority) for name in "abc")
    id_ = (await build(one, context(base), "localhost/web:1")).removeprefix("sha256:")
    await save(one, [id_], base / "nameless.tar")
    await save(one, [id_, "localhost/web:1"], base / "both.tar")
    (base / "both.tar.zst").write_bytes(zstd.compress((base / "both.tar").read_bytes()))
    assert await two.load(base / "nameless.tar") == [f"sha256:{id_}"]
    assert await three.load(base / "both.tar.zst") == ["localhost/web:1"]


async def test_an_archive_that_is_damaged_is_no_fault_of_a_registry(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    await build(images, context(base), "localhost/web:1")
    await save(images, ["localhost/web:1"], base / "whole.tar")
    with tarfile.open(base / "whole.tar") as whole, tarfile.open(base / "lacking.tar", "w") as lacking:
        for member in whole:
            if member.name == "manifest.json":
                lacking.addfile(member, whole.extractfile(member))
    (base / "empty.tar").touch()
    (base / "cut.tar").write_bytes((base / "whole.tar").read_bytes()[:100_000])
    for name, reason in (("lacking", "damaged"), ("empty", "empty"), ("cut", "truncated")):
        with pytest.raises(InvalidArgument, match=f"not an image archive: it is {reason}"):
            await images.load(base / f"{name}.tar")
    assert await images.load(base / "whole.tar") == ["localhost/web:1"]


async def test_each_failure_has_its_error_and_names_the_registry(
    base: Path, authority: Authority, registry: Registry
) -> None:
    images = store(base, "a", authority, registry)
    nowhere = f"127.0.0.1:{free_port()}"
    expected: list[tuple[str, type[SwarmError]]] = [("nothing:1", NotFound), (f"{nowhere}/web", Unavailable)]
    for reference, kind in expected:
        place = registry.address if "/" not in reference else nowhere
        with pytest.raises(kind, match=place):
            await images.ensure(reference)
        with pytest.raises(kind, match=place):
            await images.resolve(reference)
    # A node with a certificate from another cluster.
    stranger = store(base, "b", Authority(), registry)
    with pytest.raises(Unavailable, match="certificate"):
        await stranger.ensure("web:1")
    with pytest.raises(Unavailable, match=r"(?i)certificate"):
        await stranger.resolve("web:1")
    with pytest.raises(NotFound, match="not on this node"):
        await lines(images.push("web:1"))


async def test_credentials_are_asked_for_and_used(
    base: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    (base / "passwords").write_bytes(b"u:%b\n" % bcrypt.hashpw(b"p", bcrypt.gensalt(4)))
    plain = registries.start(base / "plain", None, password_file=base / "passwords")
    try:
        images = store(base, "a", authority)
        auth, wrong = base64.b64encode(b"u:p").decode(), base64.b64encode(b"u:q").decode()
        name = f"{plain.address}/team/web:1"
        await build(images, context(base), name)
        for refused in ("", wrong):
            with pytest.raises(PermissionDenied, match=plain.address):
                await lines(images.push(name, refused))
        digest = (await lines(images.push(name, auth)))[-1]
        with pytest.raises(PermissionDenied):
            await images.resolve(name, wrong)
        assert (await images.resolve(name, auth))[:2] == (name, digest)
        other = store(base, "b", authority)

        async def own() -> list[LoginSpec]:
            return [LoginSpec(name=plain.address, username="u", password="p")]

        with pytest.raises(PermissionDenied):
            await other.ensure(name, digest)
        assert (await other.ensure(name, digest, own)).digest == digest
        assert not list((base / "b/run").rglob("auth-*")), "credentials must not stay on the disk"

        (base / "host.json").write_text(json.dumps({"auths": {plain.address: {"auth": auth}}}))
        monkeypatch.setenv("REGISTRY_AUTH_FILE", str(base / "host.json"))
        other.logins.use([LoginSpec(name=plain.address, username="u", password="expired")])
        assert (await other.resolve(name)).digest == digest, "the host's login follows a refused one"
        assert (await lines(other.pull(name)))[-1].startswith("sha256:")
    finally:
        plain.stop()


async def test_a_list_of_platforms_is_pinned_as_a_list(base: Path, authority: Authority, registry: Registry) -> None:
    images = store(base, "a", authority, registry)
    await build(images, context(base), "web:1")
    pushed = (await lines(images.push("web:1")))[-1]
    tls = TlsFiles(base / "a/certificates")
    certificates = base / "a/run/images-configuration/certificates"
    assert (certificates / "client.key").read_bytes() == tls.key.read_bytes()
    buildah = ["buildah", "--root", str(base / "m/root"), "--runroot", str(base / "m/run"), "--storage-driver", "vfs"]
    for words in (
        ["manifest", "create", "list"],
        ["manifest", "add", "--cert-dir", str(certificates), "list", f"docker://{registry.address}/web@{pushed}"],
        ["manifest", "push", "--all", "--cert-dir", str(certificates), "list", f"docker://{registry.address}/multi:1"],
    ):
        shell([*buildah, *words])
    digest = (await images.resolve("multi:1")).digest
    assert digest != pushed
    for name in ("web:1", "multi:1"):
        assert (await images.resolve(name, with_config=True)).config["Entrypoint"] == ["/bin/busybox"]
    node = store(base, "b", authority, registry)
    image = await node.ensure("multi:1", digest)
    assert image.digest == digest and image.config.entrypoint == ("/bin/busybox",)
    before = registry.count("GET ")
    assert (await node.ensure("multi:1", digest)).id == image.id
    assert registry.count("GET ") == before


async def test_lookups_and_pulls_obey_the_same_configuration(
    base: Path, authority: Authority, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A registry with its own CA, which also serves another one's images. No request goes to that one."""
    builder = store(base, "a", authority, registry)
    await build(builder, context(base), "team/web:1")
    digest = (await lines(builder.push("team/web:1")))[-1]
    configuration, tls = base / "home/.config/containers", authority.issue(base / "client")
    certificates = configuration / "certs.d" / registry.address
    certificates.mkdir(parents=True)
    for name, file in (("ca.crt", tls.ca), ("us.cert", tls.certificate), ("us.key", tls.key)):
        shutil.copy(file, certificates / name)
    (configuration / "registries.conf.d").mkdir()
    (configuration / "registries.conf.d/moved.conf").write_text(
        f'[[registry]]\nprefix = "old.example.com/our"\nlocation = "{registry.address}/team"\n'
    )
    monkeypatch.setenv("HOME", str(base / "home"))
    node = store(base, "b", authority)
    assert (await node.resolve("old.example.com/our/web:1")).digest == digest
    assert (await node.ensure("old.example.com/our/web:1", digest)).digest == digest


async def test_a_full_disk_says_which(base: Path, authority: Authority) -> None:
    small = base / "small"
    small.mkdir()
    shell(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(small)])
    try:
        images = BuildahImages(small / "state", base / "run", authority.issue(base / "tls"))
        with pytest.raises(ResourceExhausted, match="not enough space"):
            await build(images, context(base), "localhost/x")
    finally:
        shell(["umount", "-l", str(small)])


async def test_a_small_archive_with_a_large_content_does_not_fill_the_disk(
    base: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "RESERVE", 0.5)
    size = 400 << 20
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        entry = tarfile.TarInfo("zeros")
        entry.size = size
        tar.addfile(entry, io.BytesIO(bytes(size)))
    small = base / "small"
    small.mkdir()
    shell(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(small)])
    try:
        images = BuildahImages(small / "state", base / "run", authority.issue(base / "tls"))
        archive = small / "sent.tar"
        archive.write_bytes(gzip.compress(content.getvalue(), 1))
        await images.images()
        free = shutil.disk_usage(small).free
        with pytest.raises(ResourceExhausted, match="not enough space"):
            await images.import_archive(archive, "localhost/x", [])
        assert not await images.images()
        assert shutil.disk_usage(small).free > free - (1 << 20)
        (small / "context").mkdir()
        with pytest.raises(ResourceExhausted, match="not enough space"):
            await confined.unpack_context(archive, small / "context")
    finally:
        shell(["umount", "-l", str(small)])


async def test_very_many_layers_are_mounted_where_the_path_is_long(base: Path) -> None:
    """With absolute paths, the layers' names would not fit into the mount options."""
    store_directory = base / ("a" * 100) / "overlay"
    names = [f"l/{number:026d}" for number in range(120)]
    for name in names:
        (store_directory / name).mkdir(parents=True)
        (store_directory / name / f"file-{name[-3:]}").touch()
    places = [base / name for name in ("upper", "work", "merged")]
    for place in places:
        place.mkdir()
    before = Path.cwd()
    await mounting.OverlayMounter(store_directory).mount(names, *places)
    assert len(list(places[2].iterdir())) == 120
    assert Path.cwd() == before
    mounting.unmount(places[2])
    mounting.unmount(places[2])


async def test_a_host_without_overlay_copies(base: Path, authority: Authority) -> None:
    (base / "a/state/images/vfs-images").mkdir(parents=True)
    images = store(base, "a", authority)
    await build(images, context(base), "localhost/web")
    image = await images.ensure("localhost/web")
    roots = [await images.mount(name, image) for name in ("c1", "c2")]
    (roots[0] / "bin/busybox").unlink()
    assert (roots[1] / "bin/busybox").is_file()
    assert await images.mounted() == {"c1", "c2"}
    await images.discard("c1")
    assert await images.mounted() == {"c2"}


async def test_five_hosts_on_one_machine_pull_at_once(base: Path, authority: Authority, registry: Registry) -> None:
    builder = store(base, "a", authority, registry)
    await build(builder, context(base), "web")
    await lines(builder.push("web"))
    nodes = [store(base, f"n{number}", authority, registry) for number in range(5)]
    pulled = await asyncio.gather(*(node.ensure("web") for node in nodes))
    assert len({image.id for image in pulled}) == 1


async def test_a_missing_buildah_is_named(base: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch) -> None:
    images, name = store(base, "a", authority), f"127.0.0.1:{free_port()}/x"
    await build(images, context(base, "FROM scratch\nCOPY Dockerfile /\n"), name)
    monkeypatch.setenv("PATH", str(base))
    with pytest.raises(FailedPrecondition, match=r"buildah.*not installed"):
        await lines(images.push(name))


async def test_a_step_with_a_bind_mount_sees_changed_sources(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    text = """FROM scratch AS sources
COPY main /main
FROM scratch AS base
COPY busybox /bin/busybox
FROM base AS staged
RUN --mount=type=bind,from=sources,target=/src ["/bin/busybox", "cp", "/src/main", "/from-stage"]
FROM base
RUN --mount=type=bind,target=/src ["/bin/busybox", "cp", "/src/main", "/from-context"]
COPY --from=staged /from-stage /
"""
    directory = context(base, text)
    for version in ("old", "new"):
        (directory / "main").write_text(version)
        await build(images, directory, "localhost/x")
    root = await images.mount("c", await images.ensure("localhost/x"))
    assert [(root / name).read_text() for name in ("from-context", "from-stage")] == ["new", "new"]
    assert not list(root.glob("dev/.*"))


async def test_a_long_here_document_is_built_and_a_long_line_is_refused(base: Path, authority: Authority) -> None:
    images, data = store(base, "a", authority), ("x" * 69 + "\n") * 2000
    start = 'FROM scratch\nCOPY busybox /bin/busybox\nSHELL ["/bin/busybox", "sh", "-c"]\n'
    await build(images, context(base, f"{start}RUN busybox cat <<E >/data\n{data}E\nUSER 33\n"), "localhost/x")
    image = await images.ensure("localhost/x")
    assert image.config.user == "33"
    assert (await images.mount("c", image) / "data").read_text() == data
    longest = "#" * 65_535
    await build(images, context(base, f"FROM scratch\n{longest}\nUSER 34\n"), "localhost/x")
    assert (await images.ensure("localhost/x")).config.user == "34"
    with pytest.raises(InvalidArgument, match="Dockerfile:2: "):
        await build(images, context(base, f"FROM scratch\n{longest}#\nUSER 33\n"), "localhost/x")


async def test_an_onbuild_step_with_a_bind_mount_sees_changed_sources(base: Path, authority: Authority) -> None:
    images = store(base, "a", authority)
    step = 'RUN --mount=type=bind,target=/src ["/bin/busybox", "cp", "/src/main", "/main"]'
    await build(images, context(base, f"FROM scratch\nCOPY busybox /bin/busybox\nONBUILD {step}\n"), "localhost/base")
    directory = context(base, "FROM localhost/base\n")
    for version in ("old", "new"):
        (directory / "main").write_text(version)
        await build(images, directory, "localhost/x")
    assert (await images.mount("c", await images.ensure("localhost/x")) / "main").read_text() == "new"


async def test_the_default_registry_may_have_a_ca_in_certs_d(
    base: Path, authority: Authority, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    builder = store(base, "a", authority, registry)
    await build(builder, context(base, "FROM scratch\nCOPY Dockerfile /\n"), "web:1")
    digest = (await lines(builder.push("web:1")))[-1]
    certificates, tls = base / "home/.config/containers/certs.d" / registry.address, authority.issue(base / "client")
    certificates.mkdir(parents=True)
    for name, file in (("ca.crt", tls.ca), ("us.cert", tls.certificate), ("us.key", tls.key)):
        shutil.copy(file, certificates / name)
    monkeypatch.setenv("HOME", str(base / "home"))
    node = store(base, "b", Authority("the swarm's CA"), registry)
    assert (await node.resolve("web:1")).digest == digest
    assert (await node.ensure("web:1", digest)).digest == digest


async def test_a_short_name_in_an_archive_works_after_the_load(
    base: Path, authority: Authority, registry: Registry
) -> None:
    images = store(base, "a", authority, registry)
    saved = await build(images, context(base, "FROM scratch\nCOPY Dockerfile /\n"), "web:1")
    await save(images, ["web:1"], base / "ours.tar")
    with tarfile.open(base / "ours.tar") as ours, tarfile.open(base / "dockers.tar", "w") as dockers:
        for member in ours:
            content = ours.extractfile(member) if member.isfile() else None
            if member.name == "manifest.json" and content is not None:
                data = json.dumps([json.load(content)[0] | {"RepoTags": ["app:1", "team/app:2"]}]).encode()
                member.size, content = len(data), io.BytesIO(data)
            dockers.addfile(member, content)
    other = store(base, "b", authority, registry)
    kept = await build(other, context(base, "FROM scratch\nLABEL a=b\n"), "localhost/app:1")
    assert await other.load(base / "dockers.tar") == ["app:1", "team/app:2"]
    assert {image.id: set(image.names) for image in await other.images()} == {
        saved: {f"{registry.address}/app:1", f"{registry.address}/team/app:2"},
        kept: {"localhost/app:1"},
    }
    for text in ("app:1", saved[7:12], saved[:12]):
        assert (await other.inspect(text)).image.id == saved
    await other.tag(kept, saved[7:12])
    assert (await other.inspect(saved[7:12])).image.id == kept, "a name comes before a short id"


async def test_an_index_with_only_a_32_bit_image_is_pulled(
    base: Path, authority: Authority, registry: Registry
) -> None:
    builder, node = store(base, "a", authority, registry), store(base, "b", authority, registry)
    built = await build(builder, context(base, "FROM scratch\nCOPY Dockerfile /\n"), "web")
    await lines(builder.push("web"))
    for tag, architecture in (("old", also_runs(platform.machine())), ("foreign", "s390x")):
        registries.put_index(registry.address, TlsFiles(base / "a/certificates"), "web", tag, [architecture])
    assert (await node.ensure("web:old", (await node.resolve("web:old")).digest)).id == built
    with pytest.raises(FailedPrecondition, match="no variant"):
        await node.ensure("web:foreign")
