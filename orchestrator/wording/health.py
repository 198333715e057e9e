"""The health of services for the console and `watch`, from the findings that `status` prints."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from swarm.v1.overview_pb2 import Finding


def service_problems(findings: Sequence[Finding]) -> Mapping[str, Finding]:
    """The most urgent problem of each service that has one, by its name. Managers list the most urgent first."""
    return {each.name: each for each in reversed(findings) if each.type == "service" and not each.note}
