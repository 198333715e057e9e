"""The files that describe the archives of layers."""

import random
from pathlib import Path

from agent.images.storage.layer_archives import ArchiveMember, entries
from agent.images.storage.tar_split import crc64, writing


def test_the_crc_is_that_of_go_wherever_the_data_is_cut() -> None:
    data = b"123456789"
    assert {crc64(data[cut:], crc64(data[:cut])) for cut in range(10)} == {0xB90956C775A41001}


def test_any_name_is_read_as_it_was_written(tmp_path: Path) -> None:
    chance = random.Random(1)
    members = [ArchiveMember(chance.randbytes(3), chance.randrange(3)) for _ in range(300)]
    with writing(tmp_path / "split") as split:
        split.raw(b"\0header")
        for member in members:
            split.member(*member)
    assert list(entries(tmp_path / "split")) == [b"\0header", *members]
