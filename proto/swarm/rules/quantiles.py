"""How closely the buckets of a histogram tell a quantile. Pure.

Nothing says where in its bucket a quantile lies, so the width of that bucket decides its digits.
"""

import math
from bisect import bisect_left
from collections.abc import Sequence


def bucket_width(quantile: float, bounds: Sequence[float]) -> float:
    """The width of the quantile's bucket, or 0 if it is unknown. `bounds` are finite and ascending.

    A quantile beyond the last bound is reported as that bound. Its bucket is infinitely wide."""
    if not bounds or math.isnan(quantile):
        return 0
    if quantile >= bounds[-1]:
        return math.inf
    place = bisect_left(bounds, quantile)
    return bounds[place] - (bounds[place - 1] if place else min(0, bounds[0]))


def roughly(quantile: float, width: float) -> float:
    """Rounds a quantile to the first decimal place of its bucket's finite width, but to at least one digit."""
    digits = 1 + max(0, _exponent(quantile) - _exponent(width)) if width else 1
    return float(f"{quantile:.{digits}g}")


def _exponent(number: float) -> int:
    return int(f"{number:e}".partition("e")[2])  # this also rounds, because 0.3 - 0.2 is a little less than 0.1
