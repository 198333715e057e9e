"""Reading the kernel's table of mounts."""

import os
from pathlib import Path

import pytest
from swarm.host import mount_table
from swarm.host.mount_table import Mount, mount_points, parse_mounts

ROOT = Path(__file__).parents[4]


@pytest.mark.parametrize(
    ("written", "name"),
    [(b"B\xfcro", b"B\xfcro"), (rb"a\040-\040b\012\134040", b"a - b\n\\040"), ("a\r\f\u2028b".encode(),) * 2],
)
def test_a_mount_point_may_have_any_name(written: bytes, name: bytes) -> None:
    line = b"30 23 0:26 / /mnt/%s rw shared:1 master:2 - tmpfs  rw,size=1k\n" % written
    point = os.fsdecode(b"/mnt/" + name)
    assert parse_mounts(line) == [Mount("0:26", "/", point, ("shared", "master"), "tmpfs", ("rw", "size=1k"))]


def test_mount_points_below_a_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    table = (
        b"30 23 0:26 / /s/rootfs/a/merged rw - overlay overlay rw\n"
        b"31 23 0:26 /part /s/rootfs\\040b/x rw - overlay overlay rw\n"
        b"32 23 0:26 / /s/rootfs2/x rw - overlay overlay rw\n"
    )
    monkeypatch.setattr(mount_table, "read_mounts", lambda: parse_mounts(table))
    assert mount_points(Path("/s/rootfs"), whole=True) == {Path("/s/rootfs/a/merged")}
    assert mount_points(Path("/s/rootfs b")) == {Path("/s/rootfs b/x")}
    assert not mount_points(Path("/s/rootfs b"), whole=True)


def test_no_other_module_reads_the_table() -> None:
    files = (file for part in ("agent", "orchestrator", "proto") for file in (ROOT / part).rglob("*.py"))
    readers = [
        file.name for file in files if any(end in file.read_bytes() for end in (b'/mountinfo"', b'self/mounts"'))
    ]
    assert readers == ["mount_table.py"]
