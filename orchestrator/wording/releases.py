"""The releases of a stack in words. Lists of releases have the newest first."""

from collections.abc import Sequence

from swarm.specs.images.references import split_reference
from swarm.v1 import stacks_pb2 as stacks

from orchestrator.stacks.states import has_served
from orchestrator.wording import words

CURRENT = "current"
_PLANNED = {"Creating": "Creates", "Updating": "Updates", "Stopping": "Stops", "Removing": "Removes"}


def outcome_of(release: stacks.Release, releases: Sequence[stacks.Release]) -> str:
    if has_served(release) and release.number == releases[0].number:
        return CURRENT
    if release.is_crashing:
        return "crashing"
    return words.enum_word(stacks.ReleaseState.DESCRIPTOR, release.state).replace("-", " ")


def predecessor(release: stacks.Release, releases: Sequence[stacks.Release]) -> stacks.Release | None:
    """The release that this one replaced: the last that served, or for a rollback the very last."""
    earlier = (each for each in releases if each.number < release.number)
    return next((each for each in earlier if release.restores or has_served(each)), None)


def images_of(release: stacks.Release, releases: Sequence[stacks.Release] = (), *, whole: bool = False) -> str:
    """The images that are new since the earlier `releases`. With `whole`: all, with their whole digests."""
    before = (predecessor(release, releases) or stacks.Release()).images
    return ", ".join(
        "@".join(
            filter(None, (split_reference(image.name).without_digest, words.short_hash(image.digest, whole=whole)))
        )
        for image in release.images
        if whole or image not in before
    )


def commit_of(release: stacks.Release | stacks.StackRequest, *, whole: bool = False) -> str:
    commit, dash, dirty = release.commit.partition("-")
    return words.short_hash(commit, whole=whole) + dash + dirty


def planned_steps(dry_run: stacks.Release) -> list[str]:
    """The steps of a dry run that change something, such as `Removes shop_extra` and `Updates config shop_site`."""
    steps = (step.partition(" ") for step in dry_run.steps)
    return [f"{_PLANNED[verb]} {subject.removeprefix('service ')}" for verb, _, subject in steps if verb in _PLANNED]


def changes_of(release: stacks.Release) -> str:
    manual = "manual changes" if release.source == stacks.RELEASE_SOURCE_ADOPTED else ""
    cause = f"back to {release.restores}" if release.restores else manual
    kept = [name.removeprefix(f"{release.stack}_") for name in release.kept]
    if kept:
        cause += f", except {', '.join(kept)}"
    cause = "one-way" if release.one_way else cause
    return ": ".join(filter(None, (cause, ", ".join(each for each in release.changes if each not in kept))))
