"""The files of standalone containers, with real overlays and buildah: they outlive restarts, and become images."""

import io
import os
import shutil
import tarfile
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import InUse, NotFound
from swarm.host.mount_table import mount_points

from agent.host.layout import ContainerOwner
from agent.images import container_files
from agent.images.changes import ChangeKind
from agent.images.storage.unpacker import Unusual
from agent.images.store import BuildahImages
from tests.support.images.registry import Authority, Registry
from tests.support.images.stores import authority, build, context, lines, registry, store

__all__ = ["authority", "registry"]  # fixtures

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("buildah") is None, reason="needs root and buildah"),
]

MINE, OTHER = "ab" * 32, "cd" * 32
DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
COPY busybox /old/file
COPY busybox /old/kept
COPY busybox /gone/a
ENV A=1
HEALTHCHECK CMD ["/bin/busybox", "true"]
CMD ["/bin/busybox", "sh"]
"""


async def made(base: Path, authority: Authority) -> tuple[BuildahImages, Path]:
    images = store(base, "a", authority)
    await build(images, context(base, DOCKERFILE), "localhost/web:1")
    return images, await images.mount(MINE, await images.ensure("localhost/web:1"), owner=ContainerOwner.STANDALONE)


async def test_files_outlive_a_restart_and_keep_their_image(base: Path, authority: Authority) -> None:
    images, root = await made(base, authority)
    assert root == base / "a/state/engine/rootfs" / MINE / "merged"
    (root / "written").write_text("by me")
    root.chmod(0o700)
    await images.unmount(MINE)
    again = store(base, "a", authority)
    assert await again.mounted() == set(), "only those of tasks, which may be cleaned up"
    with pytest.raises(InUse, match="1 container"):
        await again.remove("localhost/web:1", force=False)
    await again.remove("localhost/web:1", force=True)
    assert (await again.prune(every=True)).images == ()
    assert await again.mount(MINE) == root == await again.mount(MINE)
    assert (root / "written").read_text() == "by me" and (root / "bin/busybox").exists()
    assert root.stat().st_mode & 0o777 == 0o700
    await again.discard(MINE)
    assert not root.parent.exists()
    with pytest.raises(NotFound, match="no files"):
        await again.mount(MINE)
    assert await again.images(nameless=True) == [], "the image that was kept for the container went with it"


async def test_differences_and_sizes(base: Path, authority: Authority) -> None:
    images, root = await made(base, authority)
    assert await images.changes(MINE) == []
    size = (await images.root_sizes([MINE]))[MINE]
    assert size.written == 0 < size.whole
    (root / "old/file").unlink()
    shutil.rmtree(root / "gone")
    (root / "gone").mkdir()
    (root / "gone/b").write_bytes(bytes(1000))
    (root / "etc").mkdir()
    (root / "etc/hosts").touch()
    expected = [("/gone", 0), ("/gone/a", 2), ("/gone/b", 1), ("/old", 0), ("/old/file", 2)]
    assert [tuple(change) for change in await images.changes(MINE)] == expected
    assert await images.root_sizes(["0" * 64, MINE]) == {MINE: (1000, size.whole + 1000)}


async def test_a_container_becomes_an_image(base: Path, authority: Authority, registry: Registry) -> None:
    """Its image came from a registry, so its layers were compressed."""
    builder, images = store(base, "a", authority, registry), store(base, "b", authority, registry)
    await build(builder, context(base, DOCKERFILE), "web:1")
    await lines(builder.push("web:1"))
    root = await images.mount(MINE, await images.ensure("web:1"), owner=ContainerOwner.STANDALONE)
    (root / "old/file").unlink()
    shutil.rmtree(root / "gone")
    (root / "new").write_text("content")
    before = sum(path.stat().st_blocks for path in (base / "b/state/images").rglob("*")) * 512
    image_id = await images.commit(
        MINE, "web:2", configs=[{"Env": ["B=2"], "Hostname": "x"}], author="me", message="first"
    )
    grown = sum(path.stat().st_blocks for path in (base / "b/state/images").rglob("*")) * 512 - before
    assert grown < 500_000, "the layers below are shared"
    details = await images.inspect("web:2")
    assert details.image.id == image_id and len(details.image.names) == 1
    assert details.config["Env"][-2:] == ["A=1", "B=2"] and "Hostname" not in details.config
    assert details.config["Healthcheck"] and details.document["comment"] == "first"
    other = await images.mount(OTHER, await images.ensure("web:2"), owner=ContainerOwner.STANDALONE)
    assert (other / "new").read_text() == "content" and (other / "bin/busybox").exists()
    assert not (other / "gone").exists() and sorted(path.name for path in (other / "old").iterdir()) == ["kept"]
    await lines(images.push("web:2"))
    assert (await builder.ensure("web:2")).config.environment[-2:] == ("A=1", "B=2")


async def test_a_commit_may_lack_a_name_and_change_the_configuration(base: Path, authority: Authority) -> None:
    images, root = await made(base, authority)
    (root / "new").touch()
    plain = await images.commit(MINE)
    assert (await images.inspect(plain)).image.names == ()
    assert plain in {image.id for image in await images.images(nameless=True)}
    changed = await images.commit(MINE, "localhost/web:2", changes=['CMD ["ls"]', "LABEL a=b"])
    details = await images.inspect("localhost/web:2")
    assert (details.image.id, details.config["Cmd"]) == (changed, ["ls"])
    assert details.config["Healthcheck"] and ("a", "b") in details.config["Labels"].items()  # type: ignore[attr-defined]


async def test_a_commit_needs_buildah_only_for_an_unusual_layer(
    base: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    images, root = await made(base, authority)
    monkeypatch.setattr(images.storage, "stream", buildah := Mock(wraps=images.storage.stream))
    (root / "new").write_text("content")
    await images.commit(MINE)
    assert not buildah.called
    monkeypatch.setattr(container_files, "unpack", Mock(side_effect=Unusual))
    await images.commit(MINE, "localhost/web:2")
    assert buildah.call_count == 1
    other = await images.mount(OTHER, await images.ensure("localhost/web:2"), owner=ContainerOwner.STANDALONE)
    assert (other / "new").read_text() == "content"


async def test_an_export_is_a_plain_archive(base: Path, authority: Authority) -> None:
    images, root = await made(base, authority)
    (root / "-odd name").write_text("x")
    archive = b"".join([piece async for piece in images.export(MINE)])
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert {"-odd name", "bin", "bin/busybox", "old/file"} <= set(tar.getnames())
    with (base / "exported").open("wb") as output:
        assert [piece async for piece in images.export(MINE, output)] == [b""]
    assert (base / "exported").read_bytes() == archive


async def test_the_same_without_overlays(base: Path, authority: Authority) -> None:
    (base / "a/state/images/vfs-images").mkdir(parents=True)
    images, root = await made(base, authority)
    (root / "new").write_text("mine")
    (root / "old/file").unlink()
    await images.unmount(MINE)
    assert await images.mount(MINE) == root
    expected = [("/new", ChangeKind.ADDED), ("/old", ChangeKind.MODIFIED), ("/old/file", ChangeKind.DELETED)]
    assert await images.changes(MINE) == expected
    await images.commit(MINE, "localhost/web:2")
    other = await images.mount(OTHER, await images.ensure("localhost/web:2"), owner=ContainerOwner.STANDALONE)
    assert (other / "new").read_text() == "mine" and not (other / "old/file").exists()
    assert mount_points(base) == set()
