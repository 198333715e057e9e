"""Real file systems with their default mount options, whose power a test can cut. They need root."""

import errno
import fcntl
import os
import struct
import subprocess
from contextlib import AsyncExitStack
from pathlib import Path

from swarm.host import linux

from tests.support.waiting import until

MKFS = {"ext4": "mkfs.ext4 -q -b 4096", "xfs": "mkfs.xfs -q"}
SHUTDOWN, WITHOUT_LOG_FLUSH = 0x8004587D, struct.pack("=I", 2)  # the same ioctl for ext4 and XFS


def loop_device(stack: AsyncExitStack) -> str:
    """An empty disk in memory, which may get partitions."""
    with os.fdopen(linux.memfd_create("disk"), "wb") as image:
        image.truncate(310 << 20)
        attach = ["losetup", "--find", "--show", "--partscan", f"/proc/{os.getpid()}/fd/{image.fileno()}"]
        device = subprocess.check_output(attach, text=True).strip()
    stack.callback(subprocess.run, ["losetup", "--detach", device], check=True)
    return device


class Disk:
    """A file system on a loop device."""

    def __init__(self, stack: AsyncExitStack, kind: str, place: Path) -> None:
        self.place, self.is_on = place, False
        self.lossy_cuts = 0  # those that have lost a write
        self._device = loop_device(stack)
        subprocess.run([*MKFS[kind].split(), self._device], check=True)
        self._mount()
        self.number = place.stat().st_dev
        stack.callback(subprocess.run, ["umount", "--lazy", place], check=False)

    def _mount(self) -> None:
        subprocess.run(["mount", "--mkdir", self._device, self.place], check=True)
        self.is_on = True

    def cut(self, *, after_commit: bool) -> None:
        """Nothing more reaches the disk. `after_commit`: another program's sync has just committed the journal.

        The journal then has names, sizes and times whose data is still in memory, as it has every few seconds."""
        with (self.place / "neighbour").open("ab", buffering=0) as file:
            if after_commit:
                file.write(b"synced")
                os.fsync(file.fileno())
            file.write(b"unsynced")
            self._unsynced_size = file.tell()
            fcntl.ioctl(file, SHUTDOWN, WITHOUT_LOG_FLUSH)
        self.is_on = False

    def _is_released(self) -> bool:
        try:
            os.close(os.open(self._device, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return False
        return True

    async def boot(self) -> None:
        await until(lambda: subprocess.run(["umount", self.place], capture_output=True, check=False).returncode == 0)
        self.place.rmdir()  # unmounts it also in mount namespaces that began meanwhile
        await until(self._is_released)  # otherwise the next mount would get the same dead file system
        self._mount()
        (self.place / "neighbour").touch()
        self.lossy_cuts += (self.place / "neighbour").stat().st_size < self._unsynced_size
