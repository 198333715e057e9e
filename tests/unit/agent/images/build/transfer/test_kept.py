"""Kept copies of contexts after mishaps, and with clients that break the rules."""

import asyncio
import os
import stat
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.builds.fingerprints import fingerprint, serialized
from swarm.v1.builds_pb2 import FileContents, FileEntry, FileList

from agent.images.build.transfer.kept import STALL_TIMEOUT, KeptContexts
from agent.images.build.transfer.listing import IncomingList, Limits
from agent.images.build.transfer.mirror import Mirror

Part = FileContents.Part


def file(path: bytes, size: int = 1, stamp: bytes = b"1") -> FileEntry:
    return FileEntry(path=path, mode=stat.S_IFREG | 0o644, size=size, stamp=stamp)


def begin(mirror: Mirror, *entries: FileEntry) -> None:
    mirror.begin(FileList(entries=entries).SerializeToString())


def update(mirror: Mirror, *entries: FileEntry, data: bytes = b"x") -> list[int]:
    """Returns the positions of the files that the node asked for."""
    begin(mirror, *entries)
    wanted = sorted(mirror.wanted)
    mirror.write(FileContents(parts=[Part(file=position, data=data, last=True) for position in wanted]))
    mirror.finish()
    return wanted


async def sent(kept: KeptContexts, *entries: FileEntry, key: str = "key", data: bytes = b"x") -> list[int]:
    async with kept.reserve(key) as mirror:
        return update(mirror, *entries, data=data)


async def test_a_copy_outlives_the_agent_but_not_a_boot(tmp_path: Path) -> None:
    """After a power cut, the list may be on the disk without the files."""
    for boot_id, wanted in (("first", [0]), ("first", []), ("second", [0])):
        assert await sent(KeptContexts(tmp_path, boot_id=boot_id.strip), file(b"a")) == wanted


async def test_unchanged_files_are_not_touched(tmp_path: Path) -> None:
    kept = KeptContexts(tmp_path)
    await sent(kept, file(b"a"), file(b"b"))
    (path,) = tmp_path.glob("*/files/a")
    before = path.stat()
    assert await sent(kept, file(b"a"), file(b"b", stamp=b"2")) == [1]
    assert path.stat() == before and path.stat().st_ctime_ns == before.st_ctime_ns


@pytest.mark.parametrize("entry", [file(b"a", stamp=b""), file(b"a", size=0), file(b"a", size=2)])
async def test_a_file_without_a_stamp_or_with_another_size_is_read_again(tmp_path: Path, entry: FileEntry) -> None:
    kept = KeptContexts(tmp_path)
    assert await sent(kept, entry) == await sent(kept, entry) == [0]


@pytest.mark.parametrize("part", [Part(gone=True), Part(data=b"y", last=True, changed=True)])
async def test_a_file_that_went_or_changed_during_the_transfer_is_read_again(tmp_path: Path, part: Part) -> None:
    kept = KeptContexts(tmp_path)
    async with kept.reserve("key") as mirror:
        begin(mirror, file(b"a"))
        mirror.write(FileContents(parts=[part]))
        mirror.finish()
        assert (mirror.root / "a").exists() is not part.gone
    assert await sent(kept, file(b"a")) == [0]


async def test_an_unfinished_update_is_never_used(tmp_path: Path) -> None:
    kept = KeptContexts(tmp_path)
    await sent(kept, file(b"a"))
    async with kept.reserve("key") as mirror:
        begin(mirror, file(b"a", stamp=b"2"))
        mirror.write(FileContents(parts=[Part(file=0, data=b"y")]))
        with pytest.raises(InvalidArgument, match="did not send 'a'"):
            mirror.finish()
        restarted = KeptContexts(tmp_path)  # as if the agent was killed here
        assert await sent(restarted, file(b"a")) == [0]
    async with kept.reserve("key") as mirror:
        begin(mirror, file(b"b"))
    assert not list(tmp_path.iterdir())


async def test_builds_with_one_key_do_not_disturb_each_other(tmp_path: Path) -> None:
    kept = KeptContexts(tmp_path)
    async with kept.reserve("key") as first, kept.reserve("key") as second:
        update(first, file(b"a"), data=b"1")
        update(second, file(b"a", stamp=b"2"), data=b"2")
        assert await kept.prune() == 0
        assert [(mirror.root / "a").read_bytes() for mirror in (first, second)] == [b"1", b"2"]
    async with kept.reserve("key") as other_user:
        update(other_user, file(b"b"))
        assert [path.name for path in other_user.root.iterdir()] == ["b"]


async def test_equal_lists_of_two_teams_or_builds_have_different_identities(tmp_path: Path) -> None:
    """Files may differ although their sizes and stamps are equal."""
    kept = KeptContexts(tmp_path)
    async with kept.reserve("red/app") as red, kept.reserve("red/app") as again, kept.reserve("blue/app") as blue:
        for mirror in (red, again, blue):
            update(mirror, file(b"a"))
    assert len({red.identity, again.identity, blue.identity}) == 3


async def test_a_build_that_fails_after_its_update_leaves_the_new_identity(tmp_path: Path) -> None:
    kept = KeptContexts(tmp_path)
    async with kept.reserve("key") as first:
        update(first, file(b"a"))
    with pytest.raises(InvalidArgument):
        async with kept.reserve("key") as failed:
            update(failed, file(b"a", stamp=b"2"), data=b"y")
            raise InvalidArgument("a step failed")
    async with kept.reserve("key") as last:
        assert update(last, file(b"a", stamp=b"2")) == []
    assert last.identity == failed.identity != first.identity


async def test_a_known_directory_needs_its_proof_and_the_same_key(tmp_path: Path) -> None:
    """Managers begin the key of a member with the id of its team."""
    kept, listing = KeptContexts(tmp_path), serialized([file(b"a")])
    hint, proof = fingerprint(listing)
    await sent(kept, file(b"a"), key="red/app:file")
    async with kept.reserve("blue/app:file") as mirror:
        incoming = mirror.incoming_list()
        assert incoming.hints == []
        with pytest.raises(InvalidArgument, match="does not have"):
            incoming.add(FileList(entries=[FileEntry(known_directory=proof)]))
    async with kept.reserve("red/app:file") as mirror:
        incoming = mirror.incoming_list()
        assert incoming.hints == [hint]
        with pytest.raises(InvalidArgument, match="does not have"):
            incoming.add(FileList(entries=[FileEntry(known_directory=hint.to_bytes(8))]))
        incoming.add(FileList(entries=[FileEntry(known_directory=proof)]))
        assert incoming.listing == listing


def test_the_files_of_a_known_directory_count_towards_the_limit() -> None:
    listing = serialized([file(b"a"), file(b"b")])
    incoming = IncomingList(listing, Limits(files=2))
    with pytest.raises(ResourceExhausted, match="more than 2 files"):
        incoming.add(FileList(entries=[file(b"c"), FileEntry(known_directory=fingerprint(listing).proof)]))


async def test_old_copies_are_removed(tmp_path: Path) -> None:
    kept = KeptContexts(tmp_path, max_copies=2)
    for key in "abc":
        await sent(kept, file(b"a"), key=key)
    assert [copy.size_bytes for copy in await kept.usage()] == [1, 1]
    assert await kept.prune(lambda used_at: used_at < 0) == 0
    assert await kept.prune() == 2 and not list(tmp_path.iterdir())


LINK = FileEntry(path=b"link", mode=stat.S_IFLNK, link=b"..")


@pytest.mark.parametrize(
    ("entries", "reason"),
    [
        *(([file(path)], "not a plain relative path") for path in (b"", b"..", b"/a", b"a/", b"a\0")),
        *(([file(path)], "not in a directory") for path in (b"../a", b"./a", b"missing/a")),
        ([LINK, file(b"link/a")], "not in a directory"),
        ([LINK, file(b"link")], "listed twice"),
        ([file(b"a" * 256)], "255 bytes in a name"),
        ([file(b"a", size=-1)], "not a file"),
        ([FileEntry(path=b"disk", mode=stat.S_IFBLK)], "not a file"),
        ([FileEntry(path=b"link", mode=stat.S_IFLNK)], "without a valid target"),
    ],
)
async def test_an_invalid_list_changes_nothing(tmp_path: Path, entries: list[FileEntry], reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        await sent(KeptContexts(tmp_path), *entries)
    assert not list(tmp_path.iterdir())


async def test_contents_are_checked_too(tmp_path: Path) -> None:
    async with KeptContexts(tmp_path, Limits(size_bytes=1 << 20)).reserve("key") as mirror:
        begin(mirror, LINK, file(b"a"))
        with pytest.raises(InvalidArgument, match="did not ask for"):
            mirror.write(FileContents(parts=[Part(file=0, data=b"x")]))
        with pytest.raises(ResourceExhausted, match="more than 1 MiB"):
            mirror.write(FileContents(parts=[Part(file=1, data=bytes(600_000))] * 2))


@pytest.mark.parametrize("mishap", ["", "interrupted", "changed meanwhile"])
async def test_a_similar_file_counts_as_current_only_after_its_comparison(tmp_path: Path, mishap: str) -> None:
    kept, fresh = KeptContexts(tmp_path), file(b"a", stamp=b"2")
    await sent(kept, file(b"a"), key="shop")
    async with kept.reserve("shop") as mirror:
        mirror.begin(serialized([fresh]), ignore_times=True)
        with pytest.raises(InvalidArgument, match="did not ask for"):
            mirror.keep_equal(FileContents(parts=[Part(file=1)]), {})
        if mishap != "interrupted":
            mirror.keep_equal(FileContents(parts=[Part(digest=b"\1", changed=bool(mishap))]), {"a": "01"})
        mirror.finish_early()
    assert await lacking(kept, "shop", fresh) == bool(mishap)


async def lacking(kept: KeptContexts, key: str, entry: FileEntry) -> bool:
    """Whether the client would have to send the file."""
    async with kept.reserve(key) as mirror, kept.updating(mirror) as siblings:
        mirror.begin(FileList(entries=[entry]).SerializeToString(), siblings)
        assert bool(mirror.wanted) is not any(mirror.root.iterdir())
        return bool(mirror.wanted)


async def test_files_come_only_from_an_unchanged_sibling_of_this_boot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, link = KeptContexts(tmp_path), os.link
    await sent(kept, file(b"a"), file(b"b", stamp=b""), key="shop:api")
    assert not await lacking(kept, "shop:worker", file(b"a"))
    assert await lacking(kept, "shop:worker", file(b"b", stamp=b""))
    assert await lacking(kept, "blog:worker", file(b"a"))
    assert await lacking(KeptContexts(tmp_path, boot_id=lambda: "next"), "shop:worker", file(b"a"))
    async with kept.reserve("shop:api") as sibling:

        def link_after_a_change(old: bytes, new: bytes, **_: bool) -> None:
            update(sibling, file(b"a", stamp=b"2"))
            link(old, new)

        monkeypatch.setattr(os, "link", link_after_a_change)
        assert await lacking(kept, "shop:worker", file(b"a"))


@pytest.mark.virtual_time
@pytest.mark.parametrize("stalls", [False, True])
async def test_a_parallel_build_waits_for_a_sibling_unless_that_stalls(tmp_path: Path, stalls: bool) -> None:
    kept = KeptContexts(tmp_path)
    async with kept.reserve("shop:api") as first, kept.updating(first):
        begin(first, file(b"a", size=5))
        second = asyncio.create_task(lacking(kept, "shop:worker", file(b"a", size=5)))
        for number in range(5):
            await asyncio.sleep(STALL_TIMEOUT * (3 if stalls else 0.7))
            first.write(FileContents(parts=[Part(data=b"x", last=number == 4)]))
        first.finish()
    assert await second is stalls
