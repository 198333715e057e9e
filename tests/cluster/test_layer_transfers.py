"""A layer that a node puts together from its own files and a peer's equals the one that buildah unpacked on that peer."""

import io
import os
import random
import stat
import tarfile
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from swarm.basics.errors import Unavailable
from swarm.images.documents import digest_of

from agent.images.storage import layer_archives
from agent.images.store import BuildahImages
from tests.cluster import test_image_peers as peers
from tests.cluster.test_image_peers import NATIVE, OTHER, Swarm, layer, lines
from tests.support.images import registry as registries

pytestmark, swarm, sending = peers.pytestmark, peers.swarm, peers.sending

NET_RAW = "\x01\0\0\x02\0\x20" + "\0" * 14
DIRECTORIES = ("app", "app/caf\udce9", "app/" + "long" * 40, "etc")


@dataclass(frozen=True)
class Entry:
    type: bytes = tarfile.REGTYPE
    content: bytes = b""
    mode: int = 0o644
    uid: int = 0
    mtime: float = 1000
    linkname: str = ""
    pax_headers: dict[str, str] = field(default_factory=dict)


def random_entry(chance: random.Random) -> Entry:
    entry = Entry(mode=chance.choice([0o644, 0o4755, 0]), uid=chance.choice([0, 7, 3_000_000]))
    entry = replace(entry, mtime=chance.randrange(1 << 30) + chance.choice([0, 0.25]))
    if chance.random() < 0.2:
        return replace(entry, type=chance.choice([tarfile.SYMTYPE, tarfile.FIFOTYPE, tarfile.DIRTYPE]), linkname="../x")
    xattrs = chance.choice([{}, {}, {"SCHILY.xattr.user.a": "b"}, {"SCHILY.xattr.security.capability": NET_RAW}])
    return replace(entry, content=chance.randbytes(chance.choice([0, 1, 511, 512, 513, 20_000])), pax_headers=xattrs)


def changed(before: dict[str, Entry], chance: random.Random) -> dict[str, Entry]:
    after = {f"{chance.choice(DIRECTORIES)}/{chance.random()}": random_entry(chance) for _ in range(40)}
    for name, entry in before.items():
        directory, _, last = name.rpartition("/")
        changes = [
            {},
            {name: random_entry(chance)},
            {f"{name}-moved": entry},
            {name: replace(entry, mode=0o600)},
            {name: replace(entry, mtime=5)},
            {name: replace(entry, content=entry.content[::-1])},
            {f"{directory}/.wh.{last}": Entry()},
        ]
        if not last.startswith(".wh."):
            after |= chance.choice(changes) if chance.random() < 0.5 else {name: entry}
    return after | {"version": Entry(content=chance.randbytes(9))}


def packed(files: dict[str, Entry], prefix: str, tar_format: int) -> bytes:
    entries = {name: Entry(tarfile.DIRTYPE, mode=0o2750, uid=9) for name in (".", *DIRECTORIES)}
    entries |= {"app/big": Entry(content=random.Random(0).randbytes(1_500_000)), "etc/.wh..wh..opq": Entry()}
    entries |= {"app/twin": Entry(tarfile.LNKTYPE, linkname=f"{prefix}app/big"), "etc/job": Entry(content=b"job")}
    entries |= {"implied/file": Entry(), "app/implied/file": Entry()}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tar_format) as tar:
        for name, entry in (entries | files).items():
            member = tarfile.TarInfo(prefix + name)
            for key in vars(entry).keys() - {"content"}:
                setattr(member, key, getattr(entry, key))
            member.size, member.gid = len(entry.content), entry.uid // 2
            tar.addfile(member, io.BytesIO(entry.content))
    return archive.getvalue()


async def files_of(images: BuildahImages, archive: bytes) -> Path:
    layers = await images.storage.intact_layers()
    return layers.own_files(layers.with_diff_id(digest_of(archive)))


def described(root: Path) -> dict[Path, tuple]:
    found = {}
    for path in root.rglob("*"):
        status = path.lstat()
        mode = status.st_mode
        content = path.readlink() if stat.S_ISLNK(mode) else stat.S_ISREG(mode) and digest_of(path.read_bytes())
        xattrs = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        time = min(status.st_mtime_ns, (1 << 30) * 10**9)  # a later one is the time of unpacking
        found[path.relative_to(root)] = oct(mode), status.st_uid, status.st_gid, status.st_rdev, time, xattrs, content
    return found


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
