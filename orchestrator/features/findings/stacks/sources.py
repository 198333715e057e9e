"""Reports stacks that follow a Git branch or image tags, but do not run the newest commit or images.

A stack *follows* a branch or a tag if the managers poll it for changes to deploy. A *source* is the repository and the images
that one stack follows.
"""

from collections.abc import Iterator

from swarm.basics.clock import seconds_of
from swarm.basics.names import some_of
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Finding
from swarm.v1.sources_pb2 import FollowedImage, Source, SourceDeployment

from orchestrator.core.images.tags import services_by_followed_tag
from orchestrator.core.store import Snapshot, kinds
from orchestrator.features.findings.finding import NOTE, Kind, finding
from orchestrator.stacks.states import approval_advice, is_waiting

# The kind, the problem and the advice, by the state of an image. Without advice, a command follows.
_FINDINGS_BY_IMAGE_STATE: dict[FollowedImage.State.ValueType, tuple[Kind, str, str]] = {
    FollowedImage.AVAILABLE: ("new-image", "can update {images}", ""),
    FollowedImage.FAILED: (
        "image-failed",
        "does not retry {images}, which failed or was rolled back",
        "push a fixed image",
    ),
    FollowedImage.REFUSED: ("image-refused", "cannot release {images}", ""),
    FollowedImage.UNREACHABLE: ("image-unreachable", "cannot look up {images}", ""),
}


def source_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for held in sorted(filter(is_waiting, snapshot.releases), key=lambda each: (each.stack, each.number)):
        problem = f"waits for approval of request {held.request}: {held.error}"
        problem += f"; see `{swarmctl('stack history {}', held.stack)}`"
        advice, since = approval_advice(held.stack, held.request), seconds_of(held.meta.updated_at)
        yield finding("stack", held.stack, "needs-approval", problem, advice, since=since)
    for source in sorted(snapshot.table(kinds.SOURCE), key=lambda each: each.spec.name):
        name, status = source.spec.name, source.status
        newest = next(iter(status.deployments), SourceDeployment())
        commit, reason = newest.commit[:7], " ".join(newest.error.splitlines()[:2])
        is_retrying = newest.error and newest.state in (SourceDeployment.QUEUED, SourceDeployment.BUILDING)
        if source.spec.paused:
            problem = f"is paused, so {'pushes are not deployed' if source.spec.url else 'images are not polled'}"
            yield finding("source", name, "paused", problem, swarmctl("source resume {}", name), severity=NOTE)
        elif status.error:
            problem = f"cannot read {source.spec.url}: {status.error}"
            yield finding("source", name, "unreachable", problem, _advice_to_sync_source_now(name))
        elif is_retrying or (newest.state == SourceDeployment.FAILED and not newest.waiting_request):
            again = ", and tries again" if is_retrying or newest.HasField("retry_at") else ""
            advice = swarmctl("source logs {}", name)
            if newest.retries and not again:
                again, advice = (
                    f" in {newest.retries + 1} attempts",
                    f"push a fix; or, {_advice_to_sync_source_now(name)}",
                )
            problem = f"failed to deploy commit {commit}{again}: {reason}"
            yield finding("source", name, "deployment-failed", problem, advice)
        elif newest.state == SourceDeployment.ROLLED_BACK:
            yield finding("source", name, "rolled-back", f"had commit {commit} rolled back: {reason}", "push a fix")
        elif newest.state == SourceDeployment.SUPERSEDED:
            problem, advice = (
                f"does not run commit {commit}: {reason}",
                "to deploy it: " + swarmctl("source sync {}", name),
            )
            yield finding("source", name, "superseded", problem, advice, severity=NOTE)
        if source.spec.HasField("images") and not source.spec.paused:
            yield from _followed_image_findings(snapshot, source)


def _advice_to_sync_source_now(name: str) -> str:
    return "to try again now: " + swarmctl("source sync {}", name)


def _followed_image_findings(snapshot: Snapshot, source: Source) -> Iterator[Finding]:
    name = source.spec.name
    held = next(filter(is_waiting, snapshot.releases.rehearsals_of(name)), None)
    for state, (kind, problem, usual) in _FINDINGS_BY_IMAGE_STATE.items():
        images = [
            each
            for each in source.status.images
            if each.state == state and _is_image_state_current(snapshot, source, each)
        ]
        text, advice = problem.format(images=some_of([each.name for each in images])), usual
        if not images or (state == FollowedImage.AVAILABLE and source.spec.images.release and held is None):
            continue
        if state == FollowedImage.AVAILABLE and source.spec.images.release and held is not None:
            text, advice = (
                f"{text}, but request {held.request} must be approved first",
                approval_advice(name, held.request),
            )
        elif state == FollowedImage.AVAILABLE:
            advice = _advice_to_update_images(snapshot, source, images)
        reason = " ".join(images[0].error.split())
        yield finding(
            "source", name, kind, f"{text}: {reason}" if reason else text, advice or _advice_to_sync_source_now(name)
        )


def _is_image_state_current(snapshot: Snapshot, source: Source, image: FollowedImage) -> bool:
    """Whether the result of the last poll of an image tag still holds.

    Tags are not polled during a deployment, so the result may be old. Since that poll, a user may have updated the services
    or asked for a retry."""
    if image.state == FollowedImage.UNREACHABLE:
        return image.name in services_by_followed_tag(snapshot, source.spec)
    is_retried = (
        image.state == FollowedImage.REFUSED and source.status.images_generation != source.spec.images.generation
    )
    return not is_retried and bool(_outdated_services(snapshot, source, image))


def _outdated_services(snapshot: Snapshot, source: Source, image: FollowedImage) -> list[str]:
    """The names of the services that follow the image and lack its newest digest."""
    specs = (each.spec for each in services_by_followed_tag(snapshot, source.spec).get(image.name, ()))
    return sorted(spec.name for spec in specs if spec.task.container.image_digest != image.digest)


def _advice_to_update_images(snapshot: Snapshot, source: Source, images: list[FollowedImage]) -> str:
    """The advice on how to update the services to the new images.

    For a stack that is deployed from Git, this is `service update`. Neither a push nor `source sync` would help, because
    such a deployment keeps the current digests of followed images."""
    if not source.spec.url:
        return "deploy its files again: " + swarmctl("stack deploy {}", source.spec.name)
    updates = ((image.name, service) for image in images for service in _outdated_services(snapshot, source, image))
    return " && ".join(swarmctl("service update --image {} {}", image, service) for image, service in updates)
