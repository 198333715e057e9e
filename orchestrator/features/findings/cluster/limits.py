"""Limits that are nearly reached. They are the limits of what accumulates; a request that is too large is refused at once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules import reports
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding

from orchestrator.core.identity.certificates import MAX_CERTIFICATES
from orchestrator.core.images import catalog
from orchestrator.core.images.publishing import MAX_IMAGES, MAX_NAMES
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import finding
from orchestrator.validation.capacity import MAX_LOGINS, MAX_PLUGINS, MAX_SOURCES
from orchestrator.validation.trust import MAX_RULES

NEAR = 0.8  # share of a limit


class Usage(NamedTuple):
    name: str  # of the limit; it identifies the finding
    what: str  # the plural of what it counts
    used: int
    limit: int
    advice: str


def limit_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """`now` is the wall-clock time."""
    for name, what, used, limit, advice in _usages(snapshot, now):
        if used >= limit * NEAR:
            state = "reached" if used >= limit else "nearly reached"
            problem = f"is {state}: there are {used:,} {what}, and {limit:,} are allowed"
            yield finding("limit", name, "near-limit", problem, advice)


def _usages(snapshot: Snapshot, now: float) -> Iterator[Usage]:
    images = catalog.table(snapshot)
    advice = f"remove names with `{swarmctl('image rm NAME')}`; `{swarmctl('image ls --swarm')}` lists them"
    yield Usage("images", "images of the swarm's own", len(images), MAX_IMAGES, advice)
    if (most := max(images, key=lambda image: len(image.names), default=None)) is not None:
        yield Usage("image-names", f"names of the image {most.id[7:19]}", len(most.names), MAX_NAMES, advice)

    issued = snapshot.cluster.certificates if snapshot.cluster is not None else ()
    valid = sum(seconds_of(each.expires_at) > now for each in issued)
    advice = f"issue fewer or shorter-lived ones, and wait until others expire; `{swarmctl('swarm ca --rotate')}` ends them all"
    yield Usage("certificates", "certificates of users and servers", valid, MAX_CERTIFICATES, advice)

    for name, what, used, limit, command in (
        ("logins", "logins for registries", len(snapshot.table(kinds.LOGIN)), MAX_LOGINS, swarmctl("logout REGISTRY")),
        ("plugins", "plugins", len(snapshot.table(kinds.PLUGIN)), MAX_PLUGINS, swarmctl("plugin rm PLUGIN")),
        ("trust-rules", "trust rules", len(snapshot.table(kinds.TRUST_RULE)), MAX_RULES, swarmctl("trust rm RULE")),
    ):
        yield Usage(name, what, used, limit, f"remove those that you no longer need: {command}")

    advice = f"end those that you no longer need: {swarmctl('source rm STACK')}"
    for team_id, count in sorted(Counter(each.team_id for each in snapshot.table(kinds.SOURCE)).items()):
        name = "sources" if (team := snapshot.teams.get(team_id)) is None else f"sources/{team.spec.name}"
        yield Usage(name, "stacks that follow a repository", count, MAX_SOURCES, advice)

    for node in sorted(snapshot.nodes, key=node_name):
        if all(problem.kind != reports.INCOMPLETE for problem in node.description.problems):  # else that says more
            name, size = node_name(node), reports.lasting_bytes(node.description)
            what = f"bytes in the report of node {name}"
            yield Usage(f"report/{name}", what, size, reports.MAX_DESCRIPTION_BYTES, reports.SHORTEN)
