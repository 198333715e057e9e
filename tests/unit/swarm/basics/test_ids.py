"""Ids are 128 bits in base 36."""

import random

from swarm.basics.ids import format_id, is_id, stocked_id_source


def test_an_id_reads_back_as_its_number() -> None:
    rng = random.Random(1)
    for number in (0, 35, 36, 36**24, 2**128 - 1, *(rng.getrandbits(rng.randint(1, 128)) for _ in range(500))):
        assert is_id(format_id(number))
        assert int(format_id(number), 36) == number


def test_stocked_ids_never_repeat() -> None:
    sources = stocked_id_source(), stocked_id_source()
    drawn = {draw() for draw in sources for _ in range(1_000)}
    assert len(drawn) == 2_000
    assert all(map(is_id, drawn))
