"""Decides whether an alert fires, from the history that Prometheus has of its expression. Pure.

An expression *holds* while it yields any series. So an alert fires or resolves as a whole, and not once for each task's series.
A history has no entry for the times at which Prometheus scraped nothing, so such a gap neither starts nor resolves an alert.
"""

from collections.abc import Mapping

from swarm.monitoring.scrapes import SCRAPE_INTERVAL

RESOLVE_AFTER = 90  # seconds without a result that end an alert; the series of a replaced task are back sooner
LOOK_BACK = 600  # seconds of history that each check reads, besides the alert's duration

type ExpressionHistory = Mapping[float, bool]  # whether the expression held, by wall-clock time


def alert_firing_since(history: ExpressionHistory, duration: float, known_since: float | None = None) -> float | None:
    """When the expression of a firing alert became true. None if the alert does not fire.

    `known_since` is the result of the previous call, because the alert may have begun to fire before this history
    starts."""
    since, began, held, quiet = known_since, 0.0, 0, 0
    for at, holds in sorted(history.items()):
        held, quiet = (held + 1, 0) if holds else (0, quiet + 1)
        if held == 1:
            began = at
        if holds and since is None and (held - 1) * SCRAPE_INTERVAL >= duration:
            since = began
        elif quiet * SCRAPE_INTERVAL > RESOLVE_AFTER:
            since = None
    return since


def is_expression_true_in_last_sample(history: ExpressionHistory) -> bool:
    return bool(history) and history[max(history)]
