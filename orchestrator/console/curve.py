"""Draws the health of a service over time. Pure.

The height is the number of tasks that the service should have. The healthy ones are below. The missing ones hang from above,
pale if they are just starting. A vertical line marks each update.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.v1.control_pb2 import HealthPoint

from orchestrator.console.markup import Markup, tag
from orchestrator.wording import words

SPANS = (900, 3600, 3 * 3600, 6 * 3600)  # seconds that a curve may show
STEPS = 120  # a curve moves on after this part of its span, so that a page rarely changes by time alone
WIDTH, HEIGHT = 600, 40


class Curves(NamedTuple):
    """The drawn curves of many services, which all show the same time."""

    span: int  # seconds
    drawn: Mapping[str, Markup]  # by service id

    def of(self, service_id: str) -> Markup:
        return self.drawn.get(service_id) or draw((), 0.0, self.span)


class Segment(NamedTuple):
    """A time in which the health did not change. `begin` and `end` are between 0 and 1."""

    begin: float
    end: float
    point: HealthPoint


def span_of(curves: Iterable[Sequence[HealthPoint]], now: float) -> int:
    """The seconds that all curves of a page show: as few as show everything that is known."""
    known = now - min((seconds_of(curve[0].at) for curve in curves if curve), default=now)
    return next((span for span in SPANS if known <= span), SPANS[-1])


def draw_all(known: Mapping[str, Sequence[HealthPoint]], now: float) -> Curves:
    """Draws the curves of all services over the same time. `known` has the points of each service, by its id."""
    span = span_of(known.values(), now)
    return Curves(span, {id_: draw(points, now, span) for id_, points in known.items()})


def segments(points: Sequence[HealthPoint], until: float, span: int) -> Iterator[Segment]:
    ends = [*(seconds_of(point.at) for point in points[1:]), until]
    for point, end in zip(points, ends, strict=False):  # without points, there is no segment
        left, right = (1 - (until - at) / span for at in (seconds_of(point.at), end))
        if right > 0:
            yield Segment(max(0.0, left), right, point)


def draw(points: Sequence[HealthPoint], now: float, span: int) -> Markup:
    step = span / STEPS
    until = (now // step + 1) * step
    shown = list(segments(points, until, span))
    top = max((segment.point.desired for segment in shown), default=0) or 1
    paths: dict[str, list[str]] = {"good": [], "wait": [], "bad": []}
    for begin, end, point in shown:
        left, right = round(begin * WIDTH, 1), round(end * WIDTH, 1)
        level, full = (round(HEIGHT * (1 - min(count, top) / top), 1) for count in (point.healthy, point.desired))
        if point.healthy:
            paths["good"].append(f"M{left} {HEIGHT}V{level}H{right}V{HEIGHT}z")
        if point.healthy < point.desired:
            paths["bad" if point.failing else "wait"].append(f"M{left} {level}V{full}H{right}V{level}z")
    marks = [f"M{round(at * WIDTH, 1)} 0V{HEIGHT}" for at in updates(shown)]
    return tag(
        "svg",
        *(tag("path", d="".join(path), class_=kind) for kind, path in paths.items() if path),
        tag("path", d="".join(marks), class_="mark") if marks else None,
        class_="curve",
        viewBox=f"0 0 {WIDTH} {HEIGHT}",
        preserveAspectRatio="none",
        role="img",
        aria_label=describe(shown, until, span),
    )


def axis(span: int) -> Markup:
    """The time scale below a curve."""
    return tag("p", tag("span", words.ago(span)), tag("span", "now"), class_="axis", aria_hidden="true")


def updates(shown: Sequence[Segment]) -> list[float]:
    """When the service got another revision, from 0 to 1."""
    return [after.begin for before, after in pairwise(shown) if before.point.revision != after.point.revision]


def describe(shown: Sequence[Segment], until: float, span: int) -> str:
    """The curve in words."""
    if not shown:
        return "nothing is known yet"
    failures = [segment.point for segment in shown if segment.point.failing]
    if not failures:
        text = f"no failure in the last {words.about(span).removeprefix('about an ')}"
    else:
        worst = max(failures, key=lambda point: point.desired - point.healthy)
        when = words.ago(until - seconds_of(worst.at))
        text = f"at worst {worst.healthy} of {worst.desired} tasks were healthy, {when}"
    changed = len(updates(shown))
    return f"{text}; {words.plural(changed, 'update')}" if changed else text
