"""`swarmctl node ls | inspect | ps | update | promote | demote | lead | rm`."""

import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.basics.errors import Conflict, InvalidArgument, NotFound, SwarmError, Unavailable
from swarm.rules.task_causes import has_left, why_unfit
from swarm.specs.syntax.fields import labels
from swarm.specs.syntax.removals import remove_keys
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest

from orchestrator.cli import completion
from orchestrator.cli.formatting import docker_objects, docker_rows, output
from orchestrator.cli.formatting.forecasts import print_forecast
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.output import InspectOptions, SwarmListOptions
from orchestrator.cli.formatting.pretty import node_lines
from orchestrator.cli.formatting.rows import node_row
from orchestrator.cli.invocation import (
    FilterFlag,
    Managers,
    Node,
    Nodes,
    filters,
    for_each,
    inspect_each,
    one_of,
    reading,
    session,
)
from orchestrator.cli.objects.like_docker import inspect_like_docker
from orchestrator.cli.objects.task_table import TaskListOptions, print_tasks
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import contexts
from orchestrator.client.authors import last_author
from orchestrator.client.calls import listed
from orchestrator.client.objects import AVAILABILITIES, SELF, change_node, get_node, resolve_self, self_id
from orchestrator.wording.objects import identity_of, manager_statuses, name_of, only_node

COLUMNS = ("ID", "HOSTNAME", "STATUS", "AVAILABILITY", "MANAGER STATUS", "ENGINE VERSION", "ADDRESS")
DEMOTION_TIMEOUT = 30.0  # seconds to wait until a demoted manager is a worker
POLL_INTERVAL = 0.2
_ROLES = {"worker": types.NODE_ROLE_WORKER, "manager": types.NODE_ROLE_MANAGER}


@takes(SwarmListOptions)
def ls(context: typer.Context, filter_: FilterFlag = None, *, options: SwarmListOptions) -> None:
    """List nodes."""
    wanted = filters(filter_)
    managers = reading(context, options.stale)
    nodes: list[types.Node] = []
    page = control.ListNodesResponse()
    for page in listed(managers, lambda stub: stub.ListNodes, wanted):
        nodes.extend(page.nodes)
    statuses = manager_statuses(page)
    here = "" if options.quiet or options.format == "full" else self_id(managers)
    cluster = None
    if output.shows(options.format, "TLSStatus", "Description.TLSInfo"):
        cluster = managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster
    output.print_list(
        options,
        COLUMNS,
        sorted(nodes, key=lambda node: (node.role != types.NODE_ROLE_MANAGER, name_of(node), node.id)),
        row=lambda node: node_row(node, statuses.get(node.id, ""), here),
        identity=lambda node: node.id,
        document=lambda node: {**as_json(node), "manager_status": statuses.get(node.id) or None},
        fields=lambda node: docker_rows.node(docker_objects.node(node, page.members, cluster), here, cluster),
    )
    if options.is_table:
        for node in filter(why_unfit, nodes):
            output.note(f"Node {name_of(node)} is unfit: {why_unfit(node)}; see `swarmctl status`.")
        for hint in left_behind(nodes, is_filtered=bool(wanted)):
            output.note(hint)


def left_behind(nodes: Sequence[types.Node], *, is_filtered: bool) -> Iterable[str]:
    """Advice about old entries in the list: nodes that left, or whose host joined again. It has a node's id if another node
    has its name, or may have it outside a filtered list."""
    names = Counter(name for node in nodes for name in {node.spec.name, node.description.hostname})
    current = {node.description.address for node in nodes if node.status.state == types.NODE_STATE_READY}
    for node in nodes:
        if node.status.state != types.NODE_STATE_DOWN:
            continue
        if node.description.address in current:
            why = "its host is a member again, as another node"
        elif has_left(node):
            why = "it left the swarm"
        else:
            continue
        name = name_of(node)
        is_plain = not is_filtered and names[name] == 1 and name != SELF and re.fullmatch(r"\w[\w.-]*", name)
        who, reference = (name, name) if is_plain else (f"{name} {node.id}", node.id)
        yield f"Node {who}: {why}; `swarmctl node rm {reference}` takes it off the list."


@takes(InspectOptions)
def inspect(context: typer.Context, nodes: Nodes, *, options: InspectOptions) -> None:
    """Show details of nodes; `self` is the node that serves the request."""
    if options.is_dockers:
        inspect_like_docker(context, "node", nodes, options.format, stale=options.stale)
        return
    managers = reading(context, options.stale)

    def get(reference: str) -> types.Node:
        return get_node(managers, resolve_self(managers, reference))

    # The status of a manager is not part of the node. The list of nodes has it for all managers.
    statuses = manager_statuses(managers.call(lambda stub: stub.ListNodes, control.ListRequest(page_size=1)))

    def document(node: types.Node) -> dict[str, Any]:
        """Adds the manager status and the address, in Docker's fields."""
        found, status = as_json(node), statuses.get(node.id)
        found["status"] = {**(found["status"] or {}), "address": node.description.address}
        reachability = "unreachable" if status == "Unreachable" else "reachable"
        manager = {"leader": status == "Leader", "reachability": reachability, "address": node.manager.address}
        return {**found, "manager_status": manager if status else None}

    def pretty(node: types.Node) -> Iterable[str]:
        pages = listed(managers, lambda stub: stub.ListNodes) if node.behind_nat else ()
        return node_lines(node, statuses.get(node.id, ""), [one for page in pages for one in page.nodes])

    inspect_each(nodes, get, document=document, pretty=pretty if options.pretty else None)


@takes(TaskListOptions)
def ps(
    context: typer.Context,
    nodes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NODE]…", help="Names or ids (default: self)", autocompletion=completion.names_of("node")
        ),
    ] = None,
    filter_: FilterFlag = None,
    *,
    options: TaskListOptions,
) -> None:
    """List the tasks on nodes."""
    wanted = filters(filter_)
    managers = reading(context, options.stale)
    found = [get_node(managers, resolve_self(managers, reference)) for reference in nodes or [SELF]]
    print_tasks(managers, [*(control.Filter(key="node", value=node.id) for node in found), *wanted], options)


@dataclass
class NodeFlags:
    """The flags of `node update`."""

    availability: Annotated[
        str | None, typer.Option("--availability", metavar="active|pause|drain", help="Whether it accepts tasks")
    ] = None
    role: Annotated[str | None, typer.Option("--role", metavar="worker|manager", help="Role of the node")] = None
    name: Annotated[str | None, typer.Option("--name", metavar="NAME", help="Name to use instead of the hostname")] = (
        None
    )
    label_add: Annotated[list[str] | None, typer.Option("--label-add", metavar="KEY=VALUE", help="Set a label")] = None
    label_rm: Annotated[list[str] | None, typer.Option("--label-rm", metavar="KEY", help="Remove a label")] = None


@takes(NodeFlags)
def update(context: typer.Context, node: Node, *, options: NodeFlags) -> None:
    """Change a node's availability, role, name or labels."""
    changed = _changer(options)
    managers = session(context).control()
    found = change_node(managers, _to_promote(managers, node) if options.role == "manager" else node, changed)
    if options.role is not None:
        _follow_role(context, managers, found, is_manager=options.role == "manager")
    output.line(node)


def _changer(options: NodeFlags) -> Callable[[types.NodeSpec], None]:
    """The change of a spec that the flags describe. Raises InvalidArgument before any call."""
    availability = (
        None if options.availability is None else one_of(AVAILABILITIES, options.availability, "--availability")
    )
    role = None if options.role is None else one_of(_ROLES, options.role, "--role")
    added = labels(options.label_add or (), "--label-add")

    def change(spec: types.NodeSpec) -> None:
        if availability is not None:
            spec.availability = availability
        if role is not None:
            spec.desired_role = role
        if options.name is not None:
            spec.name = options.name
        remove_keys(spec.labels, options.label_rm or (), "--label-rm", output.warn)
        spec.labels.update(added)

    return change


def promote(context: typer.Context, nodes: Nodes) -> None:
    """Promote nodes to managers."""
    _set_role(context, nodes, types.NODE_ROLE_MANAGER, "promoted to a manager")


def demote(context: typer.Context, nodes: Nodes) -> None:
    """Demote managers to workers."""
    _set_role(context, nodes, types.NODE_ROLE_WORKER, "demoted to a worker")


def lead(context: typer.Context, node: Node) -> None:
    """Make a manager the leader, for example before maintenance of the current one."""
    managers = session(context).control()
    request = control.TransferLeadershipRequest(reference=resolve_self(managers, node))
    managers.call(lambda stub: stub.TransferLeadership, request)
    output.line(f"Node {node} is the leader.")


def _set_role(context: typer.Context, nodes: list[str], role: int, done: str) -> None:
    managers = session(context).control()
    is_manager = role == types.NODE_ROLE_MANAGER
    already = "manager" if is_manager else "worker"

    def change(reference: str) -> None:
        before: list[int] = []

        def set_role(spec: types.NodeSpec) -> None:
            before.append(spec.desired_role)
            spec.desired_role = role  # type: ignore[assignment]

        found = change_node(managers, _to_promote(managers, reference) if is_manager else reference, set_role)
        _follow_role(context, managers, found, is_manager=is_manager)
        output.line(f"Node {reference} is already a {already}." if before[-1] == role else f"Node {reference} {done}.")

    for_each(_own_last(managers, nodes) if role == types.NODE_ROLE_WORKER else nodes, change)


def _to_promote(managers: Managers, reference: str) -> str:
    """Shows the node, and returns its id. Raises InvalidArgument if two nodes have the name."""
    node = get_node(managers, resolve_self(managers, reference))
    if node.spec.desired_role == types.NODE_ROLE_MANAGER:
        return node.id
    if not node.id.startswith(reference):
        pages = listed(managers, lambda stub: stub.ListNodes)
        only_node([each for page in pages for each in page.nodes if name_of(each) == reference], reference)
    output.note(f"Promoting {name_of(node)}: {identity_of(node)}.")
    return node.id


def _follow_role(context: typer.Context, managers: Managers, node: types.Node, *, is_manager: bool) -> None:
    contexts.note_role(context.find_root().obj.context_name, node.id, is_manager=is_manager)
    if not is_manager:
        _until_worker(context, managers, node)


def _until_worker(context: typer.Context, managers: Managers, node: types.Node) -> None:
    """Waits until a demoted manager has left the Raft group and its host knows this, at most for DEMOTION_TIMEOUT seconds."""
    deadline = time.monotonic() + DEMOTION_TIMEOUT
    while node.role == types.NODE_ROLE_MANAGER or _host_is_manager(node):
        if time.monotonic() > deadline:
            output.note(
                f"Node {node.description.hostname} is still a manager after {DEMOTION_TIMEOUT:.0f} s. "
                "It becomes a worker as soon as it has left the log and knows this."
            )
            return
        time.sleep(POLL_INTERVAL)
        try:
            node = get_node(managers, node.id)
        except NotFound, Unavailable:  # it was removed; or it is the manager that we talk to, which has stopped
            return
        if node.spec.desired_role == types.NODE_ROLE_MANAGER:
            contexts.note_role(context.find_root().obj.context_name, node.id, is_manager=True)
            who = last_author(session(context), "node update", name_of(node))
            raise Conflict(f"your demotion was overtaken: {who} promoted node {name_of(node)} again")


def _host_is_manager(node: types.Node) -> bool:
    """Whether the host still believes that it is a manager. A host that is down learns its role later."""
    return node.status.state == types.NODE_STATE_READY and node.description.role == types.NODE_ROLE_MANAGER


def _own_last(managers: Managers, nodes: list[str]) -> list[str]:
    """Sorts the nodes: the manager that we talk to comes last, because it may not forward requests after its demotion."""
    if len(nodes) < 2:
        return nodes
    own = self_id(managers)

    def is_own(reference: str) -> bool:
        if reference in (SELF, own):
            return True
        try:
            return get_node(managers, reference).id == own
        except SwarmError:
            return False  # the command for this node will report the error

    return sorted(nodes, key=is_own)


def rm(
    context: typer.Context,
    nodes: Nodes,
    force: Annotated[
        bool,
        typer.Option("--force", "-f", help="Remove it even if it is up, or has the only contents of a volume"),
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would break, and remove nothing")] = False,
) -> None:
    """Remove nodes from the swarm."""
    managers = session(context).control()
    if dry_run:
        if len(nodes) > 1:
            raise InvalidArgument("--dry-run takes one node; for several, repeat --without of `swarmctl status`")
        print_forecast(
            session(context).overview(), ForecastRequest(remove=resolve_self(managers, nodes[0]), force=force)
        )
        return

    def remove(reference: str) -> None:
        request = control.RemoveNodeRequest(reference=resolve_self(managers, reference), force=force)
        response = managers.call(lambda stub: stub.RemoveNode, request)
        contexts.note_role(context.find_root().obj.context_name, response.id, is_manager=False, is_removed=True)
        output.line(reference)
        show_warnings(response.warnings)

    for_each(nodes, remove)
