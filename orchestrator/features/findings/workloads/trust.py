"""Reports services and plugins whose images violate a trust rule.

A *trust rule* says who must have signed the images of a registry or an image repository.
"""

from collections.abc import Iterator
from itertools import islice

from swarm.specs.images.trust import problem_of
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.images import trust
from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import finding


def trust_findings(snapshot: Snapshot) -> Iterator[Finding]:
    if not trust.has_trust_rules(snapshot):
        return
    for kind, name, uses in sorted(trust.images_by_service_and_plugin(snapshot)):
        for use, rule, known in islice(trust.find_trust_violations(snapshot, uses), 1):
            problem, advice = problem_of(known)
            problem = f'violates the trust rule "{rule.name}": its image {use.image} {problem}'
            yield finding(kind, name, "untrusted-image", problem, advice)
