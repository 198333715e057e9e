"""The files that describe the archives of layers."""

from __future__ import annotations

import random
from pathlib import Path

from agent.images.storage.layer_archives import Member, entries
from agent.images.storage.tar_split import crc64, writing


def bit_by_bit(data: bytes) -> int:
    crc = ones = (1 << 64) - 1
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0xD8 << 56 if crc & 1 else 0)
    return crc ^ ones


def test_the_crc_follows_its_definition_wherever_the_data_is_cut() -> None:
    assert crc64(b"123456789") == 0xB90956C775A41001
    chance = random.Random(1)
    for size in (*range(140), 4087, 4088, 4089, 20_000):
        data, cut = chance.randbytes(size), chance.randint(0, size)
        assert crc64(data) == crc64(data[cut:], crc64(data[:cut])) == bit_by_bit(data)


def test_any_name_is_read_as_it_was_written(tmp_path: Path) -> None:
    chance = random.Random(1)
    members = [Member(chance.randbytes(3), chance.randrange(3)) for _ in range(300)]
    with writing(tmp_path / "split") as split:
        split.raw(b"\0header")
        for member in members:
            split.member(*member)
    assert list(entries(tmp_path / "split")) == [b"\0header", *members]
