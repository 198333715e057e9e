"""Draws a line chart with axes and units, from the nodes' history or from Prometheus's. Pure.

The lines are SVG that stretches to any width. The labels are HTML beside it, so they keep their size on a phone.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, groupby, zip_longest
from typing import NamedTuple

from swarm.rules.quantiles import roughly
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.console.markup import Content, Markup, breakable, moment, tag

HEIGHT = 100
MAX_STEPS = 4  # of the vertical axis
TIME_STEPS = 3
DAY = 86400
TINY = 1e-12  # an axis takes less for 0

type Values = Sequence[float]  # one for each of the chart's times; NaN: unknown


class Timeline(NamedTuple):
    """What all charts of a page share, in Unix seconds."""

    times: range
    marks: Sequence[float] = ()  # of releases; each is a dashed vertical line


class Unit(NamedTuple):
    least: float  # the axis reaches at least this far, so that noise looks small
    names: Mapping[float, str]  # by their size

    def size_for(self, value: float) -> float:
        return max((size for size in self.names if size <= abs(value)), default=min(self.names))

    def text(self, value: float, like: float = 0.0) -> str:
        """The value with about three digits, in the unit that suits `like` or itself."""
        if math.isnan(value):
            return "–"
        size = self.size_for(like or value)
        scaled = value / size
        text = (f"{scaled:,.0f}" if 100 <= abs(scaled) < 1e6 else f"{scaled:.3g}") + self.names[size]
        return "1 day" if text == "1 days" else text

    def estimate(self, quantile: float, bucket_width: float) -> str:
        """A quantile with the digits that its bucket supports."""
        if math.isnan(quantile):
            return self.text(quantile)
        if math.isinf(bucket_width):
            return f"> {self.text(quantile)}"
        size = self.size_for(quantile)
        return f"~{self.text(size * roughly(quantile / size, bucket_width / size))}"

    def age(self, seconds: float, like: float = 0.0) -> str:
        """The time that lies this many seconds back."""
        if math.isnan(seconds):
            return self.text(seconds)
        span = self.text(abs(seconds), like)
        return f"{span} ago" if seconds > 0 else f"in {span}" if seconds else "now"


def _prefixed(least: float, symbol: str) -> Unit:
    return Unit(least, {1000.0**power: f" {prefix}{symbol}".rstrip() for power, prefix in enumerate(("", *"kMGTPE"))})


RATE = Unit(1, {1: "/s", 1e6: " M/s"})
PERCENT = Unit(0.01, {0.01: " %"})
SECONDS = Unit(0.01, {0.001: " ms", 1: " s", 3600: " h", DAY: " days"})
UNITS = {  # by their names in dashboards.proto
    "count": Unit(4, {1: ""}),
    "number": Unit(1, {1: "", 1e6: " M", 1e9: " G", 1e12: " T"}),
    "per-second": RATE,
    "per-minute": Unit(1, {1: "/min"}),
    "share": PERCENT,
    "cores": PERCENT,
    "seconds": SECONDS,
    "seconds-per-second": Unit(0.001, {0.001: " ms/s", 1: " s/s"}),
    "bytes": _prefixed(1e6, "B"),
    "bytes-per-second": _prefixed(1e3, "B/s"),
    "celsius": Unit(1, {1: " °C"}),
    "hertz": _prefixed(1, "Hz"),
    "volts": _prefixed(1, "V"),
    "watts": _prefixed(1, "W"),
}


def unit_of(name: str) -> Unit:
    """The unit of this name, or a plain count, because a newer manager may know more units."""
    return UNITS.get(name, UNITS["count"])


def ticks(highest: float, lowest: float = 0.0) -> list[float]:
    """Round values at equal distances that include 0. `lowest` is at most 0, and `highest` at least 0 and above it."""
    span = highest - lowest
    power = 10.0 ** math.floor(math.log10(span / MAX_STEPS))
    step = next(power * factor for factor in (1, 2, 2.5, 5, 10, 20) if power * factor * MAX_STEPS >= span)
    first, last = math.floor(round(lowest / step, 9)), math.ceil(round(highest / step, 9))
    return [step * number for number in range(first, last + 1)]


def chart(id_: str, found: Dashboard.Chart, timeline: Timeline, about: Content = None, below: Content = None) -> Markup:
    """Draws a chart. `about` follows the title, and `below` the names of the lines."""
    unit, times = unit_of(found.unit), timeline.times
    title = _title(found)
    drawn = [_drawn(found, line, times) for line in found.lines]
    readings = [_readings(found, line, times) for line in found.lines]
    points = zip(chain(*drawn), chain(*readings), strict=True)
    known = {value: reading for value, reading in points if not math.isnan(value)}
    level_text = unit.age if found.has_ages else unit.text
    highest, lowest = max([0.0, *known]), min([0.0, *known])
    least = 0.0 if found.fits_values and highest - lowest > TINY else max(unit.least, found.reaches)
    size = unit.size_for(max(highest, least, -lowest))  # round hours are no round seconds
    levels = [size * level for level in ticks(max(highest, least) / size, lowest / size)]
    width = len(times) - 1
    seconds = times[-1] - times[0]
    marked = [min(width, (at - times[0]) / times.step) for at in timeline.marks if times[0] <= at]
    plot = tag(
        "svg",
        tag("path", d="".join(f"M0 {_y(level, levels)}H{width}" for level in levels), class_="grid"),
        (tag("g", _paths(values, levels), class_=f"series-{number}") for number, values in enumerate(drawn)),
        tag("path", d="".join(f"M{x:.1f} 0V{HEIGHT}" for x in marked), class_="mark"),
        tag("path", class_="cursor"),
        viewBox=f"0 0 {width} {HEIGHT}",
        preserveAspectRatio="none",
        role="img",
        aria_label=f"{title}: {f'its peak is {known[max(known)]}' if known else 'no data'}",
        data_style="day" if seconds >= DAY else "minute",
        data_start=times.start,
        data_step=times.step,
    )
    axis = (moment(at, "calendar" if seconds >= TIME_STEPS * DAY else "minute") for at in times[:: width // TIME_STEPS])
    return tag(
        "figure",
        tag("figcaption", tag("strong", breakable(title)), tag("span", class_="pointed"), about),
        tag(
            "div",
            (tag("span", level_text(level, max(levels, key=abs))) for level in reversed(levels)),
            class_="levels",
            aria_hidden="true",
        ),
        plot,
        tag("div", axis, class_="axis", aria_hidden="true"),
        tag("ul", _keys(found.lines, readings), class_="keys"),
        below,
        id=id_,
        class_="chart",
    )


def _title(found: Dashboard.Chart) -> str:
    if not found.has_more:
        return found.title
    highest = f"{found.title}, the highest {len(found.lines) - found.lowest}"
    return f"{highest} and the lowest {found.lowest}" if found.lowest else highest


def _drawn(found: Dashboard.Chart, line: Dashboard.Line, times: range) -> Values:
    """The values of a line that have a place on the axis. Exporters write the time 0 for "never"."""
    return [math.nan if found.has_ages and value >= at else value for at, value in zip(times, line.values, strict=True)]


def _readings(found: Dashboard.Chart, line: Dashboard.Line, times: range) -> list[str]:
    """Each value of a line in words."""
    unit = unit_of(found.unit)
    if found.has_ages:
        return ["never" if age >= at else unit.age(age) for at, age in zip(times, line.values, strict=True)]
    if found.has_estimates:
        return [unit.estimate(*each) for each in zip_longest(line.values, line.bucket_widths, fillvalue=0.0)]
    return [unit.text(value) for value in line.values]


def _keys(lines: Sequence[Dashboard.Line], all_readings: Sequence[Sequence[str]]) -> Iterator[Markup]:
    """The name of each line with its latest value. `page.js` shows the value at the pointer instead."""
    for number, (line, readings) in enumerate(zip(lines, all_readings, strict=True)):
        latest = readings[-2 if math.isnan(line.values[-1]) else -1]  # the last one may not have arrived yet
        pointed = tag("b", class_="pointed", data_readings="|".join(readings))
        yield tag("li", line.name, tag("b", latest), pointed, class_=f"key series-{number}")


def _y(value: float, levels: Sequence[float]) -> str:
    return f"{HEIGHT * (levels[-1] - value) / (levels[-1] - levels[0]):.1f}"


def _paths(values: Values, levels: Sequence[float]) -> Iterator[Markup]:
    """A line and the area below it, with gaps where values are unknown."""
    line = area = ends = ""
    for _, run in groupby(enumerate(values), key=lambda pair: math.isnan(pair[1])):
        if known := [(x, _y(value, levels)) for x, value in run if not math.isnan(value)]:
            path = "M" + "L".join(f"{x} {y}" for x, y in known)
            line += path
            ends += "M{} {}h0".format(*known[-1])  # a dot, which also shows a single value
            area += f"{path}V{_y(0, levels)}H{known[0][0]}z"
    yield tag("path", d=area, class_="area")
    yield tag("path", d=line, class_="line")
    yield tag("path", d=ends, class_="line ends")
