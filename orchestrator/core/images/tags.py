"""Decides what to do when a tag of a stack's image points to a new digest in its registry. Pure.

A *source* is the setting that makes a stack follow its images. The leader polls their tags, and deploys each new digest as a
new *release* (version) of the stack.

A digest gets at most one release. If that release fails, or the services stop running the digest afterwards, the digest is
never released again. A source may demand a minimum age of a digest. That age is measured from when the leader first saw
the digest, because a publisher can write any date into an image.

A *rehearsal* tries a release on a clone of the stack. A failed rehearsal leaves the stack unchanged, so
`swarmctl source sync` may try that digest again.
"""

from collections.abc import Callable, Mapping
from copy import deepcopy

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import STACK_LABEL
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.sources_pb2 import FollowedImage, Source, SourceSpec
from swarm.v1.stacks_pb2 import StackRequest
from swarm.v1.types_pb2 import Service

from orchestrator.core.store import Snapshot

KEPT_FAILED = 500  # digests
MAX_ERROR = 500  # characters
_FAILURES = (stacks.RELEASE_STATE_FAILED, stacks.RELEASE_STATE_ROLLED_BACK)


def services_by_followed_tag(snapshot: Snapshot, spec: SourceSpec) -> dict[str, list[Service]]:
    """The stack's services whose image tags the source polls, grouped by image.

    Only tags that were resolved in a registry are polled, because no others can point to a new digest there."""
    chosen, found = {f"{spec.name}_{name}" for name in spec.images.services}, dict[str, list[Service]]()
    for service in snapshot.services:
        container = service.spec.task.container
        is_chosen = service.spec.labels.get(STACK_LABEL) == spec.name and (not chosen or service.spec.name in chosen)
        has_tag = container.image_digest and not container.image_in_swarm and "@" not in container.image
        if is_chosen and has_tag and not service.removing:
            found.setdefault(container.image, []).append(service)
    return dict(sorted(found.items()))


def is_same_for_node_architectures(snapshot: Snapshot, old: Mapping[str, str], new: Mapping[str, str]) -> bool:
    """Whether two image indexes differ only in architectures that no node has.

    `old` and `new` map the digest of each manifest to its architecture."""
    used = {node.description.architecture for node in snapshot.nodes}
    before, after = ({digest for digest in index if index[digest] in used} for index in (old, new))
    return bool(before) and before == after


def record_tag_poll(
    snapshot: Snapshot,
    source: Source,
    request_of: Callable[[int], StackRequest],
    polled: Mapping[str, str | Exception],
    now: float,
) -> None:
    """Writes the result of a poll into the source's status. `polled` has the digest of each image, or why it is not known."""
    status, known = source.status, {each.name: deepcopy(each) for each in source.status.images}
    releases = {each.number: each for each in snapshot.releases.of_stack(source.spec.name)}
    is_synced = status.images_generation != source.spec.images.generation
    status.images_generation = source.spec.images.generation
    del status.images[:]
    for name, services in services_by_followed_tag(snapshot, source.spec).items():
        if (digest := polled.get(name)) is None:
            continue  # the service began to use this image after the poll
        image = known.get(name, FollowedImage(name=name))
        running = {service.spec.task.container.image_digest for service in services}
        request = request_of(image.request)
        image.release = image.release or request.release
        if is_synced and request.stage != StackRequest.STAGE_WAITING:
            image.request = 0
        release = releases.get(image.release, stacks.Release())
        was_undone = image.release and digest == image.digest and digest not in running
        if (was_undone or release.state in _FAILURES) and image.digest not in status.failed_digests:
            status.failed_digests.append(image.digest)
            del status.failed_digests[:-KEPT_FAILED]
        if isinstance(digest, Exception):
            image.state, image.error = FollowedImage.UNREACHABLE, str(digest)[:MAX_ERROR]
        else:
            if digest != image.digest:
                image = FollowedImage(name=name, digest=digest, seen_at=timestamp(now))
            image.state = _state_of_polled_image(source, image, running, now)
            image.error = release.error[:MAX_ERROR] if image.release and image.state == FollowedImage.FAILED else ""
            if image.request and image.state == FollowedImage.AVAILABLE:
                _mark_releasing_or_refused(image, request, now)
        status.images.append(image)


def _mark_releasing_or_refused(image: FollowedImage, request: StackRequest, now: float) -> None:
    """Marks a polled image as RELEASING if the request to release its digest waits, and as REFUSED if it has failed.

    The image stays AVAILABLE if the request was superseded, or is due for a retry."""
    is_due = request.HasField("retry_at") and seconds_of(request.retry_at) <= now
    if request.stage == StackRequest.STAGE_WAITING:
        image.state, image.error = FollowedImage.RELEASING, request.detail[:MAX_ERROR]
    elif request.stage == StackRequest.STAGE_FAILED and not is_due:
        image.state, image.error = FollowedImage.REFUSED, request.detail[:MAX_ERROR]


def _state_of_polled_image(
    source: Source, image: FollowedImage, running: set[str], now: float
) -> FollowedImage.State.ValueType:
    if running == {image.digest}:
        return FollowedImage.CURRENT
    if image.digest in source.status.failed_digests:
        return FollowedImage.FAILED
    is_young = now < seconds_of(image.seen_at) + seconds_of(source.spec.images.min_age)
    return FollowedImage.WAITING if is_young else FollowedImage.AVAILABLE
