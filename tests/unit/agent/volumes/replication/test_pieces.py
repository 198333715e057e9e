"""A comparison visits each piece of each file once, also if it continues after a restart."""

import random
from pathlib import Path

import pytest

from agent.volumes.replication.comparison import pieces
from agent.volumes.replication.comparison.pieces import PIECE_BYTES, Piece, PieceIterator, read_checksums

NAMES = "a", "a.b", "a-", "ab", "b", "0", "é"  # some sort differently as names and as parts of a path
SIZES = 0, 1, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 1


def fill(directory: Path, draw: random.Random, depth: int = 3) -> None:
    for name in draw.sample(NAMES, draw.randrange(2, 6)):
        match draw.choice(["file", "file", "link"] + ["directory"] * depth):
            case "file":
                with (directory / name).open("wb") as file:
                    file.truncate(draw.choice(SIZES))
            case "link":
                (directory / name).symlink_to(draw.choice([".", "/", "a"]))
            case "directory":
                (directory / name).mkdir()
                fill(directory / name, draw, depth - 1)


def rest_of(walk: PieceIterator) -> list[Piece]:
    return [piece for batch in iter(walk.next_batch, []) for piece in batch]


@pytest.mark.parametrize("seed", range(10))
def test_a_walk_covers_all_bytes_and_continues_at_any_piece(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    draw = random.Random(seed)
    monkeypatch.setattr(pieces, "BATCH", draw.choice([1, 3, 64]))
    (tmp_path / "m").write_text("m")
    fill(tmp_path, draw)
    files = [each for each in tmp_path.rglob("*") if each.is_file() and not each.is_symlink()]

    everything = rest_of(PieceIterator(tmp_path, Piece()))
    assert len(set(everything)) == len(everything)
    assert {piece.path for piece in everything} == {bytes(each.relative_to(tmp_path)) for each in files}
    assert sum(each.size for each in read_checksums(tmp_path, everything)) == sum(each.stat().st_size for each in files)
    for index in draw.choices(range(len(everything)), k=10):
        assert rest_of(PieceIterator(tmp_path, everything[index])) == everything[index:]
