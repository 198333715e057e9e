"""Chooses the images of an archive that a push sends. Pure."""

from collections.abc import Sequence
from contextlib import suppress

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.names import some_of
from swarm.specs.images.platforms import show_platform, show_platforms
from swarm.specs.images.references import swarm_name
from swarm.v1.image_uploads_pb2 import ImageHost
from swarm.v1.types_pb2 import Platform

from orchestrator.cli.images.hosts import hosts_running, platforms_of, runnable
from orchestrator.cli.pushing.archive import SavedImage


def named(images: Sequence[SavedImage], name: str, subject: str) -> list[SavedImage]:
    """The variants of the image NAME:TAG. An archive with one image and no names fits every name. Raises NotFound."""
    names = {each for image in images for each in image.names}
    if not names and len({show_platform(image.details.platform) for image in images}) == len(images):
        return list(images)
    found = [image for image in images if name in map(_short, image.names)]
    if not found:
        others = some_of(sorted({_short(each) for each in names})) or "several images without names"
        raise NotFound(f"{subject} has no image {name}; it has {others}")
    return found


def names_of(images: Sequence[SavedImage], subject: str) -> list[str]:
    """The names in an archive. Raises InvalidArgument if it has none."""
    # OCI's format also allows a bare tag, such as `latest`, which names no image.
    names = sorted({_short(each) for image in images for each in image.names if ":" in each or "/" in each})
    if not names:
        raise InvalidArgument(f"{subject} does not name its images; add NAME[:TAG] to the command")
    return names


def _short(name: str) -> str:
    """The image's name in its short form. Docker may write the full name of `web`, and podman puts `localhost/` before it."""
    with suppress(InvalidArgument):
        return swarm_name(name.removeprefix("docker.io/").removeprefix("localhost/")) or name
    return name


def chosen_platforms(
    name: str, offered: Sequence[Platform], wanted: Sequence[Platform], hosts: Sequence[ImageHost]
) -> list[Platform]:
    """The platforms to push: the `wanted` ones, or else for each platform of the swarm the best one that the image has.

    Raises NotFound, FailedPrecondition."""
    for platform in wanted:
        if platform not in offered:
            raise NotFound(
                f"{name} is for {show_platforms(offered)}, not for {show_platform(platform)}; "
                f"build it with `--platform {show_platform(platform)}`"
            )
    best = (next((each for each in runnable(host) if each in offered), None) for host in hosts)
    chosen = list({show_platform(each): each for each in wanted or best if each is not None}.values())
    if not any(hosts_running(platform, hosts) for platform in chosen):
        flag = platforms_of([host for host in hosts if host.needed] or hosts).replace(" ", "")
        raise FailedPrecondition(
            f"no node can run {name}: it is for {show_platforms(chosen or offered)}, and the nodes are "
            f"{platforms_of(hosts)}; build it with `docker build --platform {flag}`, or on the swarm with "
            "`swarmctl image build`"
        )
    return chosen


def variant_for(images: Sequence[SavedImage], platform: Platform) -> SavedImage:
    """The image for a platform. Of several, the one that asks least of the CPU: amd64 before amd64/v3."""
    return min((each for each in images if each.details.platform == platform), key=lambda each: each.details.variant)
