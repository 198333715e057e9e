"""`swarmctl ps | inspect | port | diff`: shows standalone containers. JSON and templates have Docker's names."""

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.network.addresses import join_address
from swarm.v1 import containers_pb2 as containers

from orchestrator.cli import completion, hints
from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
from orchestrator.cli.formatting import docker_rows, output
from orchestrator.cli.formatting.output import ListOptions
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import (
    Container,
    FilterFlag,
    InspectFormat,
    OnNode,
    filters,
    session,
)
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.progress.all_nodes import with_waiting_line
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.session import Session
from orchestrator.docker.containers import FILTERS, chosen, listed
from orchestrator.wording import words

COLUMNS = ("CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES")
ALL_NODES_TIMEOUT = 3 * CALL_TIMEOUT
MAX_COMMAND = 20  # characters
_KINDS = ("C", "A", "D")  # changed, added, deleted

type ByNode = list[tuple[str, Sequence[containers.LocalContainer]]]  # the names of nodes, each with its containers


@dataclass
class PsFlags(ListOptions):
    every: Annotated[bool, typer.Option("--all", "-a", help="Include stopped containers")] = False
    filter: FilterFlag = None
    last: Annotated[
        int, typer.Option("--last", "-n", metavar="N", help="Show the N newest containers, in any state")
    ] = 0
    latest: Annotated[bool, typer.Option("--latest", "-l", help="Show the newest container, in any state")] = False
    size: Annotated[bool, typer.Option("--size", "-s", help="Show the sizes of their writable layers")] = False
    node: OnNode = ""
    all_nodes: Annotated[bool, typer.Option("--all-nodes", help="List the containers of all nodes")] = False


@takes(PsFlags)
def ps(context: typer.Context, *, options: PsFlags) -> None:
    """List the standalone containers of this host, of another node, or of all nodes.

    The tasks of services are in `node ps` and `service ps`.
    """
    wanted: dict[str, list[str]] = {}
    for each in filters(options.filter):
        if each.key not in FILTERS:
            raise InvalidArgument(f"there is no filter {each.key!r}; there are {', '.join(FILTERS)}")
        wanted.setdefault(each.key, []).append(each.value)
    client = session(context)
    options.size = options.size or ("{{" in options.format and output.shows(options.format, "Size"))
    limit = 1 if options.latest else options.last
    compares = bool(wanted.keys() & {"before", "since"})
    if options.all_nodes:
        parts = _of_all_nodes(client, options, in_parts=options.is_live and not (limit or compares))
    else:
        parts = iter([_of_one_node(context, client, options)])
    shown: list[containers.LocalContainer] = []

    def items(by_node: ByNode) -> list[dict[str, Any]]:
        node_of = {each.id: node for node, found in by_node for each in found}
        by_id = {each.id: each for _, found in by_node for each in found}  # a resumed stream repeats them
        now = time.time()
        found = chosen(by_id.values(), wanted, all_=options.every, limit=limit, now=now)
        shown.extend(found)
        return [{**listed(each, now, sizes=options.size), "Node": node_of[each.id]} for each in found]

    output.print_list_in_parts(
        options,
        (*COLUMNS, *(["SIZE"] if options.size else []), *(["NODE"] if options.all_nodes else [])),
        map(items, parts),
        row=lambda each: _row(each, time.time(), options),
        identity=lambda each: words.short_id(each["Id"], options.no_trunc),
        document=dict,
        fields=lambda each: docker_rows.container(each, whole=options.no_trunc),
    )
    is_for_script = bool(wanted) or not options.is_table
    if not shown and not is_for_script and (hint := hints.find_services_hint(context)):
        output.note(hint)


def _of_all_nodes(client: Session, options: PsFlags, *, in_parts: bool) -> Iterator[ByNode]:
    """Yields one part, unless `in_parts` is set. Names the nodes that did not answer."""
    request = containers.ListContainersRequest(sizes=options.size)
    found = client.system().stream(
        lambda stub: stub.ListContainers, lambda: request, timeout=ALL_NODES_TIMEOUT, resume=not in_parts
    )
    part: ByNode = []
    errors: dict[str, None] = {}
    for each in with_waiting_line(found) if in_parts else found:
        if each.error:
            errors[each.error] = None
        elif each.containers:
            part.append((each.node_name, each.containers))
        elif in_parts:
            yield part
            part = []
    yield part
    for sentence in errors:
        output.note(sentence)


def _of_one_node(context: typer.Context, client: Session, options: PsFlags) -> ByNode:
    request = containers.ListContainersRequest(sizes=options.size)
    host = ContainerHost(client, options.node)
    try:
        found = host.containers.call(lambda stub: stub.List, request, timeout=CALL_TIMEOUT)
    except InvalidArgument as error:  # a client outside the swarm must choose a node
        if hint := hints.find_services_hint(context):
            error.add_note(hint)
        raise
    return [(options.node, found.containers)]


def _row(each: dict[str, Any], now: float, options: PsFlags) -> list[str | Cell]:
    row: list[str | Cell] = [
        words.short_id(each["Id"], options.no_trunc),
        each["Image"],
        Cell(_quoted(each["Command"], MAX_COMMAND, options), short=_quoted(each["Command"], MAX_COMMAND // 2, options)),
        words.ago(now - each["Created"]),
        each["Status"],
        Cell(ports := ports_text(each["Ports"]), short=ports.replace("0.0.0.0:", "*:")),
        Cell(_name(each), "bold"),
    ]
    if options.size:
        row.append(f"{words.size(each['SizeRw'])} (virtual {words.size(each['SizeRootFs'])})")
    if options.all_nodes:
        row.append(each["Node"])
    return row


def _quoted(command: str, length: int, options: PsFlags) -> str:
    return f'"{words.shorten(command, length, options.no_trunc)}"'


def _name(each: dict[str, Any]) -> str:
    return str(each["Names"][0]).removeprefix("/")


def ports_text(ports: Iterable[dict[str, Any]]) -> str:
    """Shows ports as Docker does: `0.0.0.0:8080->80/tcp, 443/tcp`. Consecutive ports become a range."""
    rows: list[list[tuple[str, str, int, int]]] = []  # of (address, protocol, port of the host, port of the container)
    for port in sorted(ports, key=lambda port: (port.get("IP", ""), port["Type"], port["PrivatePort"])):
        one = (port.get("IP", ""), port["Type"], port.get("PublicPort", 0), port["PrivatePort"])
        address, protocol, outside, inside = rows[-1][-1] if rows else ("", "", -1, -1)
        if one == (address, protocol, outside and outside + 1, inside + 1):
            rows[-1].append(one)
        else:
            rows.append([one])
    return ", ".join(map(_range, rows))


def _range(row: Sequence[tuple[str, str, int, int]]) -> str:
    (address, protocol, outside, inside), last = row[0], row[-1]
    ranges = [f"{first}-{end}" if end > first else str(first) for first, end in ((outside, last[2]), (inside, last[3]))]
    return f"{join_address(address, ranges[0])}->{ranges[1]}/{protocol}" if outside else f"{ranges[1]}/{protocol}"


def inspect(
    context: typer.Context,
    references: Annotated[
        list[str], typer.Argument(metavar="OBJECT…", help="Names or ids", autocompletion=completion.containers)
    ],
    *,
    form: InspectFormat = "full",
    size: Annotated[bool, typer.Option("--size", "-s", help="Show the size of the writable layer")] = False,
    kind: Annotated[
        str, typer.Option("--type", metavar="KIND", help="Search only this kind, such as container or task")
    ] = "",
    node: OnNode = "",
) -> None:
    """Show details of containers, tasks and other objects, with Docker's fields."""
    output.check_format(form, ("full", "json"), templates=True)
    inspect_like_docker(context, kind, references, form, node=node, sizes=size)


def port(
    context: typer.Context,
    reference: Container,
    wanted: Annotated[
        str, typer.Argument(metavar="[PORT]", help="Only this port of the container, as 80 or 53/udp")
    ] = "",
    *,
    node: OnNode = "",
) -> None:
    """Show the published ports of a container."""
    number, _, protocol = wanted.partition("/")
    found = ContainerHost(session(context), node).find(reference)
    places = [
        (f"{one.container_port}/{one.protocol or 'tcp'}", join_address(one.host_ip or "0.0.0.0", one.host_port))
        for one in found.ports
    ]
    if wanted:
        places = [place for place in places if place[0] == f"{number}/{protocol or 'tcp'}"]
        if not places:
            raise NotFound(f"container {found.name} does not publish port {wanted}")
    for inside, outside in places:
        output.line(outside if wanted else f"{inside} -> {outside}")


def diff(context: typer.Context, reference: Container, *, node: OnNode = "") -> None:
    """Show which files of a container differ from its image: added (A), changed (C), deleted (D)."""
    request = containers.ContainerRequest(reference=reference)
    response = ContainerHost(session(context), node).containers.call(
        lambda stub: stub.Changes, request, timeout=CALL_TIMEOUT
    )
    for change in response.changes:
        output.line(f"{_KINDS[change.kind]} {change.path}")
