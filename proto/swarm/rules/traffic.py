"""Arithmetic on the responses that proxies count (`v1/traffic.proto`). Pure."""

import math
from collections.abc import Iterable

from swarm.rules.quantiles import bucket_width, roughly
from swarm.v1.traffic_pb2 import Responses, ServiceTraffic

WINDOW = 60.0  # seconds that rates, shares and percentiles usually cover
MAX_WINDOW = 300.0  # seconds that agents remember
BOUNDS = (1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10000, 30000)  # of the latency buckets, in milliseconds
UNBOUNDED = 2**32 - 1  # the bucket above them
MIN_REQUESTS = 20  # in the window; fewer cannot show that a service fails
PLACEHOLDER = "wait"  # no task, but a server that refuses connections, so that requests are retried until a task serves


def count(responses: Responses) -> int:
    return sum(responses.classes.values())


def errors(responses: Responses) -> int:
    """The responses with a status of 500 or more."""
    return responses.classes.get(5, 0)


def client_errors(responses: Responses) -> int:
    """The responses with a status from 400 to 499."""
    return responses.classes.get(4, 0)


def add(into: Responses, more: Responses) -> None:
    for digit, number in more.classes.items():
        into.classes[digit] += number
    for bound, number in more.latency.items():
        into.latency[bound] += number


def add_service(into: ServiceTraffic, more: ServiceTraffic) -> None:
    into.closed += more.closed
    for sums, parts in ((into.routes, more.routes), (into.tasks, more.tasks), (into.revisions, more.revisions)):
        for key, responses in parts.items():
            add(sums[key], responses)


def total(parts: Iterable[Responses]) -> Responses:
    found = Responses()
    for responses in parts:
        add(found, responses)
    return found


def bucket_range(bound: int) -> tuple[float, float]:
    """The lowest and the highest latency of a bucket, in seconds. For the last bucket both are its lowest."""
    lower = max((other for other in BOUNDS if other < bound), default=0)
    return lower / 1000, min(bound, BOUNDS[-1]) / 1000


def percentile(responses: Responses, share: float) -> float | None:
    """The latency in seconds that `share` of the responses did not exceed. None if no task has responded.

    It is interpolated within its bucket, as Prometheus does."""
    rank = share * sum(responses.latency.values())
    for bound, number in sorted(responses.latency.items()):
        if number and rank <= number:
            lower, upper = bucket_range(bound)
            return lower + (upper - lower) * rank / number
        rank -= number
    return None


def latency_width(percentile: float) -> float:
    """The width of the percentile's bucket in seconds. It is infinite beyond the last bound."""
    return bucket_width(percentile, [bound / 1000 for bound in BOUNDS])


def latency_text(percentile: float) -> str:
    if math.isinf(width := latency_width(percentile)):
        return f"> {percentile:g} s"
    seconds = roughly(percentile, width)
    return f"~{seconds:g} s" if seconds >= 1 else f"~{seconds * 1000:g} ms"


def percent_text(part: int, whole: int) -> str:
    """A part that exists is never 0 %."""
    percent = 100 * part / whole
    return "<0.1 %" if 0 < percent < 0.1 else f"{round(percent, 1):g} %"


def summary(responses: Responses, seconds: float) -> str:
    """Rate, errors and latency for users: `12/s, 3 % 4xx, 0.4 % 5xx, p95 ~20 ms`."""
    number = count(responses)
    if not number:
        return "no requests"
    rate = number / max(seconds, 1.0)
    parts = [
        f"{rate:.0f}/s" if rate >= 10 else f"{rate:.2g}/s",
        f"{percent_text(client_errors(responses), number)} 4xx",
        f"{percent_text(errors(responses), number)} 5xx",
    ]
    if (latency := percentile(responses, 0.95)) is not None:
        parts.append(f"p95 {latency_text(latency)}")
    return ", ".join(parts)
