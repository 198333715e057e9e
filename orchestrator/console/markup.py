"""Builds HTML. Text is escaped unless it is `Markup` already, so names and output of containers cannot add elements. Control
characters, which could show the rest of a line in another order, become visible."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from html import escape

from swarm.text.escaping import visible

_SEPARATORS = re.compile(r"(?<=[_/:])(?=\w)|(?=\.)")
_TIME_STYLES = {
    "minute": "%H:%M",
    "second": "%H:%M:%S",
    "date": "%d %b, %H:%M:%S",
    "day": "%d %b, %H:%M",
    "calendar": "%d %b",
}
_VOID = frozenset({"br", "img", "input", "link", "meta"})  # elements without an end tag


class Markup(str):
    """HTML that was built by `tag` or `join`."""

    __slots__ = ()


Content = str | None | Iterable["Content"]  # None adds nothing


def join(*content: Content) -> Markup:
    return Markup("".join(map(_html, content)))


def tag(element: str, /, *content: Content, **attributes: str | int | float | bool | None) -> Markup:
    """An element. `class_` is the attribute `class`, and `aria_label` is `aria-label`. True adds an attribute without a value;
    False and None leave it out."""
    words = [element]
    for key, value in attributes.items():
        if value is not None and value is not False:
            called = key.rstrip("_").replace("_", "-")
            words.append(called if value is True else f'{called}="{escape(str(value))}"')
    start = f"<{' '.join(words)}>"
    return Markup(start if element in _VOID else f"{start}{join(*content)}</{element}>")


def breakable(name: str) -> Markup:
    """A name that browsers break at its separators if it is too long for its place."""
    return Markup(_SEPARATORS.sub("<wbr>", _html(name)))


def prose(text: str) -> Markup:
    """Text in which `commands` are shown as code."""
    return join(tag("code", part) if place % 2 else part for place, part in enumerate(re.split("`([^`]+)`", text)))


def moment(seconds: float, style: str) -> Markup:
    """A time in UTC. `page.js` shows it in the browser's time zone, which the server does not know."""
    at = datetime.fromtimestamp(int(seconds), UTC)
    return tag("time", at.strftime(_TIME_STYLES[style]), datetime=at.isoformat(), data_style=style)


def _html(content: Content) -> str:
    if content is None:
        return ""
    if isinstance(content, Markup):
        return content
    if isinstance(content, str):
        return escape(visible(content))
    return "".join(map(_html, content))


@dataclass(frozen=True)
class Region:
    """An element whose children are replaced when they change. The key of each child is its attribute `id`."""

    id: str
    children: Mapping[str, Markup]
    element: str = "div"
    attributes: Mapping[str, str] = field(default_factory=dict)

    def html(self) -> Markup:
        return tag(self.element, *self.children.values(), id=self.id, **self.attributes)


@dataclass(frozen=True)
class Page:
    """The content of a page: fixed markup and regions, in order."""

    title: str
    parts: tuple[Markup | Region, ...]
    files: tuple[str, ...] = ()  # scripts and style sheets that only this page needs

    def regions(self) -> dict[str, Region]:
        return {part.id: part for part in self.parts if isinstance(part, Region)}

    def html(self) -> Markup:
        return join(part.html() if isinstance(part, Region) else part for part in self.parts)


def titled(title: str, *parts: Markup | Region) -> Page:
    """A page that begins with its title as a heading."""
    return Page(title, (tag("h1", title), *parts))
