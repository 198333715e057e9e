"""Compares two rates of 5xx responses. Pure."""

from math import exp, lgamma
from typing import NamedTuple

from swarm.rules.traffic import count, errors
from swarm.v1.traffic_pb2 import Responses

MIN_ERRORS = 5
MIN_INCREASE = 0.05  # of the rate of errors
ENOUGH_REQUESTS = 20  # requests that show that a task works
SIGNIFICANCE = 1e-5  # small, because a canary is looked at again and again


class ErrorRate(NamedTuple):
    """How many requests there were, and how many of them got a 5xx response. `share` is the fraction that did."""

    errors: int
    requests: int

    @classmethod
    def of(cls, *parts: Responses | None) -> ErrorRate:
        found = [part for part in parts if part is not None]
        return cls(sum(map(errors, found)), sum(map(count, found)))

    @property
    def share(self) -> float:
        return self.errors / max(1, self.requests)

    def without(self, part: ErrorRate) -> ErrorRate:
        return ErrorRate(max(0, self.errors - part.errors), max(0, self.requests - part.requests))

    def exceeds_by_margin(self, old: ErrorRate) -> bool:
        """Whether this error rate is at least 5 percentage points above `old`.

        Compared with `old`, its share of errors must also have doubled, or its share of successes must have halved."""
        return self.share >= max(old.share + MIN_INCREASE, min(2 * old.share, (1 + old.share) / 2))

    def is_clearly_above(self, old: ErrorRate) -> bool:
        """Whether this error rate exceeds the `old` one, with so many errors that chance cannot explain them."""
        return self.errors >= MIN_ERRORS and self.exceeds_by_margin(old) and p_value(self, old) < SIGNIFICANCE

    def __str__(self) -> str:
        return f"{self.errors} of {self.requests} ({round(100 * self.share, 1):g} %)"


def p_value(new: ErrorRate, old: ErrorRate) -> float:
    """The probability that chance alone gives the new tasks at least this many of all errors.

    This is Fisher's exact test, one-sided."""

    def log_combinations(total: int, chosen: int) -> float:
        return lgamma(total + 1) - lgamma(chosen + 1) - lgamma(total - chosen + 1)

    failed = new.errors + old.errors
    everything, found = log_combinations(new.requests + old.requests, failed), 0.0
    for number in range(new.errors, min(failed, new.requests) + 1):
        term = exp(
            log_combinations(new.requests, number) + log_combinations(old.requests, failed - number) - everything
        )
        found += term
        if term <= found * 1e-6 and new.share > old.share:  # the terms only shrink from here
            break
    return found
