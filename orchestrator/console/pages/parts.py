"""The elements that several pages have."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.clock import seconds_of

from orchestrator.console.markup import Content, Markup, Region, prose, tag
from orchestrator.wording import words

READ_ONLY = tag("p", "Read-only: you are a viewer here.", class_="note", id="read-only")


class Row(NamedTuple):
    cells: Sequence[Content]
    problem: str = ""  # is shown below the cells


def table(id_: str, columns: Sequence[str], rows: Mapping[str, Row], nothing: str) -> Region:
    """`rows` by a key that stays the same while a row changes. A table without rows shows `nothing`."""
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


def form(change: str, subject: str, button: str, *fields: Markup, **hidden: int) -> Markup:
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


def pill(kind: str, text: str) -> Markup:
    """A state. `kind` is one of the colours of `health`."""
    return tag("span", text, class_=f"pill {kind}")


def age(at: Timestamp, now: float) -> str:
    """In steps, so that a page does not change each second."""
    seconds = now - seconds_of(at)
    return words.ago(seconds // 10 * 10) if seconds >= 10 else "just now"
