"""`swarmctl info` and `swarmctl version`."""

import platform
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer
from swarm.basics.errors import ManagerLocked, SwarmError
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION
lazy from swarm.v1.node_pb2 import LocalState

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.invocation import session
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.docker.info import membership
from orchestrator.wording.encryption import coverage
from orchestrator.wording.objects import name_of
lazy from orchestrator.cli.commands.system import docker_info
lazy from orchestrator.cli.formatting.records import paired

FORMATS = ("table", "json", "full")
Format = Annotated[str, typer.Option("--format", "-f", metavar="table|json|full|TEMPLATE", help="Output format")]


def info(
    context: typer.Context,
    output_format: Format = "table",
    _stale: Annotated[
        bool, typer.Option("--stale", help="No effect: this command always shows one manager's own view")
    ] = False,
) -> None:
    """Show this host, its swarm and the managers' consensus."""
    output.check_format(output_format, FORMATS, templates=True)
    connection = session(context)
    states = connection.states()
    swarm: control.GetInfoResponse | SwarmError
    try:
        swarm = connection.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    except SwarmError as error:
        swarm = error
    if output_format == "table":
        _print_text(connection, states, swarm)
    elif output_format == "full":
        output.print_json(_document(states, swarm))
    else:
        shown = docker_info.info(connection, states[0] if states else None, swarm, output_format)
        _print_both(output_format, shown, _document(states, swarm))
    if isinstance(swarm, SwarmError) and (not states or any(one.role == types.NODE_ROLE_MANAGER for one in states)):
        raise swarm


def _document(states: Sequence[LocalState], swarm: control.GetInfoResponse | SwarmError) -> dict[str, Any]:
    here = {
        "local_node_state": states[0].state if states else "inactive",
        "control_available": bool(states) and states[0].role == types.NODE_ROLE_MANAGER,
    }
    shown = None if isinstance(swarm, SwarmError) else {**as_json(swarm), **here}
    return {"swarm": shown, "nodes": [as_json(state) for state in states]}


def _print_both(form: str, dockers: Mapping[str, Any], ours: Mapping[str, Any]) -> None:
    """Prints Docker's fields beside ours. The installers and upgrades of other releases read ours from `--format json`."""
    record = paired({**dockers, **ours}, ours, ("CreatedAt", "UpdatedAt"))
    if form == "json":
        output.print_json(record)
    else:
        output.print_records(form, [record])


def _print_text(connection: Session, states: Sequence[LocalState], swarm: control.GetInfoResponse | SwarmError) -> None:
    failure = swarm if isinstance(swarm, ManagerLocked) else None  # other errors follow the text
    names = {} if isinstance(swarm, SwarmError) else _names(connection)
    for state in states:
        _host_lines(state, membership(state, failure if state.control_socket else None), names)
    if not isinstance(swarm, SwarmError):
        if not states:
            output.line("Swarm: active")
        _swarm_lines(swarm, names)


def _names(connection: Session) -> dict[str, str]:
    """The names of nodes by id. Empty if no manager responds; ids are shown instead."""
    try:
        managers = connection.control(stale=True)  # works without a leader
        return {
            node.id: name_of(node)
            for page in listed(managers, lambda stub: stub.ListNodes, timeout=2.0)
            for node in page.nodes
        }
    except SwarmError:
        return {}


def _named(node_id: str, names: dict[str, str]) -> str:
    return f"{names[node_id]} ({node_id})" if names.get(node_id) else node_id or "none"


def _host_lines(state: LocalState, member: Mapping[str, Any], names: dict[str, str]) -> None:
    """Prints the lines about this host.

    `member` is Docker's `Swarm`. Its lines are those of `docker info`, for which scripts search."""
    name = names.get(state.node_id) or state.hostname
    title = f"{name} ({state.node_id})" if name and state.node_id else name or state.node_id or "none"
    output.line(f"Node: {title}")
    for heading, text in (
        ("Swarm", member["LocalNodeState"]),
        ("NodeID", member["NodeID"]),
        ("Error", member["Error"]),
        ("Is Manager", member["NodeID"] and str(member["ControlAvailable"]).lower()),
        ("Node Address", member["NodeAddr"]),
        ("Tasks", str(state.tasks)),
        ("Version", state.version),
    ):
        if text:
            output.line(f" {heading}: {text}")
    if member["RemoteManagers"]:
        output.line(" Manager Addresses:")
        for manager in member["RemoteManagers"]:
            output.line(f"  {manager['Addr']}")


def _swarm_lines(swarm: control.GetInfoResponse, names: dict[str, str]) -> None:
    output.line(f"ClusterID: {swarm.cluster_id}")
    output.line(f" Answered by: {_named(swarm.node_id, names)}")
    output.line(f" Leader: {_named(swarm.leader_id, names)}")
    output.line(f" Nodes: {swarm.nodes}")
    output.line(f" Managers: {swarm.managers}")
    output.line(f" Services: {swarm.services}")
    output.line(f" Tasks: {swarm.tasks}")
    output.line(f" Traffic between hosts: {coverage(swarm.encryption) or 'not encrypted'}")
    output.line(f" Version: {swarm.version}")
    raft = swarm.raft
    output.line(
        f" Consensus: {raft.role}, term {raft.term}, index {raft.commit_index} committed, {raft.applied_index} applied"
    )
    for member in raft.members:
        words_of = [_named(member.node_id, names), member.address, "reachable" if member.reachable else "unreachable"]
        if member.leader:
            words_of.append("leader")
        output.line(f"  {'  '.join(words_of)}")


def version(context: typer.Context, output_format: Format = "table") -> None:
    """Show the version of swarmctl, and of the manager if one is reachable, with their feature levels."""
    output.check_format(output_format, FORMATS, templates=True)
    client = {"version": VERSION, "python": platform.python_version(), "feature_level": SUPPORTED}
    answer = _manager(context)
    manager = answer.version if answer else ""
    level = _swarm_level(context) if manager else None
    if output_format != "table":
        server = {"version": manager, "feature_level": level} if manager else None
        document = {"client": client, "server": server}
        if output_format == "full":
            output.print_json(document)
        else:
            _print_both(output_format, {"Server": docker_info.server(session(context), answer)}, document)
        return
    output.line(f"Client: {client['version']} (Python {client['python']})")
    if manager:
        output.line(f"Manager: {manager}")
    swarm = f"{level} in the swarm, " if level else ""
    output.line(f"Feature level: {swarm}up to {client['feature_level']} in this client")


def _swarm_level(context: typer.Context) -> int | None:
    """The swarm's feature level, or None if the managers do not say it, for example without a leader."""
    try:
        response = (
            session(context).control().call(lambda stub: stub.GetCluster, control.GetClusterRequest(), timeout=2.0)
        )
    except SwarmError:
        return None
    return max(1, response.cluster.feature_level)  # the first release stored none


def _manager(context: typer.Context) -> control.GetInfoResponse | None:
    try:
        return session(context).control().call(lambda stub: stub.GetInfo, control.GetInfoRequest(), timeout=2.0)
    except SwarmError:
        return None  # not an error: the client's version is shown anyway
