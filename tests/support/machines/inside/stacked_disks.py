"""On each kind of stacked device, a copy that gets only the changed blocks of a file stays equal to the file.

The devices lie on loop devices, and are left to the end of the machine.
"""

import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from agent.volumes.blocks import changes, files
from tests.support.file_writers import PAGE, FileWriter, asynchronous_write

COMPARISONS = 40
SIZE, LONGEST_WRITE = 4 << 20, 3 << 19  # dm-crypt splits writes of more than 1 MiB
# The scripts use the name $N and the disks $A, $B and $C.
GROUP = "vgcreate -q $N $A $B"
LVM = f"{GROUP}; lvcreate -qy -n top"
RAID = "mdadm --create -q --run --assume-clean /dev/md/$N"
KEY = "--key-file /etc/hosts"
LUKS = f"cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 {KEY} $D; cryptsetup open {KEY} $D $N"
STACKS = {  # the file system, the script, and the device that it makes
    "LVM": ("ext4", f"{LVM} -L 8M $N $A; lvextend -q -L 320M $N/top $B", "/dev/$N/top"),
    "striped LVM": ("xfs", f"{LVM} -L 320M -i 2 -I 64k $N", "/dev/$N/top"),
    "thin LVM": ("ext4", f"{LVM} -L 200M -V 64M -T $N/pool", "/dev/$N/top"),
    "cached LVM": (
        "ext4",
        f"{LVM} -L 64M $N $A; lvcreate -qy -H --cachemode writeback -L 16M $N/top $B",
        "/dev/$N/top",
    ),
    "LVM with a snapshot": ("ext4", f"{LVM} -L 64M $N; lvcreate -qy -s -L 80M $N/top", "/dev/$N/top"),
    "LUKS": ("ext4", f"D=$A; {LUKS}", "/dev/mapper/$N"),
    "RAID 0": ("ext4", f"{RAID} -l 0 -c 64 -n 2 $A $B", "/dev/md/$N"),
    "RAID 1": ("xfs", f"{RAID} -l 1 -n 2 $A $B", "/dev/md/$N"),
    "RAID 5": ("ext4", f"{RAID} -l 5 -c 64 -n 3 $A $B $C", "/dev/md/$N"),
    "RAID 10": ("ext4", f"{RAID} -l 10 -c 64 -n 3 $A $B $C", "/dev/md/$N"),
    "a partition of RAID 1": (
        "ext4",
        f"{RAID} -l 1 -n 2 $A $B; udevadm settle; echo 2048,200000 | sfdisk -q /dev/md/$N",
        "$(realpath /dev/md/$N)p1",
    ),
    "LVM on LUKS on RAID 1": (
        "ext4",
        f"{RAID} -l 1 -n 2 $A $B; D=/dev/md/$N; {LUKS}; A=/dev/mapper/$N B= N=$N.vg; {LVM} -L 64M $N",
        "/dev/$N/top",
    ),
}
SLOW = "ext4", 'dmsetup create $N --table "0 131072 delay $A 0 0"', "/dev/mapper/$N"
PREPARE = 'disk() { truncate -s 400M "$N.$1"; losetup --find --show "$N.$1"; }; A=$(disk a) B=$(disk b) C=$(disk c)'
MKFS = {"ext4": "mkfs.ext4 -q -b 4096 -J size=4", "xfs": "mkfs.xfs -q"}


@contextmanager
def mounted(name: str, kind: str, script: str, device: str) -> Iterator[Path]:
    place = Path(tempfile.mkdtemp(), "disk")
    script = f"N={name}; {PREPARE}; {script}; udevadm settle; {MKFS[kind]} {device}; mount --mkdir {device} {place}"
    subprocess.run(["sh", "-ec", script], cwd=place.parent, stdout=subprocess.DEVNULL, check=True)
    yield place
    subprocess.run(["umount", place], check=True)


class Mirror:
    """A copy of a file in memory."""

    def __init__(self, path: Path) -> None:
        self.data, self._path, self._blocks = bytearray(), path, changes.track_changed_blocks(path.parent)
        assert self._blocks is not None, changes.why_writes_are_not_traced(path.parent)

    def update(self) -> int:
        """Returns how many bytes it has read."""
        with files.opened(str(self._path), os.O_RDONLY | os.O_DIRECT) as file:
            found = self._blocks.take_changes(file, os.fstat(file).st_size)
            assert found is not None, "the trace has failed"
            self.data = self.data[: found.size].ljust(found.size, b"\0")
            for offset, data in (*files.read_ranges(file, found.changed), *((a, bytes(b - a)) for a, b in found.holes)):
                self.data[offset : offset + len(data)] = data
        return sum(end - start for start, end in found.changed)


def compare(place: Path, kind: str) -> float:
    """Returns the share of the file that an update has read, on average."""
    table, draw, total = place / "table", random.Random(1), 0
    mirror = Mirror(table)
    with closing(FileWriter(table, place / "spare", SIZE, LONGEST_WRITE, draw, is_xfs=kind == "xfs")) as writer:
        for number in range(COMPARISONS):
            writer.change()
            total += mirror.update()  # a write may be running
            writer.change()
            writer.wait()
            total += mirror.update()
            assert mirror.data == table.read_bytes(), f"comparison {number} finds a difference"
    return total / (2 * COMPARISONS * SIZE)


def check_slow_write(place: Path, name: str) -> None:
    """The write is in the trace before the first update, but on the disk only after it."""
    (table := place / "table").write_bytes(bytes(SIZE))
    mirror = Mirror(table)
    mirror.update()
    words = subprocess.check_output(["dmsetup", "table", name], text=True).split()
    delayed = " ".join([*words, words[3], "0", "3000"])  # milliseconds, only for writes
    subprocess.run(["sh", "-ec", f"dmsetup load {name} --table '{delayed}'; dmsetup resume {name}"], check=True)
    with asynchronous_write(table, PAGE, b"x" * PAGE):
        mirror.update()
        assert b"x" not in mirror.data
    assert mirror.update() == PAGE
    assert mirror.data == table.read_bytes()


def main() -> None:
    for number, (name, (kind, *making)) in enumerate(STACKS.items()):
        with mounted(f"stack{number}", kind, *making) as place:
            share = compare(place, kind)
        assert share < 0.5
        print(f"{kind} on {name}: {COMPARISONS} comparisons are exact; an update reads {share:.0%}", flush=True)
    with mounted("slow", *SLOW) as place:
        check_slow_write(place, "slow")


if __name__ == "__main__":
    main()
