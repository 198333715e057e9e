"""The certificates and responses of routes in words."""

from swarm.rules import traffic
from swarm.v1.control_pb2 import RouteSummary
from swarm.v1.traffic_pb2 import Responses

from orchestrator.wording import words


def expiry(summary: RouteSummary, now: float) -> str:
    """Says when the route's certificate expires. Empty if it has no valid one."""
    left = summary.expires_at.seconds - now
    return f"in {words.plural(round(left / words.DAY), 'day')}" if left > 0 else ""


def certificate_problem(summary: RouteSummary) -> str:
    return "; ".join(filter(None, (summary.problem and f"the certificate {summary.problem}", summary.advice)))


def response_figures(responses: Responses) -> list[str]:
    """The number of requests, the 5xx responses, and the median and 95th percentile of the latency."""
    requests, errors = traffic.count(responses), traffic.errors(responses)
    latencies = (traffic.percentile(responses, share) for share in (0.5, 0.95))
    return [
        str(requests),
        f"{errors} ({traffic.percent_text(errors, requests)})" if requests else "-",
        *("-" if seconds is None else traffic.latency_text(seconds) for seconds in latencies),
    ]
