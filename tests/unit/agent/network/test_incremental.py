"""Tables that follow the nodes one change at a time are the same as those that are computed anew."""

import random

import pytest

from agent.network.incremental import Incremental, ShardedDict, changed_keys


def change(rng: random.Random, *tables) -> None:
    for _ in range(rng.randrange(8)):
        id_, value = f"n{rng.randrange(200)}", rng.randrange(-30, 60)
        for table in tables:
            if value < 0:
                table.pop(id_, None)
            else:
                table[id_] = value


def entries(value: int, factor: int) -> dict[int, int]:
    """Sources have up to two keys, and often the same as others."""
    return dict.fromkeys(range(value // 2, value // 2 + value % 3), value * factor)


@pytest.mark.parametrize("seed", range(10))
def test_a_copy_keeps_its_content_and_shows_what_changed(seed: int) -> None:
    rng, table, plain = random.Random(seed), ShardedDict(), {}
    for _ in range(100):
        copy, before = ShardedDict(table), dict(plain)
        change(rng, table, plain)
        assert (dict(copy), dict(table), len(table)) == (before, plain, len(plain))
        assert (copy == table) == (before == table) == (before == plain)
        changed = sorted({key for key, _ in before.items() ^ plain.items()})
        assert sorted(changed_keys(copy, table)) == sorted(changed_keys(before, table)) == changed


@pytest.mark.parametrize("seed", range(10))
def test_the_result_does_not_depend_on_earlier_calls(seed: int) -> None:
    rng, sources, merged = random.Random(seed), ShardedDict(), Incremental(entries)
    for step in range(100):
        change(rng, sources)
        factor = step // 40
        found = merged(sources, factor)
        assert found == {key: value for id_ in sorted(sources) for key, value in entries(sources[id_], factor).items()}
        found[0] = -1  # it is the caller's


def test_only_changed_sources_are_asked() -> None:
    asked, sources = [], ShardedDict({f"n{number}": number for number in range(3000)})
    merged = Incremental(lambda value: asked.append(value) or {value: ""})
    merged(sources)
    asked.clear()
    sources["new"] = 3000
    del sources["n7"]
    assert len(merged(sources)) == 3000
    assert sorted(asked) == [7, 3000]


def test_a_failure_leaves_no_half_of_a_change() -> None:
    sources, merged = {f"n{number}": number for number in range(1, 200)}, Incremental(lambda value: {value: 1 / value})
    with pytest.raises(ZeroDivisionError):
        merged({**sources, "bad": 0})
    assert merged({}) == {}
