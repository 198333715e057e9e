"""Reports security settings that a stack's files ask for, but that the swarm does not apply. Each is called a *gap*."""

from collections.abc import Iterator

from swarm.basics.names import CLONE_LABEL, STACK_LABEL, some_of
from swarm.specs.gaps import gaps_of
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.store import Snapshot
from orchestrator.features.findings.finding import finding


def ignored_security_setting_findings(snapshot: Snapshot) -> Iterator[Finding]:
    by_stack: dict[str, set[str]] = {}
    for service in snapshot.services:
        labels = service.spec.labels
        if (
            (gaps := gaps_of(service.spec))
            and STACK_LABEL in labels
            and not (service.removing or CLONE_LABEL in labels)
        ):
            by_stack.setdefault(labels[STACK_LABEL], set()).update(gaps)
    for stack, names in sorted(by_stack.items()):
        yield finding(
            "stack",
            stack,
            "ignored-protection",
            f"runs without these security settings, because the swarm does not apply them: {some_of(sorted(names))}",
            "follow the warnings that the deployment printed for these settings, and deploy the files again",
        )
