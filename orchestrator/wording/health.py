"""The health of services for the console and `watch`, from the findings that `status` prints."""

from collections.abc import Mapping, Sequence

from swarm.v1.control_pb2 import ServiceSummary
from swarm.v1.overview_pb2 import Finding


def expected_of(summary: ServiceSummary) -> int:
    """How many tasks should be running. If none is expected, as in an unfinished deployment, the desired ones count."""
    return summary.expected or max(0, summary.desired - summary.completed)


def service_problems(findings: Sequence[Finding]) -> Mapping[str, Finding]:
    """The most urgent problem of each service that has one, by its name. Managers list the most urgent first."""
    return {each.name: each for each in reversed(findings) if each.type == "service" and not each.note}
