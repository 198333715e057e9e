"""Reports limits that are reached or nearly reached, such as the number of images or certificates.

Only limits on things that accumulate are checked here, because the API immediately refuses a request that is too large.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.rules import reports
from swarm.rules.feature_levels import delays_cleanup
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Image

from orchestrator.core.identity.certificates import MAX_CERTIFICATES
from orchestrator.core.images import catalog
from orchestrator.core.images.garbage import Garbage, garbage_beyond_limits
from orchestrator.core.images.publishing import MAX_IMAGES, MAX_NAMES
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.finding import NOTE, WARNING, finding
from orchestrator.validation.capacity import MAX_LOGINS, MAX_PLUGINS, MAX_SOURCES
from orchestrator.validation.trust import MAX_RULES

NEAR_LIMIT_SHARE = 0.8  # share of a limit


class LimitUsage(NamedTuple):
    """How much of one limit is in use, and the advice on how to use less."""

    name: str  # of the limit; it identifies the finding
    what: str  # the plural of what it counts
    used: int
    limit: int
    advice: str
    garbage: int = 0  # the part of `used` that goes when a delayed clean-up begins

    @property
    def is_problem(self) -> bool:
        return self.used >= self.limit or self.used - self.garbage >= self.limit * NEAR_LIMIT_SHARE


def limit_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports the limits that are reached, or nearly so. `now` is the wall-clock time."""
    for usage in chain(_usage_of_image_limits(snapshot, now), _usage_of_non_image_limits(snapshot, now)):
        if usage.used >= usage.limit * NEAR_LIMIT_SHARE:
            state = "reached" if usage.used >= usage.limit else "nearly reached"
            problem = f"is {state}: there are {usage.used:,} {usage.what}, and {usage.limit:,} are allowed"
            if usage.garbage:
                problem += f". The clean-up will remove {usage.garbage:,} of them"
            severity = WARNING if usage.is_problem else NOTE
            yield finding("limit", usage.name, "near-limit", problem, usage.advice, severity=severity)


def _usage_of_image_limits(snapshot: Snapshot, now: float) -> Iterator[LimitUsage]:
    images = catalog.table(snapshot)
    garbage = garbage_beyond_limits(snapshot, now) if delays_cleanup(snapshot.cluster) else Garbage([], [])
    advice = (
        f"remove unneeded image tags with `{swarmctl('image rm NAME')}`; `{swarmctl('image ls --swarm')}` lists them"
    )
    yield LimitUsage("images", "images stored in the swarm", len(images), MAX_IMAGES, advice, len(garbage.images))
    surplus = set(garbage.names)

    def usage_of_names(image: Image) -> LimitUsage:
        going = sum(each.name in surplus for each in image.names)
        return LimitUsage(
            "image-names", f"names of the image {image.id[7:19]}", len(image.names), MAX_NAMES, advice, going
        )

    if crowded := [usage_of_names(image) for image in images if len(image.names) >= MAX_NAMES * NEAR_LIMIT_SHARE]:
        yield max(crowded, key=lambda usage: (usage.is_problem, usage.used))


def _usage_of_non_image_limits(snapshot: Snapshot, now: float) -> Iterator[LimitUsage]:
    issued = snapshot.cluster.certificates if snapshot.cluster is not None else ()
    valid = sum(seconds_of(each.expires_at) > now for each in issued)
    advice = f"issue fewer or shorter-lived ones, and wait until others expire; `{swarmctl('swarm ca --rotate')}` revokes all"
    yield LimitUsage("certificates", "certificates of users and servers", valid, MAX_CERTIFICATES, advice)

    for name, what, used, limit, command in (
        ("logins", "logins for registries", len(snapshot.table(kinds.LOGIN)), MAX_LOGINS, swarmctl("logout REGISTRY")),
        ("plugins", "plugins", len(snapshot.table(kinds.PLUGIN)), MAX_PLUGINS, swarmctl("plugin rm PLUGIN")),
        ("trust-rules", "trust rules", len(snapshot.table(kinds.TRUST_RULE)), MAX_RULES, swarmctl("trust rm RULE")),
    ):
        yield LimitUsage(name, what, used, limit, f"remove those that you no longer need: {command}")

    advice = f"stop deploying from the repositories that you no longer need: {swarmctl('source rm STACK')}"
    for team_id, count in sorted(Counter(each.team_id for each in snapshot.table(kinds.SOURCE)).items()):
        name = "sources" if (team := snapshot.teams.get(team_id)) is None else f"sources/{team.spec.name}"
        yield LimitUsage(name, "stacks that follow a repository", count, MAX_SOURCES, advice)

    for node in sorted(snapshot.nodes, key=node_name):
        if not reports.is_cut(node.description):  # a truncated report has a finding of its own
            name, size = node_name(node), reports.lasting_bytes(node.description)
            what = f"bytes in the list of volumes and labels that node {name} sends to the managers"
            yield LimitUsage(f"report/{name}", what, size, reports.MAX_DESCRIPTION_BYTES, reports.SHORTEN)
