"""The pages of stacks, volumes, secrets, configs and images. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm.names import and_more

from orchestrator.console.inventory import Disk, Item
from orchestrator.console.markup import Markup, Page, Region, breakable, prose, tag, titled
from orchestrator.console.paths import service_path

MAX_SERVICES = 20  # that one row names
_NONE = {
    "stacks": "There is no stack. `swarmctl stack deploy` creates one from a Compose file.",
    "volumes": "There is no volume. Services create theirs when they start.",
    "secrets": "There is no secret. `swarmctl secret create` creates one.",
    "configs": "There is no config. `swarmctl config create` creates one.",
}
_ASKING = "Querying the nodes. This page updates when they respond."


def items_page(kind: str, items: Sequence[Item] | None, missing: Sequence[str] = ()) -> Page:
    """`kind` as in "stacks". `items` is None while the nodes are being asked. `missing` names those that did not respond."""
    nothing = _ASKING if items is None else _NONE[kind]
    return titled(kind.capitalize(), _missing(missing), _region(kind, items, nothing))


def images_page(disk: Disk | None) -> Page:
    """The images on the nodes, and what else takes space there."""
    missing = () if disk is None else disk.missing
    return titled(
        "Images",
        _missing(missing),
        _region("images", disk.images if disk else (), _ASKING if disk is None else "No node has an image."),
        tag("h2", "Disk space of the nodes"),
        _region("space", disk.nodes if disk else (), "Not known yet." if disk is None else "No node responded."),
    )


def _missing(messages: Sequence[str]) -> Region:
    rows = {f"m-{at}": tag("p", each, id=f"m-{at}", class_="problem") for at, each in enumerate(messages)}
    return Region("missing", rows)


def _region(id_: str, items: Iterable[Item] | None, nothing: str) -> Region:
    rows = {f"{id_}-{item.name}": _row(f"{id_}-{item.name}", item) for item in items or ()}
    none = f"{id_}-none-{len(nothing)}"
    return Region(id_, rows or {none: tag("li", prose(nothing), id=none, class_="empty")}, "ul", {"class": "items"})


def _row(id_: str, item: Item) -> Markup:
    links = [tag("a", breakable(name), href=service_path(name)) for name in item.services[:MAX_SERVICES]]
    more = and_more(item.services, MAX_SERVICES)
    return tag(
        "li",
        tag("strong", tag("a", breakable(item.name), href=item.path) if item.path else breakable(item.name)),
        tag("span", " · ".join(item.facts), class_="note"),
        tag("span", *[part for link in links for part in (", ", link)][1:], more) if links else None,
        tag("p", item.problem, class_="problem") if item.problem else None,
        id=id_,
    )
