"""Compares this host's clock with that of the manager that began the session."""

from dataclasses import dataclass

from swarm.basics.clock import Clock


@dataclass(frozen=True)
class ClockComparison:
    """How this host's clock differs from the manager's.

    `ahead` is at least how many seconds this host's clock was ahead when the session began. Negative: behind."""

    ahead: float
    wall: float
    monotonic: float

    @classmethod
    def of(cls, sent_at: float, now: float, clock: Clock) -> ClockComparison:
        """Compares the clocks.

        The manager's clock showed `now` at some time between `sent_at` and this moment, both by this host's clock."""
        received_at = clock.wall()
        ahead = sent_at - now if now < sent_at else min(0.0, received_at - now)
        return cls(ahead, received_at, clock.monotonic())

    def ahead_now(self, clock: Clock) -> float:
        """The value of `ahead` at this moment, even if this host's clock was set since."""
        return self.ahead + (clock.wall() - self.wall) - (clock.monotonic() - self.monotonic)
