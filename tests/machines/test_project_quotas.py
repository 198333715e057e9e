"""Project quotas, which need a kernel with their file formats."""

from pathlib import Path

from tests.support.machines import disks, machine


def test_a_volume_cannot_outgrow_the_limit_of_its_team(tmp_path: Path) -> None:
    with machine.running([disks.for_labs("bookworm")], tmp_path) as [host]:
        said = host.run_module("tests.support.machines.inside.project_quotas")
    assert "holds on xfs" in said and "holds on ext4" in said
