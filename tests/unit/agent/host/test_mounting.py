"""Reading the kernel's list of mounts."""

from pathlib import Path

import pytest
from swarm.host.mount_table import parse_mounts

from agent.host.mounting import propagation_at

MOUNTINFO = rb"""1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 8:2 / /mnt/my\040disk rw master:7 - ext4 /dev/sda2 rw
3 1 8:3 / /srv rw shared:2 - ext4 /dev/sda3 rw
4 3 8:4 / /srv rw - ext4 shared:3 rw
"""


@pytest.mark.parametrize(
    ("path", "point", "tags"),
    [
        ("/", "/", {"shared"}),
        ("/srv2", "/", {"shared"}),
        ("/mnt/my disk/a", "/mnt/my disk", {"master"}),
        ("/srv", "/srv", set()),
    ],
)
def test_a_path_has_the_propagation_of_the_nearest_and_latest_mount(path: str, point: str, tags: set[str]) -> None:
    assert propagation_at(parse_mounts(MOUNTINFO), Path(path)) == (Path(point), tags)
