"""The headers of layers."""

from __future__ import annotations

import random
import tarfile

from agent.images.build.tar_headers import encoded


def test_headers_equal_those_of_tarfile() -> None:
    chance = random.Random(1)
    for _ in range(2000):
        header = tarfile.TarInfo(chance.choice("aaaé\udcff") + "b" * chance.choice([0, 30, 98, 99, 100]))
        header.type = chance.choice([tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.FIFOTYPE])
        header.name += "/" * header.isdir()
        header.mode = chance.getrandbits(12)
        header.uid, header.gid = chance.choices([0, 1000, 8**7 - 1, 8**7], k=2)
        header.size = chance.choice([0, 513, 8**11 - 1, 8**11])
        header.mtime = chance.choice([-1, 0, 1_700_000_000, 8**11 - 1, 8**11])
        assert encoded(header) == header.tobuf(tarfile.PAX_FORMAT, "utf-8")
