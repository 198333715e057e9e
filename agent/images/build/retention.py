"""Chooses what to remove from the build cache. Pure."""

from collections.abc import Callable, Iterable

from agent.images.interface import CacheRecord

STEP, CACHE_MOUNT, CONTEXT = "regular", "exec.cachemount", "source.local"  # BuildKit's names for the types of records

DISK_SHARE = 0.1  # of the disk, which the cache may fill; Docker's default
MIN_BYTES = 2 << 30
MAX_RECORDS = 5000  # the agent keeps a list of them in memory


def size_limit(disk_bytes: int) -> int:
    return max(MIN_BYTES, int(disk_bytes * DISK_SHARE))


def to_remove(
    records: Iterable[CacheRecord],
    allowed: Callable[[CacheRecord], bool] = lambda _: True,
    *,
    keep_bytes: int = 0,
    keep_records: int = MAX_RECORDS,
) -> list[CacheRecord]:
    """Returns the unused records that are `allowed`, least recently used first.

    With `keep_bytes`, it returns only enough of them to bring the cache within both limits.
    """
    ordered = sorted(records, key=lambda record: record.used_at)
    size, count = sum(record.size_bytes for record in ordered), len(ordered)
    chosen = []
    for record in ordered:
        if keep_bytes and size <= keep_bytes and count <= keep_records:
            break
        if keep_bytes and record.is_lent and count <= keep_records:
            continue  # this would free nothing
        if not record.in_use and allowed(record):
            chosen.append(record)
            size, count = size - record.size_bytes, count - 1
    return chosen
