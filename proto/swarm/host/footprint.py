"""Keeps the memory of long-running processes small: limits their heaps, and returns freed memory to the system.

Daemons also import heavy libraries and whole features inside the function that needs them.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

# mallopt(3)
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
_KEPT_BYTES = 1 << 20  # free memory that stays at the end of the heap
_MAPPED_BYTES = 1 << 20  # allocations of at least this size are mapped, and returned to the system when freed
_STREAMING = (8 << 20, 4 << 20)  # these two while an archive passes
SMALL_BLOCKS = 370_000  # of Python's allocator; a manager starts with about 290,000
_PILE = 200  # objects that are new since the last collection
_GROWTH = 1.25  # of the blocks that the last collection has left
_FULL_PERIOD = 600.0  # seconds between two full collections, at most

_limits = [(_KEPT_BYTES, _MAPPED_BYTES)]  # the usual ones, and one more entry for each stream


def release_free_memory() -> None:
    """Returns free heap pages to the system. Call it after a burst of work; it takes under a millisecond if few
    pages are free."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


async def keep_small(period: float = 1.0) -> None:
    """Frees garbage and calls `release_free_memory`, until cancelled. Call `gc.freeze` first, which makes this quick.

    Each gRPC call leaves a reference cycle that holds its buffers, and one that fails may hold much more. A small process frees
    these as soon as some have piled up. A large one waits until it has grown by a quarter, or for ten minutes.
    That is because a manager stops for 0.1 s for each thousand sessions.
    """
    import asyncio  # imported late, because short-lived processes use only `bound_heaps`

    waited, left = 0.0, sys.getallocatedblocks()
    while True:
        blocks = sys.getallocatedblocks()
        is_small = blocks < SMALL_BLOCKS
        has_garbage = is_small and (gc.get_count()[0] > _PILE or any(gc.get_count()[1:]))
        if has_garbage or blocks > _GROWTH * left or waited >= _FULL_PERIOD:
            gc.collect()
            waited, left = 0.0, sys.getallocatedblocks()
        release_free_memory()
        await asyncio.sleep(pause := period * (1 if has_garbage else 5 if is_small else 10))
        waited += pause


def bound_heaps(kept_bytes: int = _KEPT_BYTES) -> None:
    """Limits the memory that glibc keeps. By default it gives each thread its own heap and keeps large freed blocks.
    gRPC has many threads that need little memory. Call it before any thread starts."""
    _limits[0] = kept_bytes, _MAPPED_BYTES
    _set(_M_ARENA_MAX, 1)
    _apply_limits()


@contextmanager
def streaming() -> Iterator[None]:
    """Surrounds the transfer of an archive, so that its pieces reuse their memory. Else the kernel would take back and clear
    the pages of each piece, which doubles the CPU time."""
    _limits.append(_STREAMING)
    _apply_limits()
    try:
        yield
    finally:
        _limits.pop()
        _apply_limits()
        release_free_memory()


def _apply_limits() -> None:
    kept_bytes, mapped_bytes = _limits[-1]
    _set(_M_TRIM_THRESHOLD, kept_bytes)
    _set(_M_MMAP_THRESHOLD, mapped_bytes)


def _set(parameter: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)  # musl has no mallopt, and no heaps per thread
    if mallopt is not None:
        mallopt(parameter, value)
