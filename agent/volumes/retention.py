"""Decides which earlier copies of a volume a node keeps, so that deleted files can still be recovered. Pure.

* The newest copy that is at least an hour old stays. If none is that old, the oldest stays. So whenever files are
  deleted, a copy from before stays for an hour.
* The first copy that is at least an hour newer than this old copy stays too. When the newer copy is an hour old, it
  replaces the old copy. So the old copy is rarely more than two hours old.
* If a volume shrinks a lot, the copy from just before stays for an hour too. It has the latest writes before an
  `rm -rf`.

Each copy takes the space of the files that changed since, so there are only a few.
"""

from collections.abc import Sequence
from dataclasses import dataclass

KEPT_FOR = 3600.0  # seconds
SHRINK_THRESHOLD = 0.9  # a volume has shrunk a lot if less than this share is left
MAX_BEFORE_SHRINKING = 3  # the largest ones stay


@dataclass(frozen=True, order=True)
class EarlierCopy:
    """A copy of a volume that a newer copy has replaced."""

    number: int  # rises with each copy
    contents_at: float  # seconds since the epoch
    size: int = 0  # bytes, if the next copy was much smaller
    replaced_at: float = 0.0  # `contents_at` of that copy


def copies_to_keep(copies: Sequence[EarlierCopy], now: float) -> set[EarlierCopy]:
    """Selects the earlier copies to keep. At least one is kept. `now` is the time of the newest complete copy."""
    copies = sorted(copies)
    old = next((each for each in reversed(copies) if now - each.contents_at >= KEPT_FOR), copies[0])
    waiting = [each for each in copies if each > old and abs(each.contents_at - old.contents_at) >= KEPT_FOR]
    large = [each for each in copies if each.size and abs(now - each.replaced_at) < KEPT_FOR]
    large.sort(key=lambda each: (each.size, each.number))
    return {old, *waiting[:1], *large[-MAX_BEFORE_SHRINKING:]}
