"""A layer that a node puts together from its own files and a peer's equals the one that buildah unpacked on that peer."""

import random
import tarfile
from dataclasses import dataclass

import pytest
from swarm.basics.errors import Unavailable
from swarm.images.documents import digest_of

from agent.images.storage import layer_archives
from agent.images.store import BuildahImages
from tests.support.images import registry as registries
from tests.support.images.peers import NATIVE, OTHER, Swarm, layer, sending, swarm
from tests.support.images.random_layers import Entry, changed, described, files_of, packed
from tests.support.images.stores import NEEDS_BUILDAH, lines

__all__ = ["sending", "swarm"]

pytestmark = NEEDS_BUILDAH


async def release(swarm: Swarm, holder: BuildahImages, archive: bytes) -> str:
    """Publishes an image on the node `a`, for a task on `b`."""
    image_id = await swarm.add(holder, "web:1", OTHER, archive)
    swarm.world.add_task("b", digest := swarm.world.publish("web:1", ["a"], len(OTHER + archive), **{NATIVE: image_id}))
    return digest


def counting(sent: list[int]):
    return lambda _, pieces: (sent.append(len(piece)) or piece for piece in pieces)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.images.peers.sending.BATCH_BYTES", 10_000)


@pytest.mark.parametrize("seed", range(4))
async def test_a_rebuilt_layer_equals_the_original_also_after_a_broken_transfer(swarm: Swarm, sending, seed) -> None:
    chance, a, b = random.Random(seed), await swarm.node("a"), await swarm.node("b")
    style = ("", "./")[seed % 2], (tarfile.PAX_FORMAT, tarfile.GNU_FORMAT)[seed // 2 % 2]
    files, archives, known = {}, [], set()
    for version in range(3):
        files = changed({name: entry for name, entry in files.items() if "/" in name}, chance)
        archives.append(archive := packed(files, *style))
        digest = await release(swarm, a, archive)
        new_bytes = sum(len(entry.content) for entry in files.values() if entry.content not in known)
        known = {entry.content for entry in files.values()}
        if version == 2:
            sending["a"], before = BreakAfter(chance.randrange(new_bytes)), swarm.leftovers("b")
            with pytest.raises(Unavailable, match="the link broke"):
                await b.ensure("web:1", digest, own=True)
            assert swarm.leftovers("b") == before
        sending["a"] = counting(sent := [])
        assert (await b.ensure("web:1", digest, own=True)).id == digest
        assert version == 0 or (sum(sent) < new_bytes if version == 2 else sum(sent) == new_bytes)

    for archive in archives:
        assert b"".join(layer_archives.read_layer(await b.storage.intact_layers(), digest_of(archive))) == archive
        assert described(await files_of(b, archive)) == described(await files_of(a, archive))
    first, last = await files_of(b, archives[0]), await files_of(b, archives[-1])
    assert not (last / "app/twin").samefile(first / "app/big") and (last / "etc/job").stat().st_nlink == 1


@dataclass
class BreakAfter:
    size: int

    def __call__(self, _, pieces):
        for piece in pieces:
            if len(piece) > self.size:
                if self.size:
                    yield piece[: self.size]
                raise Unavailable("the link broke")
            self.size -= len(piece)
            yield piece


def versions() -> list[bytes]:
    return [layer({"same": b"s" * 1000, "version": version}) for version in (b"1", b"2")]


async def test_a_rebuilt_image_outlives_the_earlier_one_and_can_be_pushed(swarm: Swarm) -> None:
    a, b = await swarm.node("a"), await swarm.node("b")
    old, new = [await b.ensure("web:1", await release(swarm, a, each), own=True) for each in versions()]
    (await b.mount("old", old) / "same").write_text("changed")
    await b.discard("old")
    await b.remove(f"web@{old.id}", force=False)
    assert (await b.mount("new", new) / "same").read_text() == "s" * 1000
    registry = registries.start(swarm.base / "registry", None)
    try:
        await b.tag(new.id, name := f"{registry.address}/web:1")
        await lines(b.push(name))
        assert (await lines(swarm.store("c").pull(name)))[-1] == new.id
    finally:
        registry.stop()


@pytest.mark.parametrize("cause", ["changed file", "lost file", "unusual archive"])
async def test_the_whole_layer_comes_if_files_do_not_work(swarm: Swarm, sending, cause: str) -> None:
    a, b, (old, new) = await swarm.node("a"), await swarm.node("b"), versions()
    await b.ensure("web:1", await release(swarm, a, old), own=True)
    if cause == "changed file":
        (await files_of(b, old) / "same").write_bytes(bytes(1000))
    elif cause == "lost file":
        (await files_of(b, old) / "same").unlink()
    else:
        new = layer({"usr/lib/a": b"1", "lib": "usr/lib", "lib/b": b"2"})
    sending["a"] = counting(sent := [])
    await b.ensure("web:1", await release(swarm, a, new), own=True)
    assert len(new) in sent
    assert described(await files_of(b, new)) == described(await files_of(a, new))


async def test_files_come_from_the_last_release_although_the_one_before_stopped_later(swarm: Swarm, sending) -> None:
    a, b = await swarm.node("a"), await swarm.node("b")
    first = await b.ensure("web:1", await release(swarm, a, layer({"version": b"0"})), own=True)
    await b.mount("first", first)
    second, third = versions()
    await b.ensure("web:1", await release(swarm, a, second), own=True)
    await b.discard("first")
    sending["a"] = counting(sent := [])
    await b.ensure("web:1", await release(swarm, a, third), own=True)
    assert sent == [1]


async def test_a_peer_learns_nothing_about_the_files_of_other_repositories(swarm: Swarm, sending) -> None:
    a, b, (old, new) = await swarm.node("a"), await swarm.node("b"), versions()
    await swarm.add(b, "web-private:1", OTHER, old)
    sending["a"] = counting(sent := [])
    await b.ensure("web:1", await release(swarm, a, new), own=True)
    assert sent == [1001]


@pytest.mark.parametrize("tar_format", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT])
async def test_a_file_with_a_wrong_date_does_not_cost_the_whole_layer(swarm: Swarm, sending, tar_format: int) -> None:
    a, b, files = await swarm.node("a"), await swarm.node("b"), {}
    for time in (-3600, 9 * 10**9, 10**10):
        for kind in (tarfile.REGTYPE, tarfile.LNKTYPE, tarfile.SYMTYPE, tarfile.DIRTYPE):
            files[f"app/{time}-{kind.decode()}"] = Entry(kind, mtime=time, linkname=f"app/{time}-0")
    del files[f"app/{10**10}-{tarfile.SYMTYPE.decode()}"]  # its time overflows in buildah
    archive = packed(files, "", tar_format)
    sending["a"] = counting(sent := [])
    await b.ensure("web:1", await release(swarm, a, archive), own=True)
    assert sum(sent) < len(archive)
    assert described(await files_of(b, archive)) == described(await files_of(a, archive))
