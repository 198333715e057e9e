"""`swarmctl system df | prune`: the disk space of all nodes."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import system_pb2 as system

from orchestrator.cli.flags.times import moment
from orchestrator.cli.formatting import docker_rows, output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import LIST_FORMATS, ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.images.publishing import lost_by_pruning
from orchestrator.cli.invocation import NoConfirmation, NodesOrAll, filters, session
from orchestrator.cli.objects.volumes import remove_copy, remove_everywhere, unused, unused_copies
from orchestrator.cli.progress.all_nodes import answers
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.image_users import ImageUsers, read_image_users
from orchestrator.client.session import Session
from orchestrator.wording import words

TIMEOUT = 330.0  # seconds; the nodes look at every file
COLUMNS = ("NODE", "TYPE", "TOTAL", "ACTIVE", "SIZE", "RECLAIMABLE")
ITEM_COLUMNS = ("NODE", "TYPE", "NAME", "SIZE", "CREATED", "USED BY")
PRUNE_COLUMNS = ("NODE", "TYPE", "REMOVED")


def df(
    context: typer.Context,
    nodes: NodesOrAll = None,
    *,
    form: Annotated[str, typer.Option("--format", metavar=LIST_FORMATS, help="Output format")] = "table",
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="Show each image, container, volume and log")
    ] = False,
) -> None:
    """Show what takes disk space on the nodes, and how much `system prune --all` can free."""
    how = ListOptions(format=form)
    request = system.DiskUsageRequest(nodes=nodes, items=verbose)
    in_parts = (lambda stub: stub.StreamDiskUsage) if how.is_live else None
    missing: list[str] = []

    def parts() -> Iterator[Sequence[system.DiskUsage]]:
        for part in answers(session(context).system(), lambda stub: stub.GetDiskUsage, in_parts, request, TIMEOUT):
            missing.extend(part.missing)
            yield part.usage

    if verbose:
        users = read_image_users(session(context).control(stale=True))
        output.print_list_in_parts(
            how, ITEM_COLUMNS, (_items(part, users) for part in parts()),
            row=lambda one: _item_row(one[0], one[1], users),
            identity=lambda one: one[1].name, document=lambda one: as_json(one[1]),
        )  # fmt: skip
    else:
        output.print_list_in_parts(
            how, COLUMNS, parts(),
            row=_row, identity=lambda usage: usage.type, document=as_json,
            fields=lambda usage: docker_rows.disk_usage(usage.total, usage.size_bytes, usage.reclaimable_bytes),
        )  # fmt: skip
    for each in missing:
        output.note(f"{each}. It is missing here.")


def _row(usage: system.DiskUsage) -> list[str | Cell]:
    share = f" ({100 * usage.reclaimable_bytes // usage.size_bytes}%)" if usage.size_bytes else ""
    reclaimable = f"{words.size(usage.reclaimable_bytes)}{share}"
    counts = (str(usage.total), str(usage.active), words.size(usage.size_bytes))
    return [Cell(usage.node_name, "bold"), usage.type, *counts, reclaimable]


def _items(usage: Sequence[system.DiskUsage], users: ImageUsers) -> Iterator[tuple[system.DiskUsage, system.DiskItem]]:
    """Each item with what it belongs to; the largest of each type first."""
    users.learn(item for one in usage for item in one.items)
    for one in usage:
        for item in sorted(one.items, key=lambda item: (-item.size_bytes, item.name)):
            yield one, item


def _item_row(usage: system.DiskUsage, item: system.DiskItem, users: ImageUsers) -> list[str | Cell]:
    created = words.ago(output.since(item.created_at)) if item.created_at.seconds else ""
    name = Cell(item.name, short=words.short_image(item.name))
    used_by = ", ".join(item.tasks)
    if usage.type == "Images" and not used_by and (others := users.of(item)):
        used_by = f"in the swarm: {some_of(sorted(others))}"
    return [usage.node_name, usage.type, name, words.size(item.size_bytes), created, used_by]


@dataclass
class PruneFlags:
    all: Annotated[
        bool, typer.Option("--all", "-a", help="All images that no task uses, not only those without a tag")
    ] = False
    volumes: Annotated[bool, typer.Option("--volumes", help="Unused anonymous volumes and copies of volumes, too")] = (
        False
    )
    filter: Annotated[
        list[str] | None,
        typer.Option("--filter", metavar="KEY=VALUE", help="until=TIME or AGE, label=KEY[=VALUE], node=NODE"),
    ] = None
    force: NoConfirmation = False


@takes(PruneFlags)
def prune(context: typer.Context, *, options: PruneFlags) -> None:
    """Remove images, build caches and logs that no task uses, on all nodes."""
    request = _request(options)
    where = f"on {', '.join(request.nodes)}" if request.nodes else "on all nodes"
    client = session(context)
    if not options.force:
        output.note(f"This removes {where}:")
        output.note(f"  - all images {'that no task uses' if options.all else 'without a tag that no task uses'},")
        output.note("    except those that the swarm keeps for its services and their rollbacks")
        output.note("  - the build cache")
        output.note("  - the logs of stopped tasks")
        if options.volumes:
            output.note("  - all anonymous volumes that no task uses, and all unused copies of volumes")
        if options.all and (lost := lost_by_pruning(client, request.nodes)):
            output.long_note(f"Warning: {lost}")
        typer.confirm("Continue?", abort=True, err=True)
    total = system.PruneResponse()

    def parts() -> Iterator[list[tuple[str, str, str]]]:
        for part in _prune(client, request, volumes=options.volumes):
            total.MergeFrom(part)
            yield [(pruned.node_name, pruned.type, name) for pruned in part.pruned for name in pruned.names]

    if output.is_terminal():
        output.table_in_parts(PRUNE_COLUMNS, parts())
    elif rows := [row for part in parts() for row in part]:
        output.table(PRUNE_COLUMNS, rows)
    output.line(f"Total reclaimed space: {words.size(sum(pruned.reclaimed_bytes for pruned in total.pruned))}")
    for each in total.missing:
        output.note(f"{each}. Nothing was removed there.")


def _prune(client: Session, request: system.PruneRequest, *, volumes: bool) -> Iterator[system.PruneResponse]:
    in_parts = (lambda stub: stub.StreamPrune) if output.is_terminal() else None
    yield from answers(client.system(), lambda stub: stub.Prune, in_parts, request, TIMEOUT)
    if volumes:
        managers, removed = client.control(), system.PruneResponse()
        labels = [control.Filter(key="label", value=label) for label in request.labels]
        for name in unused(managers, labels, every=False):
            removed.pruned.add(type="Local Volumes", names=[name], reclaimed_bytes=remove_everywhere(managers, name))
        for copy in unused_copies(managers, labels):
            size = remove_copy(managers, copy)
            removed.pruned.add(
                node_name=copy.node_name, type="Volume Copies", names=[copy.volume], reclaimed_bytes=size
            )
        yield removed


def _request(options: PruneFlags) -> system.PruneRequest:
    found: dict[str, list[str]] = {"until": [], "label": [], "node": []}
    for each in filters(options.filter):
        if each.key not in found:
            raise InvalidArgument(f"--filter {each.key} is not known here; there are {', '.join(found)}")
        if options.volumes and each.key != "label":
            raise InvalidArgument(f"--filter {each.key} does not work with --volumes; leave out one of them")
        found[each.key].append(each.value)
    until = moment(found["until"][-1] if found["until"] else None, "--filter until", time.time())
    return system.PruneRequest(all=options.all, nodes=found["node"], labels=found["label"], until=until)
