"""Reports images that the swarm stores without a registry, if they are needed and fewer than two nodes have them."""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.specs.images.platforms import show_platform
from swarm.v1.overview_pb2 import Finding
from swarm.v1.types_pb2 import Image, ImageVariant

from orchestrator.core.images import catalog
from orchestrator.core.images.holders import can_hold_images
from orchestrator.core.queries.advice import format_node_names
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.causes import caused_by, causes_if_down
from orchestrator.features.findings.finding import CRITICAL, NOTE, WARNING, finding
from orchestrator.features.findings.workloads.outages import STALLED_AFTER

_REBUILD_ADVICE = "build or push the image again, and update its services"


def image_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports each image that a service, a rollback or a build needs, but that too few nodes have. `now` is the wall-clock
    time."""
    needed = (each for each in catalog.table(snapshot) if each.used or catalog.used_images_built_on(snapshot, each))
    for image in sorted(needed, key=lambda each: each.id):
        for variant in image.variants:
            yield from _too_few_image_holders_findings(snapshot, image, variant, now)


def _describe_what_needs_image(snapshot: Snapshot, image: Image, running: list[str]) -> str:
    """A phrase such as `service web needs`, which names the services, rollbacks or builds that need the image.

    `running` has the names of the services that use the image now. The result is empty if nothing needs the image."""
    if running:
        return f"services {some_of(running)} need" if len(running) > 1 else f"service {running[0]} needs"
    if services := catalog.services_with_revision_using(snapshot, image):
        return f"a rollback of {some_of([each.spec.name for each in services])} needs"
    derived = catalog.used_images_built_on(snapshot, image)
    names = sorted(
        {service.spec.name for each in derived for service in catalog.services_with_revision_using(snapshot, each)}
    )
    return f"the next build of {some_of(names)} needs" if names else ""


def image_name_in_findings(snapshot: Snapshot, image: Image) -> str:
    """The name under which findings report the image."""
    name = catalog.name_used_by_revision_or_release(snapshot, image) or next((each.name for each in image.names), "")
    return f"{name}@{image.id[7:19]}"


def _too_few_image_holders_findings(
    snapshot: Snapshot, image: Image, variant: ImageVariant, now: float
) -> Iterator[Finding]:
    holders = catalog.live_holders(snapshot, variant)
    if len(holders) >= min(2, len(snapshot.nodes)):
        return
    running = [
        each.spec.name
        for each in catalog.services_with_revision_using(snapshot, image)
        if catalog.service_uses_image(snapshot, each, image)
    ]
    if not (need := _describe_what_needs_image(snapshot, image, running)):
        return
    name = image_name_in_findings(snapshot, image)
    subject = f"for {show_platform(variant.platform)} " if image.index else ""
    others = [each for each in variant.holders if all(each.node_id != node.id for node in holders)]
    causes = [key for each in others if each.confirmed for key in causes_if_down(snapshot.nodes.get(each.node_id))]
    if not holders:
        away = format_node_names(snapshot, (each.node_id for each in others if each.confirmed))
        advice = f"bring back node {away}; or {_REBUILD_ADVICE}" if away else _REBUILD_ADVICE
        problem = f"{subject}is not stored for the swarm on any ready node, and {need} it"
        if catalog.is_only_for_rollbacks(snapshot, image):
            problem += "; backups omit images that only a rollback needs"
            found = finding("image", name, "image-lost", problem, "", severity=NOTE)
        else:
            found = finding("image", name, "image-lost", problem, advice, severity=CRITICAL if running else WARNING)
        yield caused_by(causes, found)
        return
    problem = f"{subject}is only on node {node_name(holders[0])}, and {need} it"
    asked = [each for each in others if not each.confirmed and can_hold_images(snapshot.nodes.get(each.node_id))]
    names = format_node_names(snapshot, (each.node_id for each in asked))
    if asked and all(now < seconds_of(each.since) + STALLED_AFTER for each in asked):
        found = finding("image", name, "image-one-holder", f"{problem}; {names} is fetching it", "", severity=NOTE)
        yield caused_by(causes, found, short_problem=f"{subject}is being copied to {names}")
    elif asked:
        yield finding("image", name, "image-one-holder", problem, f"swarmd's log on {names} says why it has no copy")
    else:
        advice = "a second copy needs another node that is ready, active and up to date, and has free disk space"
        yield caused_by(causes, finding("image", name, "image-one-holder", problem, advice))
