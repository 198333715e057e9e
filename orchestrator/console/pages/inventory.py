"""The pages of stacks, volumes, secrets, configs and images. Pure."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import system_pb2 as system
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.client.image_users import ImageUsers
from orchestrator.client.teams import owner_of
from orchestrator.console.cache import Aged
from orchestrator.console.health import Health, urgency
from orchestrator.console.inventory import ListedFile
from orchestrator.console.markup import Page, Region, breakable, tag, titled
from orchestrator.console.pages.parts import Row, age, ago, block, form, health_pill, service_links, table, team_link
from orchestrator.console.paths import stack_path
from orchestrator.console.rights import Rights
from orchestrator.docker.images import short_name
from orchestrator.wording import words
from orchestrator.wording.volumes import places_of, size_of

MAX_NAMED = 5  # nodes or tasks in one cell
UNTAGGED = ":<none>"  # ends the name of an image that a node got by its digest
_NOT_MEASURED = "not measured"
_ASKING = "Querying the nodes. This page updates when they respond."


def stacks_page(
    stacks: Mapping[str, Sequence[control.ServiceSummary]], health: Health, teams: Sequence[TeamSpec] = ()
) -> Page:
    def row(name: str, summaries: Sequence[control.ServiceSummary]) -> Row:
        failing = [each.service.spec.name for each in summaries if health.problem(each) is not None]
        cells = (
            tag("a", tag("strong", breakable(name)), href=stack_path(name)),
            health_pill(health.worst(summaries)),
            team_link(owner_of(teams, name)),
            str(sum(each.healthy for each in summaries)) if health.has_leader else "?",
            service_links(sorted(each.service.spec.name for each in summaries)),
        )
        return Row(cells, f"Problems in {some_of(failing, MAX_NAMED)}" if failing else "")

    columns = ("Stack", "Health", "Team", "Ready", "Services")
    nothing = "There is no stack. `swarmctl stack deploy` creates one from a Compose file."
    rows = {
        name: row(name, stacks[name]) for name in sorted(stacks, key=lambda name: urgency(health.worst(stacks[name])))
    }
    return titled("Stacks", table("stacks", columns, rows, nothing))


def files_page(kind: str, files: Sequence[ListedFile], rights: Rights, now: float) -> Page:
    """The page that lists secrets or configs. `kind` is `secret` or `config`."""

    def row(file: ListedFile) -> Row:
        newest, name = file.newest, file.newest.spec.name
        rotate = form("rotate", name, "Rotate…") if kind == "secret" and rights.may_change(name) else None
        changed = age(newest.meta.updated_at, now)  # a rollback makes an old object the newest version again
        cells = (tag("strong", breakable(name)), str(newest.number or 1), changed, service_links(file.services), rotate)
        older = (
            f"Older content is still in {some_of(file.behind, MAX_NAMED)}. `swarmctl {kind} update {name}` replaces it"
        )
        return Row(cells, older if file.behind else "")

    columns = (kind.capitalize(), "Version", "Changed", "Services", "")
    nothing = f"There is no {kind}. `swarmctl {kind} create` creates one."
    rows = {file.newest.spec.name: row(file) for file in files}
    return titled(f"{kind.capitalize()}s", table(f"{kind}s", columns, rows, nothing))


def volumes_page(
    found: Aged[control.ListVolumesResponse] | None, measured: Aged[control.ListVolumesResponse] | None, now: float
) -> Page:
    """The page that lists volumes.

    `measured` has the sizes, and may be older. Each is None while the nodes are being asked."""
    with_sizes, listed = (each.value if each else control.ListVolumesResponse() for each in (measured, found))
    sizes = {volume.spec.name: volume for volume in with_sizes.volumes}

    def row(volume: control.VolumeSummary) -> Row:
        name, places = volume.spec.name, places_of(volume, now)
        where = some_of(places, MAX_NAMED) if places else "none yet"
        size = (
            size_of(volume, sizes.get(name, control.VolumeSummary()), _NOT_MEASURED) if volume.nodes else _NOT_MEASURED
        )
        return Row(
            (tag("strong", breakable(name)), size, where, volume.spec.driver or "local", service_links(volume.services))
        )

    rows = {volume.spec.name: row(volume) for volume in listed.volumes}
    nothing = _ASKING if found is None else "There is no volume. Services create theirs when they start."
    columns = ("Volume", "Size", "Nodes", "Driver", "Services")
    ages = _ages({"Listed": found, "Sizes measured": measured})
    return titled("Volumes", ages, _missing(listed.missing), table("volumes", columns, rows, nothing))


def images_page(found: Aged[system.DiskUsageResponse] | None, users: ImageUsers) -> Page:
    """The images on the nodes, and what else takes space there. `found` is None while the nodes are being asked."""
    nodes: dict[str, dict[str, system.DiskUsage]] = defaultdict(dict)
    images: dict[str, dict[str, system.DiskItem]] = defaultdict(dict)  # by id and node
    for usage in found.value.usage if found else ():
        nodes[usage.node_name][usage.type] = usage
        for item in usage.items if usage.type == "Images" else ():
            id_ = item.digests[0] if item.digests else f"{item.name}-{item.created_at.ToNanoseconds()}"
            images[id_][usage.node_name] = item
    users.learn(item for by_node in images.values() for item in by_node.values())
    types = list(dict.fromkeys(type_ for usages in nodes.values() for type_ in usages))
    rows = {id_: _image(images[id_], users) for id_ in sorted(images, key=lambda id_: (_names(images[id_]), id_))}
    space = {name: _space(name, nodes[name], types) for name in sorted(nodes)}
    return titled(
        "Images",
        _ages({"Listed": found}),
        _missing(found.value.missing if found else ()),
        table("images", ("Image", "Size", "Nodes", "Used by"), rows, "No node has an image." if found else _ASKING),
        tag("h2", "Disk space of the nodes"),
        table("space", ("Node", *types, "Unused"), space, "No node responded." if found else "Not known yet."),
    )


def _names(by_node: Mapping[str, system.DiskItem]) -> list[str]:
    """The image's tags on all nodes. Without any, its repository or else its id."""
    names = {name for item in by_node.values() for name in (item.name, *item.tags)}
    tagged = sorted(name for name in names if ":" in name and not name.endswith(UNTAGGED))
    return tagged or [min(names, key=lambda name: (":" not in name, name))]


def _image(by_node: Mapping[str, system.DiskItem], users: ImageUsers) -> Row:
    names = _names(by_node)
    tasks = sorted({task for item in by_node.values() for task in (*item.tasks, *users.of(item))})
    shown = tag("strong", breakable(", ".join(short_name(name.removesuffix(UNTAGGED), "") for name in names)))
    cells = (
        (shown, tag("span", " by digest", class_="note") if names[0].endswith(UNTAGGED) else None),
        words.size(max(item.size_bytes for item in by_node.values())),
        some_of(sorted(by_node), MAX_NAMED),
        some_of(tasks, MAX_NAMED) if tasks else "unused",
    )
    return Row(cells)


def _space(node: str, usages: Mapping[str, system.DiskUsage], types: Sequence[str]) -> Row:
    sizes = (words.size(usages[type_].size_bytes) if type_ in usages else "" for type_ in types)
    unused = words.size(sum(usage.reclaimable_bytes for usage in usages.values()))
    return Row((tag("strong", node), *sizes, unused))


def _ages(values: Mapping[str, Aged[Any] | None]) -> Region:
    sentences = (f"{what} {ago(value.age)}." for what, value in values.items() if value)
    return block("ages", tag("p", " ".join(sentences), class_="note"))


def _missing(messages: Sequence[str]) -> Region:
    rows = {f"m-{at}": tag("p", each, id=f"m-{at}", class_="problem") for at, each in enumerate(messages)}
    return Region("missing", rows)
