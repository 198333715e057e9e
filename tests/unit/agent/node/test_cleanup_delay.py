"""The limits of garbage begin at once on a new host, and after a week of running on an upgraded one."""

from pathlib import Path

import pytest
from swarm.rules.feature_levels import CLEANUP_DELAY

from agent.node.cleanup_delay import FILE_NAME, CleanupDelay, note_first_start
from tests.support.clock import ManualClock

DAY = 86400.0


def start(state: Path, clock: ManualClock) -> CleanupDelay:
    note_first_start(state)
    return CleanupDelay(state, clock)


def test_a_new_host_has_no_delay_even_after_it_has_joined(tmp_path: Path) -> None:
    assert start(tmp_path, ManualClock()).left == 0
    (tmp_path / "node.json").touch()
    assert start(tmp_path, ManualClock()).left == 0


@pytest.mark.parametrize("trace", ["node.json", "images"])
async def test_only_the_time_that_an_upgraded_host_runs_counts(tmp_path: Path, trace: str) -> None:
    (tmp_path / trace).touch()
    delay = start(tmp_path, clock := ManualClock())
    clock.advance(2 * DAY)
    await delay.store()
    clock.advance(365 * DAY)  # the host is off
    assert start(tmp_path, clock).left == CLEANUP_DELAY - 2 * DAY


@pytest.mark.parametrize("error", [-3650 * DAY, 3650 * DAY])
def test_a_wrong_clock_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: float) -> None:
    (tmp_path / "node.json").touch()
    delay = start(tmp_path, clock := ManualClock())
    wrong = clock.wall() + error
    monkeypatch.setattr(clock, "wall", lambda: wrong)
    assert delay.left == start(tmp_path, clock).left == CLEANUP_DELAY


@pytest.mark.parametrize("content", [b"", b"soon", b"\xff"])
def test_a_damaged_file_gives_the_whole_delay(tmp_path: Path, content: bytes) -> None:
    (tmp_path / FILE_NAME).write_bytes(content)
    assert start(tmp_path, ManualClock()).left == CLEANUP_DELAY
