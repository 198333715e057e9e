"""The responses of a routed service's revisions side by side, for the progress of updates and for `service compare`."""

from __future__ import annotations

from swarm import traffic
from swarm.v1.control_pb2 import Comparison
from swarm.v1.traffic_pb2 import Responses

from orchestrator.wording import words

WIDTH = 80  # columns
_ROW = "{:<12}{:>15}{:>17}{:>8}{:>8}  "


def comparison_lines(comparison: Comparison) -> list[str]:
    """A table with a row for each revision. Empty if there is nothing to compare."""
    if not comparison.revisions:
        return []
    lines = [_ROW.format("REVISION", f"REQUESTS ({traffic.WINDOW:.0f}s)", "5XX", "P50", "P95") + "IMAGE"]
    for revision in comparison.revisions:
        row = _ROW.format(f"{revision.number} {revision.state}", *_figures(revision.responses))
        image, room = words.short_image(revision.image), max(2, WIDTH - len(row))
        lines.append(row + (image if len(image) <= room else f"…{image[1 - room :]}"))  # the tag is what differs
    return lines + [words.shorten(f"Not counted: {sentence}", WIDTH) for sentence in comparison.missing]


def _figures(responses: Responses) -> list[str]:
    requests, errors = traffic.count(responses), traffic.errors(responses)
    latencies = (traffic.percentile(responses, share) for share in (0.5, 0.95))
    return [
        str(requests),
        f"{errors} ({round(100 * errors / requests, 1):g} %)" if requests else "-",
        *("-" if seconds is None else traffic.latency_text(seconds) for seconds in latencies),
    ]
