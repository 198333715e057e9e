"""The settings that differ between two specs, with the signs of `service diff`. Pure."""

from collections.abc import Iterable

from orchestrator.console.health import BAD, GOOD, WAIT
from orchestrator.console.markup import Markup, tag
from orchestrator.wording.spec_diff import Difference
from orchestrator.wording.words import with_short_digests

_SIGNS = (("-", "removed", BAD), ("+", "added", GOOD), ("~", "changed", WAIT))


def difference_list(found: Iterable[Difference]) -> Markup | None:
    rows = [
        tag(
            "li",
            tag("i", sign, aria_hidden="true"),
            tag("span", f"{word} ", class_="hidden"),
            f"{title}: {with_short_digests(text)}",
            class_=kind,
        )
        for title, *sides in found
        for (sign, word, kind), texts in zip(_SIGNS, sides, strict=True)
        for text in texts
    ]
    return tag("ul", rows, class_="differences") if rows else None
