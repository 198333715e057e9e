"""Set operations on byte ranges. A set is a sorted list of (start, end) pairs that neither overlap nor touch. Pure."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter

type Ranges = list[tuple[int, int]]
_END = 1 << 63


def union(*sets: Iterable[tuple[int, int]]) -> Ranges:
    """Merges sets of ranges, which may be unsorted and may overlap."""
    merged: Ranges = []
    for start, end in sorted(chain(*sets)):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        elif start < end:
            merged.append((start, end))
    return merged


def intersect_ranges(one: Ranges, other: Ranges) -> Ranges:
    short, long = sorted((one, other), key=len)
    found = []
    for start, end in short:
        index = bisect_right(long, start, key=itemgetter(1))
        while start < end and index < len(long) and long[index][0] < end:
            found.append((max(start, long[index][0]), min(end, long[index][1])))
            index += 1
    return found


def invert_ranges(ranges: Ranges) -> Ranges:
    """The ranges of all bytes outside these ranges."""
    edges = [0, *chain(*ranges), _END]
    return [(start, end) for start, end in ranges_from_edges(edges) if start < end]


def ranges_from_edges(edges: Iterable[int]) -> Ranges:
    """Turns a flat sequence (start, end, start, end, …) into a list of ranges."""
    each = iter(edges)
    return list(zip(each, each, strict=False))


def split_ranges(ranges: Ranges, longest: int) -> Iterator[tuple[int, int]]:
    for start, end in ranges:
        yield from ((offset, min(offset + longest, end)) for offset in range(start, end, longest))
