"""The responses of a routed service's revisions side by side, for the progress of updates and for `service compare`."""

from swarm.rules import traffic
from swarm.v1.control_pb2 import Comparison

from orchestrator.wording import words
from orchestrator.wording.routes import response_figures

WIDTH = 80  # columns
_ROW = "{:<12}{:>15}{:>17}{:>8}{:>8}  "


def comparison_lines(comparison: Comparison) -> list[str]:
    """A table with a row for each revision. Empty if there is nothing to compare."""
    if not comparison.revisions:
        return []
    lines = [_ROW.format("REVISION", f"REQUESTS ({traffic.WINDOW:.0f}s)", "5XX", "P50", "P95") + "IMAGE"]
    for revision in comparison.revisions:
        row = _ROW.format(f"{revision.number} {revision.state}", *response_figures(revision.responses))
        image, room = words.short_image(revision.image), max(2, WIDTH - len(row))
        lines.append(row + (image if len(image) <= room else f"…{image[1 - room :]}"))  # the tag is what differs
    return lines + [words.shorten(f"Not counted: {sentence}", WIDTH) for sentence in comparison.missing]
