"""Keeps the memory of long-running processes small: limits their heaps, and returns freed memory to the system.

Daemons also import heavy libraries and whole features inside the function that needs them.
"""

import gc
import sys

from swarm.host.linux import libc

# mallopt(3)
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
# With less of these two, the kernel would take back and clear the pages of each piece of a stream, at twice the CPU time.
_KEPT_BYTES = 8 << 20  # free memory that stays at the end of the heap, until `release_free_memory`
_MAPPED_BYTES = 4 << 20  # allocations of at least this size are mapped, and returned to the system when freed
SMALL_BLOCKS = 420_000  # of Python's allocator; a manager starts with about 340,000
_PILE = 200  # objects that are new since the last collection
_GROWTH = 1.25  # of the blocks that the last collection has left
_FULL_PERIOD = 600.0  # seconds between two full collections, at most


def release_free_memory() -> None:
    """Returns free heap pages to the system. Call it after a burst of work; it takes under a millisecond if few
    pages are free."""
    trim = getattr(libc, "malloc_trim", None)
    if trim is not None:
        trim(0)


async def keep_small(period: float = 1.0) -> None:
    """Frees garbage and calls `release_free_memory`, until cancelled. Call `gc.freeze` first, which makes this quick.

    Each gRPC call leaves a reference cycle that holds its buffers, and one that fails may hold much more. A small process frees
    these as soon as some have piled up. A large one waits until it has grown by a quarter, or for ten minutes.
    That is because a manager stops for 0.1 s for each thousand sessions.
    """
    from swarm.concurrency.timers import sleep_about  # late, because short-lived processes need no asyncio

    waited, left = 0.0, sys.getallocatedblocks()
    while True:
        blocks = sys.getallocatedblocks()
        is_small = blocks < SMALL_BLOCKS
        has_garbage = is_small and (gc.get_count()[0] > _PILE or any(gc.get_count()[1:]))
        if has_garbage or blocks > _GROWTH * left or waited >= _FULL_PERIOD:
            gc.collect()
            waited, left = 0.0, sys.getallocatedblocks()
        release_free_memory()
        await sleep_about(pause := period * (1 if has_garbage else 5 if is_small else 10))
        waited += pause


def bound_heaps() -> None:
    """Limits the memory that glibc keeps. By default it gives each thread its own heap and keeps large freed blocks.
    gRPC has many threads that need little memory. Call it before any thread starts.

    glibc's environment variables would depend on who starts the daemon, and would pass to HAProxy and all other children."""
    mallopt = getattr(libc, "mallopt", None)  # musl has no mallopt, and no heaps per thread
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)
        mallopt(_M_TRIM_THRESHOLD, _KEPT_BYTES)
        mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES)
