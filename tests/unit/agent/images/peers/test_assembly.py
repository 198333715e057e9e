"""Whatever entries a peer sends, they stay in their directory and give the layer of the digest, or none."""

import random
import tarfile
from contextlib import closing, suppress
from pathlib import Path

import pytest
from swarm.images.documents import digest_of
from swarm.rpc.frames import compressed
from swarm.v1.image_peers_pb2 import LayerEntries

from agent.images.peers.assembly import Assembly, Mismatch
from agent.images.peers.earlier import EarlierFiles
from agent.images.storage import tar_split
from agent.images.storage.layers import Layers

pytestmark = pytest.mark.root

Entry = tuple[bytes, bytes]  # header and content
BLOCK, END = b"x" * 512, (bytes(1024), b"")


def entry(name: str, content: bytes = b"", **fields: object) -> Entry:
    member = tarfile.TarInfo(name)
    for key, value in {"size": len(content), **fields}.items():
        setattr(member, key, value)
    return member.tobuf(), content


def assemble(directory: Path, entries: list[Entry], *, crc_error: int = 0, earlier: EarlierFiles | None = None) -> Path:
    """The digest always matches, so the other checks must refuse."""
    archive, batch = b"".join(header + content for header, content in entries), LayerEntries()
    for header, content in entries:
        batch.entries.add(header=header, size=len(content), crc=tar_split.crc64(content) ^ crc_error)
    directory.mkdir()
    earlier = earlier or EarlierFiles(Layers(directory, "overlay"), [])
    with closing(Assembly(digest_of(archive), len(archive), directory, earlier)) as assembly:
        lacking = assembly.choose(compressed(batch.SerializeToString()))
        if assembly.advance():
            assembly.advance(compressed(b"".join(entries[at][1] for at in lacking)))
        return assembly.finish().files


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").write_bytes(BLOCK)
    return tmp_path / "outside"


def state(directory: Path) -> list[tuple]:
    found = ((path, path.stat()) for path in (directory, *directory.iterdir()))
    return [(path, one.st_mode, one.st_nlink, one.st_mtime_ns, one.st_ctime_ns) for path, one in found]


@pytest.mark.parametrize("seed", range(3))
def test_no_entries_reach_outside(tmp_path: Path, outside: Path, seed: int) -> None:
    chance, before = random.Random(seed), state(outside)
    targets = [str(outside), f"{outside}/file", "../../outside", "../../outside/file", "a", "a/file"]
    names = [*targets, "a", "a", "b", "a/new", "a/.wh.new", "a/.wh..wh..opq", ".wh...", "."]
    kinds = [tarfile.SYMTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.DIRTYPE, tarfile.REGTYPE, tarfile.FIFOTYPE]
    for number in range(200):
        entries = [entry("a", type=tarfile.SYMTYPE, linkname=chance.choice(targets))][: chance.randrange(3)]
        for kind in chance.choices(kinds, k=2):
            content = chance.choice([b"", BLOCK]) if kind == tarfile.REGTYPE else b""
            entries.append(entry(chance.choice(names), content, type=kind, linkname=chance.choice(targets)))
        with suppress(Mismatch):
            assemble(tmp_path / str(number), entries)
        assert state(outside) == before


@pytest.mark.parametrize("link", ["a", "a/file"])
def test_links_in_the_earlier_layer_do_not_lead_outside(tmp_path: Path, outside: Path, link: str) -> None:
    layers, file = Layers(tmp_path / "store", "overlay"), entry("a/file", BLOCK)
    for path in (layers.own_files("old") / link, layers.tar_split("old")):
        path.parent.mkdir(parents=True)
    (layers.own_files("old") / link).symlink_to(outside / Path(link).relative_to("a"))
    with tar_split.writing(layers.tar_split("old")) as split:
        split.raw(file[0])
        split.member(b"a/file", len(BLOCK), tar_split.crc64(BLOCK))
    with pytest.raises(Mismatch):
        assemble(tmp_path / "new", [file, END], earlier=EarlierFiles(layers, ["old"]))


@pytest.mark.parametrize("seed", range(3))
def test_cutting_the_archive_elsewhere_hides_and_adds_no_file(tmp_path: Path, seed: int) -> None:
    chance, files = random.Random(seed), {"empty": b"", "tar": entry("inner")[0], "long" * 30: b"", "last": BLOCK}
    honest = [*(entry(*file) for file in files.items()), END, entry("after the end")]
    archive = b"".join(map(b"".join, honest))
    assert len(list(assemble(tmp_path / "honest", honest[:-1]).iterdir())) == len(files)
    for number in range(200):
        data, entries = archive[: chance.choice([None, -512])], []
        for header, content in honest:
            wrong = chance.choices([0, 1, 512, 1024, 9999], [4, 1, 1, 1, 2], k=2)
            cut, size = wrong if chance.random() < 0.2 else (len(header), len(content))
            entries.append((data[:cut], data[cut : cut + size]))
            data = data[cut + size :]
        with suppress(Mismatch):
            root = assemble(tmp_path / str(number), list(filter(any, [*entries, (data, b"")])))
            assert {path.name: path.read_bytes() for path in root.iterdir()} == files


@pytest.mark.parametrize("value", ["", "-1", "nan", "1e999", "9" * 30, "a\0b", "1,2"])
def test_strange_values_in_headers_raise_nothing_but_a_mismatch(tmp_path: Path, value: str) -> None:
    for key in (
        "size",
        "uid",
        "mtime",
        "path",
        "hdrcharset",
        "GNU.sparse.map",
        "GNU.sparse.size",
        "SCHILY.xattr.user.",
    ):
        with suppress(Mismatch):
            assemble(tmp_path / key, [entry("a", BLOCK, pax_headers={key: value}), END])


def test_a_wrong_checksum_and_attributes_of_overlays_are_not_stored(tmp_path: Path) -> None:
    with pytest.raises(Mismatch, match="checksum"):
        assemble(tmp_path / "1", [entry("a", BLOCK), END], crc_error=1)
    with pytest.raises(Mismatch, match="unusual attribute"):
        assemble(tmp_path / "2", [entry("a", pax_headers={"SCHILY.xattr.trusted.overlay.redirect": "/b"}), END])


def test_few_bytes_cannot_cause_much_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.images.storage.tree.MAX_DIRECTORY_BYTES", 1000)
    with pytest.raises(Mismatch, match="too many directories"):
        assemble(tmp_path / "1", [entry("a/" * 40 + "file"), END])
    with pytest.raises(Mismatch, match="do not add up"):
        assemble(tmp_path / "2", [END, (b"", b"")])
