"""Disks that forget unsynced writes at a power cut. Each is a sparse file with ext4, mounted through a loop device.

The file has only what the kernel has written to the device. An unmount would add the rest. So a power cut copies the file
first, and the copy replaces it.
"""

import asyncio
import errno
import os
from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.host import durable, process

from orchestrator.lab import wiring

SIZE = "16G"
COPY_TIMEOUT = 600.0
_OPTIONS = "loop,noinit_itable"  # otherwise ext4's defaults, so that a power cut loses what it would on a server
_BLOCK = 4096
_WRITES, _IN_FLIGHT = 4, 8  # columns of a block device's `stat`


@dataclass(frozen=True)
class Disk:
    """The disk for one directory. Its file lies beside that. The methods raise SwarmError."""

    directory: Path

    @property
    def _file(self) -> Path:
        return self.directory.with_suffix(".disk")

    @property
    def _unfinished(self) -> Path:
        return self.directory.with_suffix(".disk-new")

    @property
    def _filler(self) -> Path:
        return self.directory / "lab-filler"

    def is_online(self) -> bool:
        """Whether the directory shows this disk. Otherwise a fault would hit a file system of the machine."""
        return self._file.exists() and self.directory.is_mount()

    def is_offline(self) -> bool:
        """Whether the disk exists, but the directory does not show its files."""
        return self._file.exists() and not self.directory.is_mount()

    async def mount(self) -> None:
        """Creates the disk if it is missing. Does nothing if it is mounted."""
        if self.directory.is_mount():
            return
        self.directory.mkdir(parents=True, exist_ok=True)
        if not self._file.exists():
            self._unfinished.touch(0o600)  # it will contain the host's keys
            await process.run(["mkfs.ext4", "-q", "-F", "-J", "size=16", self._unfinished, SIZE])
            self._unfinished.replace(self._file)
        done = await process.run(["mount", "-o", _OPTIONS, self._file, self.directory], check=False)
        if done.exit_code:
            raise FailedPrecondition(
                f"the disk {self._file} cannot be mounted ({done.complaint}); "
                "if this machine has no loop devices, build the lab without --disks"
            )

    async def freeze(self) -> None:
        """Freezes the disk: every write waits until `thaw`. The disk must be online, as for `abort` and `fill`."""
        await process.run(["fsfreeze", "--freeze", self.directory], timeout=COPY_TIMEOUT)

    async def thaw(self) -> None:
        """Lets writes continue if the disk is frozen."""
        if self.is_online():
            await process.run(["fsfreeze", "--unfreeze", self.directory], check=False)

    async def abort(self) -> None:
        """Makes every write fail until the next mount, as after an I/O error."""
        await process.run(["mount", "-o", "remount,errors=remount-ro,abort", self.directory])

    async def fill(self) -> None:
        """Allocates all free blocks. They are never written, so the machine's own disk does not fill."""
        await self._sync()  # frees the blocks of deleted files
        with self._filler.open("ab") as filler:
            step = self._file.stat().st_size
            while step >= _BLOCK:
                try:
                    os.posix_fallocate(filler.fileno(), self._filler.stat().st_size, step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise FailedPrecondition(f"{self._file} cannot be filled: {error.strerror}") from error
                    step //= 2
            os.fsync(filler.fileno())

    def is_filled(self) -> bool:
        return self._filler.exists()

    async def free(self) -> None:
        """Undoes `fill`."""
        self._filler.unlink(missing_ok=True)
        await self._sync()  # or a power cut would bring the file back

    async def _sync(self) -> None:
        await durable.sync_file_system(self.directory)

    def delete(self) -> None:
        """Deletes the disk's file. Unmount it first."""
        self._file.unlink(missing_ok=True)
        self._unfinished.unlink(missing_ok=True)

    async def cut_power(self) -> None:
        """Unmounts the disk and all below it, and drops the writes that have not reached it. Kill its users first."""
        if not self.directory.is_mount():
            return
        try:
            async with asyncio.timeout(COPY_TIMEOUT):
                while not await self._copy():  # noqa: ASYNC110 - the kernel has no event for an idle disk
                    await asyncio.sleep(0.05)
        except TimeoutError:
            raise DeadlineExceeded(f"a program keeps writing to {self.directory}; stop it and repeat") from None
        await wiring.unmount_below(self.directory)
        self._unfinished.replace(self._file)

    async def _copy(self) -> bool:
        """Copies the disk's file, and returns False if the kernel wrote meanwhile. The copy may then mix two moments."""
        writes, _ = self._activity()
        await process.run(["cp", "--sparse=always", self._file, self._unfinished], timeout=COPY_TIMEOUT)
        return self._activity() == (writes, 0)

    def _activity(self) -> tuple[int, int]:
        """The numbers of completed writes and of unfinished requests."""
        device = self.directory.stat().st_dev
        columns = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return int(columns[_WRITES]), int(columns[_IN_FLIGHT])
