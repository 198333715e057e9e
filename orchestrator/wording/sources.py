"""The state of a source in words."""

from collections.abc import Iterator, Sequence
from datetime import UTC

from swarm.v1.sources_pb2 import FollowedImage, Source, SourceDeployment

_IMAGE_PROBLEMS = (FollowedImage.FAILED, FollowedImage.REFUSED, FollowedImage.UNREACHABLE)


def newest_of(source: Source) -> SourceDeployment:
    return next(iter(source.status.deployments), SourceDeployment())


def outcome_of(deployment: SourceDeployment) -> str:
    if deployment.waiting_request:
        return "waiting"
    return SourceDeployment.State.Name(deployment.state).lower().replace("_", " ") if deployment.state else "polling"


def state_of(source: Source) -> str:
    if source.spec.paused:
        return "paused"
    states = {image.state for image in _images_of(source)}
    if (states & {*_IMAGE_PROBLEMS} and not _has_git_problem(source)) or (states and not source.spec.url):
        return f"image {FollowedImage.State.Name(max(states)).lower()}"
    return "unreachable" if source.status.error else outcome_of(newest_of(source))


def has_problem(source: Source) -> bool:
    has_image_problem = any(image.state in _IMAGE_PROBLEMS for image in _images_of(source))
    return not source.spec.paused and (has_image_problem or _has_git_problem(source))


def _has_git_problem(source: Source) -> bool:
    return bool(source.status.error) or newest_of(source).state in (
        SourceDeployment.FAILED,
        SourceDeployment.ROLLED_BACK,
    )


def _images_of(source: Source) -> Sequence[FollowedImage]:
    return source.status.images if source.spec.HasField("images") else ()


def image_lines(source: Source) -> Iterator[str]:
    for image in _images_of(source):
        due = image.seen_at.ToDatetime(UTC) + source.spec.images.min_age.ToTimedelta()
        digest = image.digest.partition(":")[2][:7]
        step = f"release {image.release}" if image.release else f"request {image.request}"
        state = {
            FollowedImage.CURRENT: "up to date",
            FollowedImage.WAITING: f"{digest} waits until {due:%Y-%m-%d %H:%M} UTC",
            FollowedImage.AVAILABLE: f"{digest} is available",
            FollowedImage.RELEASING: f"{digest} is {step}",
            FollowedImage.FAILED: f"{digest} failed or was rolled back, and is not retried",
            FollowedImage.REFUSED: f"{digest} was refused",
        }.get(image.state, "cannot be looked up")
        yield ": ".join(filter(None, (image.name, state, " ".join(image.error.split()))))


def place_of(source: Source) -> str:
    """What a source follows, as Docker writes the context of a build: URL#BRANCH:PATH."""
    spec = source.spec
    if not spec.url:
        return "the tags of its images"
    return f"{spec.url}#{spec.branch}:{spec.path}".removesuffix(":").removesuffix("#")
