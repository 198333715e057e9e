"""Limits for each caller, so that one caller's flood does not delay the others.

`RateLimit` limits how often a caller may act, `Slots` how many of its calls run at a time. Both count separately for
each key: a node, or a host's address. The time is passed in.
"""

import math
from collections import Counter
from collections.abc import Generator, Hashable
from contextlib import contextmanager
from dataclasses import dataclass, field

from swarm.basics.errors import Busy

_SWEEP = 1_000  # minimum number of keys before expired ones are removed


@dataclass
class RateLimit:
    """Each key may do `burst` things at once, and `rate` per second in the long run.

    This is the generic cell rate algorithm (ITU-T I.371). For each key it stores one time: when the key's debt is paid
    off.
    """

    rate: float
    burst: float
    _paid: dict[Hashable, float] = field(default_factory=dict)
    _sweep_at: int = _SWEEP

    def take(self, key: Hashable, now: float, cost: float = 1.0) -> float:
        """Returns 0 and counts the action if the key may do it now. Otherwise returns the seconds to wait."""
        paid = max(now, self._paid.get(key, now)) + cost / self.rate
        wait = paid - now - max(self.burst, cost) / self.rate
        if wait > 1e-9:  # ignore rounding errors
            return wait
        self._paid[key] = paid
        if len(self._paid) >= self._sweep_at:
            self._paid = {key: paid for key, paid in self._paid.items() if paid > now}
            self._sweep_at = max(_SWEEP, 2 * len(self._paid))
        return 0.0


@dataclass
class Slots:
    """At most `each` calls at a time for one key, and `together` for all keys."""

    each: int
    together: float = float("inf")
    _held: Counter[Hashable] = field(default_factory=Counter)

    @contextmanager
    def hold(self, key: Hashable) -> Generator[None]:
        """Occupies a slot inside the `with` block. Raises Busy if none is free."""
        if self._held[key] >= self.each:
            raise Busy(f"{self._held[key]} calls of {key} are being served already; end some, or repeat in a moment")
        if math.isfinite(self.together) and self._held.total() >= self.together:
            raise Busy(f"{self._held.total()} calls are being served already; repeat in a moment")
        self._held[key] += 1
        try:
            yield
        finally:
            self._held[key] -= 1
            if not self._held[key]:
                del self._held[key]
