"""The page of one release: what it changed, in the words of `stack diff`. Pure."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from swarm.v1.stacks_pb2 import RELEASE_STATE_SUPERSEDED, Release, StackContents

from orchestrator.console.markup import Content, Markup, Page, breakable, moment, prose, tag
from orchestrator.console.pages.differences import difference_list
from orchestrator.console.pages.parts import above, block, facts, heading
from orchestrator.console.pages.stack import outcome_pill
from orchestrator.console.paths import release_path, stack_path
from orchestrator.console.reading import ReleaseDetails
from orchestrator.wording.releases import changes_of, commit_of, images_of
from orchestrator.wording.spec_diff import Difference, changed_fields, differences


def release_page(details: ReleaseDetails) -> Page:
    release, before = details.release, details.before
    title = f"Release {release.number} of {release.stack}"
    known: list[tuple[str, Content]] = [
        ("Outcome", outcome_pill(release, details.releases)),
        ("Created", moment(release.meta.created_at.seconds, "date")),
        ("User", release.actor.user),
        ("Commit", commit_of(release, whole=True)),
        ("Images", breakable(images_of(release))),
        ("Summary", changes_of(release)),
        (
            "Compared with",
            before and tag("a", f"release {before.number}", href=release_path(release.stack, before.number)),
        ),
    ]
    error = "" if release.state == RELEASE_STATE_SUPERSEDED else release.error
    return Page(
        title,
        (
            heading((above((f"Stack {release.stack}", stack_path(release.stack))), tag("h1", title))),
            block(
                "release",
                tag("p", prose(error), class_="problem") if error else None,
                (tag("p", prose(text), class_="warning") for text in release.warnings),
                facts(pair for pair in known if pair[1]),
            ),
            tag("h2", "Changes"),
            block("changes", tag("ul", list(_changes(release, before)) or tag("li", "None"), class_="updates")),
            tag("h2", "Steps"),
            block("steps", tag("ol", (tag("li", step) for step in release.steps or ["None"]), class_="updates")),
        ),
    )


def _changes(release: Release, before: Release | None) -> Iterator[Markup]:
    if before is None and release.number > 1:
        yield tag("li", "The stack keeps no earlier release that served, so there is nothing to compare with.")
    else:
        before = before or Release()
        # The contents also have what other releases were trying meanwhile, and lack much until the release is written.
        own = {each.lstrip("+-") for each in (*release.changes, *(before.changes if release.restores else ()))}
        yield from _between(before.contents, release, own)


def _between(old: StackContents, release: Release, own: Collection[str]) -> Iterator[Markup]:
    """The list items for the objects that a release has changed.

    `own` names the objects to show, as `Release.changes` does."""
    for kind in ("service", "config", "secret", "network"):
        before, after = _by_name(old, kind), _by_name(release.contents, kind)
        for name in sorted({*before, *after}):
            short = name.removeprefix(f"{release.stack}_")
            if (short if kind == "service" else f"{kind} {short}") not in own:
                continue
            subject = (f" {kind} ", tag("strong", breakable(name)))
            if name not in before or name not in after:
                yield tag("li", "New" if name in after else "Removed", subject)
            elif before[name] != after[name]:
                yield tag("li", "Changed", subject, _details(kind, before[name], after[name]))


def _by_name(contents: StackContents, kind: str) -> Mapping[str, Any]:
    return {getattr(each, "spec", each).name: each for each in getattr(contents, f"{kind}s")}


def _details(kind: str, old: Any, new: Any) -> Content:
    if kind in ("config", "secret") and old.file_id != new.file_id:
        return ": it has new content"
    shown = list(differences(old, new, {})) if kind == "service" else []
    return difference_list(shown or [Difference("Field", [], [], list(changed_fields(old, new)))])
