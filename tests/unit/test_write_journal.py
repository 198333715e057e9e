"""The judge of tests/cluster/test_volume_soak.py notices a loss."""

from pathlib import Path

import pytest

from tests.support.write_journal import Judge, Owner, Promise

TWO_WRITES = "1 begins a db s 1 w1\n1 found a\n2 wrote a\n3 wrote a\n100 begins b db s 1 w2\n"


def judged(directory: Path, promise: Promise, rest: str, outage: tuple[float, float] = (0, 0)) -> list[str]:
    judge = Judge(directory, {"db": promise})
    judge.outages["w1"].append(list(outage))
    (directory / "journal").write_text(TWO_WRITES + rest)
    return list(judge.violations())


@pytest.mark.parametrize(("found", "lost"), [("", 2), ("1 /data/a.rows", 1), ("2 /data/a.rows", 0)])
def test_a_task_must_find_all_confirmed_writes(tmp_path: Path, found: str, lost: int) -> None:
    violations = judged(tmp_path, Promise(), f"100 found b {found}\n")
    assert [f"without {lost} writes" in each for each in violations] == [True] * bool(lost)


@pytest.mark.parametrize(("outage", "is_allowed"), [((30, 120), True), ((10, 40), False), ((70, 200), False)])
def test_only_a_long_silence_allows_a_loss(tmp_path: Path, outage: tuple[float, float], is_allowed: bool) -> None:
    assert (not judged(tmp_path, Promise(Owner.SLOT, may_lose_after=60), "100 found b\n", outage)) == is_allowed


def test_a_sole_writer_must_not_write_after_its_successor(tmp_path: Path) -> None:
    (violation,) = judged(tmp_path, Promise(is_sole_writer=True), "100 found b 2 a.rows\n101 wrote b\n102 wrote a\n")
    assert "wrote after its successor" in violation
