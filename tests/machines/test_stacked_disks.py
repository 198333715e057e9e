"""The trace of LVM, LUKS and software RAID, which need a kernel with their drivers."""

from pathlib import Path

import pytest

from tests.support.machines import disks, machine
from tests.support.machines.inside.stacked_disks import COMPARISONS, STACKS


@pytest.mark.parametrize("suite", ["bookworm", "trixie"])  # their kernels count writes at different times
def test_no_write_to_a_stacked_disk_is_missed(tmp_path: Path, suite: str) -> None:
    with machine.running([disks.for_labs(suite)], tmp_path, memory=2048) as [host]:
        said = host.run_module("tests.support.machines.inside.stacked_disks")
    print(said)
    assert said.count(f"{COMPARISONS} comparisons are exact") == len(STACKS)
