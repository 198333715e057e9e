"""Chooses the lines of a chart that has more than it can show. Pure."""

import math
from collections.abc import Sequence
from operator import attrgetter

from swarm.v1.dashboards_pb2 import Dashboard

MAX_LINES = 6  # of a chart

type Lines = Sequence[Dashboard.Line]


def with_zeros_joined(lines: Lines) -> Lines:
    """If the lines are too many, one stands for all that never leave 0."""
    zeros, others = [line for line in lines if not _peak(line)], [line for line in lines if _peak(line)]
    if len(lines) <= MAX_LINES or len(zeros) < 2:
        return lines
    points = zip(*(line.values for line in zeros), strict=True)
    values = [0 if 0 in point else math.nan for point in points]
    return [*others, Dashboard.Line(name="others" if others else "all", values=values)]


def extremes(lines: Lines, lowest: int) -> Lines:
    """This many of the lowest lines, and as many of the highest as still fit.

    They are in the order of their names, so that colours stay the same."""
    rising = sorted(lines, key=lambda line: (_latest(line), min(_known(line)), line.name))
    falling = sorted(rising[lowest:], key=lambda line: (-_peak(line), line.name))
    return sorted([*rising[:lowest], *falling][:MAX_LINES], key=attrgetter("name"))


def _known(line: Dashboard.Line) -> list[float]:
    return [value for value in line.values if not math.isnan(value)]


def _peak(line: Dashboard.Line) -> float:
    return max(map(abs, _known(line)))


def _latest(line: Dashboard.Line) -> float:
    """Infinite for a line that has ended. Its last point may not have arrived yet."""
    return next((value for value in reversed(line.values[-2:]) if not math.isnan(value)), math.inf)
