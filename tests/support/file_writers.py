"""The ways in which programs change files on ext4 and XFS. Emulated machines use this too, so it does not import pytest."""

import ctypes
import errno
import fcntl
import functools
import mmap
import os
import platform
import random
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

PAGE = 4096
_AIO_CALLS = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}  # io_setup, io_submit and io_getevents
_ALLOCATE, _PUNCH_HOLE, _COLLAPSE, _ZERO, _INSERT = 0, 3, 8, 16, 32  # from linux/falloc.h
_FICLONE, _FITRIM, _EXT4_MOVE_EXTENT = 0x40049409, 0xC0185879, 0xC028660F
_libc = ctypes.CDLL(None, use_errno=True)


class FileWriter:
    """Changes a file, which keeps about `size` bytes. One write has up to `longest` bytes.

    `spare` is a path on the same file system, for its temporary files."""

    def __init__(self, path: Path, spare: Path, size: int, longest: int, draw: random.Random, *, is_xfs: bool) -> None:
        self._path, self._spare, self._size, self._longest, self._draw = path, spare, size, longest, draw
        self._mapped: mmap.mmap | None = None
        self._running = ExitStack()
        self._ways: list[Callable[[int], object]] = [
            *(self._write, self._write_mapped, self._write_direct, self._write_asynchronously) * 3,
            *(self._append, self._truncate, self._fallocate, self._fallocate, os.fsync, os.fdatasync, self._trim),
            self._reflink if is_xfs else self._defragment,
            self._replace,
        ]

    def change(self) -> None:
        """An asynchronous write may still be running afterwards."""
        self.wait()
        with _opened(self._path, os.O_RDWR | os.O_CREAT) as file:
            if os.fstat(file).st_size < self._size // 2:  # it is new, or a power cut has shortened it
                os.pwrite(file, self._draw.randbytes(self._size), 0)
            self._draw.choice(self._ways)(file)

    def wait(self) -> None:
        self._running.close()

    def close(self) -> None:
        self.wait()
        if self._mapped is not None:
            self._mapped.close()
            self._mapped = None

    def _range(self, file: int) -> tuple[int, int]:
        """The offset and length of whole pages, before the last one."""
        pages = os.fstat(file).st_size // PAGE - 1
        count = self._draw.randint(1, min(pages, self._draw.choice([2, self._longest // PAGE])))
        return self._draw.randint(0, pages - count) * PAGE, count * PAGE

    def _write(self, file: int) -> None:
        offset, length = self._range(file)
        os.pwrite(file, self._draw.randbytes(self._draw.randint(1, length)), offset + self._draw.randrange(PAGE))

    def _write_mapped(self, file: int) -> None:
        """The mapping stays, as that of LMDB. A second write to a dirty page does not change the file's times."""
        self._mapped = self._mapped or mmap.mmap(file, 0)
        offset = self._draw.choice([0, self._range(file)[0]])
        if offset + 8 <= len(self._mapped):
            self._mapped[offset : offset + 8] = self._draw.randbytes(8)

    def _write_direct(self, file: int) -> None:
        offset, length = self._range(file)
        with _opened(self._path, os.O_WRONLY | os.O_DIRECT) as direct, mmap.mmap(-1, length) as data:
            data.write(self._draw.randbytes(length))
            os.pwrite(direct, data, offset)

    def _write_asynchronously(self, file: int) -> None:
        offset, length = self._range(file)
        self._running.enter_context(asynchronous_write(self._path, offset, self._draw.randbytes(length)))

    def _append(self, file: int) -> None:
        os.pwrite(file, self._draw.randbytes(self._draw.choice([1, 100, PAGE])), os.fstat(file).st_size)

    def _truncate(self, file: int) -> None:
        self.close()
        os.ftruncate(file, self._size + self._draw.randrange(-4 * PAGE, 4 * PAGE))

    def _fallocate(self, file: int) -> None:
        self.close()
        mode, (offset, _) = self._draw.choice([_ALLOCATE, _PUNCH_HOLE, _COLLAPSE, _ZERO, _INSERT]), self._range(file)
        _checked(_libc.fallocate(file, mode, ctypes.c_int64(offset), ctypes.c_int64(PAGE)))

    def _trim(self, file: int) -> None:
        try:
            fcntl.ioctl(file, _FITRIM, struct.pack("=QQQ", 0, 1 << 62, 0))
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:  # some stacked devices discard nothing
                raise

    def _reflink(self, file: int) -> None:
        """Saves the file, or puts the saved blocks back."""
        self.close()
        with _opened(self._spare, os.O_RDWR | os.O_CREAT) as saved:
            old, new = (saved, file) if os.fstat(saved).st_size and self._draw.random() < 0.5 else (file, saved)
            os.ftruncate(new, 0)
            fcntl.ioctl(new, _FICLONE, old)

    def _defragment(self, file: int) -> None:
        """Moves the contents to other blocks, as `e4defrag` does."""
        os.fsync(file)
        offset, length = self._range(file)
        with _opened(self._spare, os.O_RDWR | os.O_CREAT | os.O_TRUNC) as donor:
            os.posix_fallocate(donor, 0, os.fstat(file).st_size)
            request = struct.pack("=4xIQQQ8x", donor, offset // PAGE, offset // PAGE, length // PAGE)
            try:
                fcntl.ioctl(file, _EXT4_MOVE_EXTENT, request)
            except OSError as error:
                if error.errno != errno.ENODATA:  # the range is a hole
                    raise

    def _replace(self, _: int) -> None:
        """By a rename, or by a new file that may get the same inode."""
        self.close()
        new = self._draw.choice([self._spare, self._path])
        new.unlink(missing_ok=True)
        new.write_bytes(self._draw.randbytes(self._size))
        new.rename(self._path)


@contextmanager
def asynchronous_write(path: Path, offset: int, data: bytes) -> Iterator[None]:
    """Begins a direct write with Linux's AIO. The end of the context waits for it."""
    _, submit, get_events = _AIO_CALLS[platform.machine()]
    with _opened(path, os.O_WRONLY | os.O_DIRECT) as file, mmap.mmap(-1, len(data)) as aligned:
        aligned.write(data)
        address = ctypes.addressof(ctypes.c_char.from_buffer(aligned))
        request = ctypes.create_string_buffer(struct.pack("=16xHxxIQQq16x", 1, file, address, len(data), offset))
        _checked(_libc.syscall(submit, _aio_context(path), ctypes.c_long(1), ctypes.byref(ctypes.pointer(request))))
        try:
            yield
        finally:
            one, event = ctypes.c_long(1), ctypes.create_string_buffer(32)
            while _libc.syscall(get_events, _aio_context(path), one, one, event, None) != 1:
                assert ctypes.get_errno() == errno.EINTR


@functools.cache  # one for each file, so that a wait gets its own event; it takes long to destroy one
def _aio_context(_: Path) -> ctypes.c_ulong:
    context = ctypes.c_ulong()
    _checked(_libc.syscall(_AIO_CALLS[platform.machine()][0], 1, ctypes.byref(context)))
    return context


def _checked(result: int) -> None:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def _opened(path: Path, flags: int) -> Iterator[int]:
    file = os.open(path, flags, 0o600)
    try:
        yield file
    finally:
        os.close(file)
