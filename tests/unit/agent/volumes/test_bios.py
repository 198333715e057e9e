"""The writes to LVM, LUKS and software RAID follow from the events of their bios."""

from pathlib import Path

import pytest

from agent.volumes.blocks import bios, trace
from agent.volumes.blocks.bios import RunningWriteTracker
from agent.volumes.blocks.ranges import union


def test_a_split_write_of_the_device_mapper_runs_whole_until_its_last_part_is_reported() -> None:
    mapper = RunningWriteTracker(reports_parts=False)
    assert mapper.record_events([(100, 400)], []) == mapper.running_writes() == [(100, 400)]
    assert mapper.record_events([], [(384, 400)]) == mapper.running_writes() == []
    assert mapper.written_sector_count == 300


def test_a_split_write_of_md_runs_until_its_last_part_is_reported() -> None:
    raid = RunningWriteTracker(reports_parts=True)
    assert union(raid.record_events([(100, 400)], [(100, 256)])) == raid.running_writes() == [(100, 400)]
    raid.record_events([], [(256, 400)])
    assert (raid.running_writes(), raid.written_sector_count) == ([], 300)


@pytest.mark.parametrize(("reports_parts", "written"), [(True, (384, 400)), (False, (0, 400))])
def test_a_write_from_before_the_trace_counts(reports_parts: bool, written: tuple[int, int]) -> None:
    device = RunningWriteTracker(reports_parts=reports_parts)
    assert device.record_events([], [(384, 400)]) == [written]
    device.record_events([(500, 600)], [(500, 600)])
    assert device.written_sector_count == 116


def test_of_two_writes_with_one_end_either_may_complete_first() -> None:
    mapper = RunningWriteTracker(reports_parts=False)
    mapper.record_events([(100, 400), (392, 400)], [(392, 400)])
    assert mapper.running_writes() == [(100, 400)]
    mapper.record_events([], [(392, 400)])
    assert (mapper.running_writes(), mapper.written_sector_count) == ([], 308)


def test_a_device_that_reports_no_completions_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bios, "MAX_RUNNING", 1)
    with pytest.raises(OSError, match="too many to track"):
        RunningWriteTracker(reports_parts=True).record_events([(0, 8), (8, 16)], [])


@pytest.mark.parametrize(
    ("files", "reason"),
    [
        ({"queue/dax": "0"}, "is not a plain disk, LVM, LUKS or software RAID"),
        ({"queue/dax": "1", "dm/name": "data"}, "is persistent memory"),
        ({"queue/dax": "0", "md/level": "linear"}, "has the RAID level linear"),
    ],
)
def test_other_devices_are_refused(tmp_path: Path, files: dict[str, str], reason: str) -> None:
    for name, value in files.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(f"{value}\n")
    with pytest.raises(OSError, match=reason):
        trace._bio_tracker_for(tmp_path)


@pytest.mark.parametrize("name", [b"LOST 1 EVENTS", b"\nCPU:0 [LOST 1", b"\nxfs_a ino z"])
def test_the_name_of_a_process_is_no_event(name: bytes) -> None:
    line = b"block_bio_queue: 253,0 WS 2048 + 8 [%b]\n" % name
    assert trace._QUEUED.findall(line) == [(b"2048", b"8")]
    assert not trace._LOST.search(line) and not trace._REMAP.search(line)
