"""What is stored reveals nothing without the key, and comes back with it."""

import random
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from swarm.basics.errors import FailedPrecondition

from orchestrator.core.consensus import Member
from orchestrator.core.raft import membership
from orchestrator.core.raft.journal import Journal
from orchestrator.core.raft.sealing import KEY_BYTES, DecryptionFailed, Sealer, load_or_create_sealer
from orchestrator.core.raft.snapshots import SnapshotDamaged, SnapshotStore
from tests.support.simulations.raft.virtual_disk import VirtualDirectory

INITIAL = membership.initial_configuration([Member("a", "a:1")])
SECRET = b"\0a secret that nobody may read"


def key(number: int) -> Sealer:
    return Sealer(bytes([number]) * KEY_BYTES)


def stored(disk: VirtualDirectory) -> bytes:
    return b"".join(disk.contents(name) for name in disk.names())


@pytest.mark.parametrize("data", [b"", SECRET, bytes(1 << 20)], ids=["empty", "short", "long"])
def test_the_format_is_that_of_the_released_versions(data: bytes) -> None:
    released, nonce = AESGCM(bytes([1]) * KEY_BYTES), b"n" * 12
    assert key(1).open(nonce + released.encrypt(nonce, data, b"here"), b"here") == data
    sealed = key(1).seal(data, b"here")
    assert released.decrypt(sealed[:12], sealed[12:], b"here") == data
    for damaged, context in [(sealed, b"there"), (sealed[:-1], b"here"), (sealed[:20], b"here"), (b"", b"here")]:
        with pytest.raises(DecryptionFailed):
            key(1).open(damaged, context)


def test_a_record_that_libsodium_encrypted_in_a_released_version_opens() -> None:
    assert (
        key(1).open(bytes.fromhex("6e6e6e6e6e6e6e6e6e6e6e6e089b10b493e8ffe2fc7de9c69d88448ee58a09addb79"), b"here")
        == b"record"
    )


def test_a_sealed_journal_needs_its_key() -> None:
    disk = VirtualDirectory(random.Random(1))
    journal = Journal(disk, INITIAL, sealer=key(1))
    journal.add(SECRET, 2, 1)
    journal.sync()
    assert SECRET[1:] not in stored(disk)
    assert Journal(disk, INITIAL, sealer=key(1))[1][0] == SECRET
    for other in (key(2), None):
        with pytest.raises(FailedPrecondition, match=r"put the (right )?key file back"):
            Journal(disk, INITIAL, sealer=other)


def test_what_was_written_before_there_was_a_key_stays_readable() -> None:
    disk = VirtualDirectory(random.Random(1))
    journal = Journal(disk, INITIAL)
    journal.add(b"\0plain", 2, 1)
    journal.sync()
    again = Journal(disk, INITIAL, sealer=key(1))
    again.add(SECRET, 3, 1)
    again.sync()
    assert [entry[0] for entry in Journal(disk, INITIAL, sealer=key(1))[1:]] == [b"\0plain", SECRET]


def test_a_snapshot_travels_between_members_with_different_keys() -> None:
    chunks = [SECRET * 100, bytes(700_000), b"end"]
    disks = [VirtualDirectory(random.Random(1)) for _ in range(3)]
    source, sealed, plain = SnapshotStore(disks[0], key(1)), SnapshotStore(disks[1], key(2)), SnapshotStore(disks[2])
    snapshot = source.write(7, 2, INITIAL, chunks)
    for target in (sealed, plain):
        size, parts = source.open_for_transfer(snapshot)
        data = list(parts)
        assert sum(map(len, data)) == size
        with target.begin_file(snapshot.name) as incoming:
            for part in data:
                incoming.add(part[:10])
                incoming.add(part[10:])
            incoming.finish()
        assert list(target.chunks(target.verify_received(snapshot.name))) == chunks
    assert SECRET not in stored(disks[0]) + stored(disks[1])
    with pytest.raises(FailedPrecondition):
        list(SnapshotStore(disks[0], key(3)).chunks(snapshot))


def test_a_snapshot_that_arrives_damaged_or_cut_is_refused() -> None:
    source = SnapshotStore(VirtualDirectory(random.Random(1)))
    snapshot = source.write(7, 2, INITIAL, [b"x" * 1000])
    data = b"".join(source.open_for_transfer(snapshot)[1])
    flipped = bytearray(data)
    flipped[60] ^= 1
    target = SnapshotStore(VirtualDirectory(random.Random(2)))
    with pytest.raises(SnapshotDamaged), target.begin_file(snapshot.name) as incoming:
        incoming.add(bytes(flipped))
        incoming.finish()
    with pytest.raises(SnapshotDamaged), target.begin_file(snapshot.name) as incoming:
        incoming.add(data[:-5])
        incoming.finish()
    assert target.newest() is None


def test_a_key_is_made_once(tmp_path: Path) -> None:
    path = tmp_path / "certificates" / "data.key"
    first, again = load_or_create_sealer(path), load_or_create_sealer(path)
    assert first is not None and again is not None
    assert again.open(first.seal(b"x", b"place"), b"place") == b"x"
    with pytest.raises(DecryptionFailed):
        again.open(first.seal(b"x", b"place"), b"another place")
    assert path.stat().st_mode & 0o077 == 0
    path.write_bytes(b"short")
    with pytest.raises(FailedPrecondition, match="is not a data key"):
        load_or_create_sealer(path)
    assert load_or_create_sealer(None) is None
