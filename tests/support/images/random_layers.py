"""Draws layers with every kind of entry, and describes the files that a store makes of them."""

import io
import os
import random
import stat
import tarfile
from dataclasses import dataclass, field, replace
from pathlib import Path

from swarm.images.documents import digest_of

from agent.images.store import BuildahImages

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
