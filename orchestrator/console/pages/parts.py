"""The elements that several pages have."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import NamedTuple

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of
from swarm.basics.names import and_more

from orchestrator.console.health import Badge
from orchestrator.console.markup import Content, Markup, Region, breakable, prose, tag
from orchestrator.console.paths import service_path, team_path
from orchestrator.wording import words

MAX_LINKS = 20  # services that one line names
READ_ONLY = tag("p", "Read-only: you are a viewer here.", class_="note", id="read-only")


class Row(NamedTuple):
    cells: Sequence[Content]
    problem: str = ""  # is shown below the cells


def table(id_: str, columns: Sequence[str], rows: Mapping[str, Row], nothing: str) -> Region:
    """A table whose rows can change one by one.

    `rows` by a key that stays the same while a row changes. A table without rows shows `nothing`."""
    head = [tag("th", name, scope="col") for name in columns] if rows else [tag("td", prose(nothing), class_="empty")]
    children = {f"{id_}-head": tag("thead" if rows else "tbody", tag("tr", head), id=f"{id_}-head")}
    for key, (cells, problem) in rows.items():
        children[f"{id_}:{key}"] = tag(
            "tbody",
            tag("tr", (tag("td", cell, data_label=name or None) for name, cell in zip(columns, cells, strict=True))),
            tag("tr", tag("td", prose(problem), colspan=len(columns), class_="reason")) if problem else None,
            id=f"{id_}:{key}",
        )
    return Region(id_, children, "table")


def block(id_: str, *content: Content) -> Region:
    """A region that changes as a whole."""
    return Region(id_, {f"{id_}-content": tag("div", *content, id=f"{id_}-content")})


def form(change: str, subject: str, button: str, *fields: Markup, **hidden: str | int) -> Markup:
    """A form that asks before it changes something."""
    values: dict[str, str | int] = {"change": change, "of": subject, **hidden}
    return tag(
        "form",
        (tag("input", type="hidden", name=name, value=value) for name, value in values.items()),
        *fields,
        tag("button", button),
        action="change",
    )


def heading(title: Content, *beside: Content) -> Markup:
    """A title with links or a form at its right."""
    return tag("div", tag("div", title), tag("div", *beside, class_="actions"), class_="heading")


def link_button(text: str, path: str) -> Markup:
    return tag("a", text, class_="button", href=path)


def above(*links: tuple[str, str] | None) -> Markup:
    """The links above a title, to what the page belongs to. Each is a text and a path."""
    return tag("p", (tag("a", text, href=path) for text, path in filter(None, links)), class_="above")


def team_link(team: str) -> Markup | None:
    return tag("a", team, href=team_path(team)) if team else None


def service_links(names: Sequence[str]) -> Content:
    links = [tag("a", breakable(name), href=service_path(name)) for name in names[:MAX_LINKS]]
    return (*[part for link in links for part in (", ", link)][1:], and_more(names, MAX_LINKS))


def facts(pairs: Iterable[tuple[str, Content]]) -> Markup:
    """Names with their values. Successive values of one name share it."""
    rows = (
        tag("div", tag("dt", name), (tag("dd", value) for _, value in group))
        for name, group in groupby(pairs, lambda pair: pair[0])
    )
    return tag("dl", rows, class_="facts")


def pill(kind: str, text: str) -> Markup:
    """A coloured label for a state. `kind` is one of the colours of `health`."""
    return tag("span", text, class_=f"pill {kind}")


def health_pill(badge: Badge) -> Markup:
    return pill(badge.kind, f"{badge.sign} {badge.word}")


def age(at: Timestamp, now: float) -> str:
    return ago(now - seconds_of(at))


def ago(seconds: float) -> str:
    """Says how long ago something was, in steps, so that a page does not change each second."""
    return words.ago(seconds // 10 * 10) if seconds >= 10 else "just now"
