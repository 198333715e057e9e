"""`swarmctl info` and `swarmctl version`."""

from __future__ import annotations

import platform
from typing import Annotated, Any

import typer
from swarm.basics.errors import SwarmError
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.version import VERSION

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.invocation import session
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.wording import words
from orchestrator.wording.encryption import coverage
from orchestrator.wording.objects import name_of

Format = Annotated[str, typer.Option("--format", "-f", metavar="table|json|TEMPLATE", help="Output format")]


def info(
    context: typer.Context,
    output_format: Format = "table",
    _stale: Annotated[
        bool, typer.Option("--stale", help="No effect: this command always shows one manager's own view")
    ] = False,
) -> None:
    """Show this host, its swarm and the managers' consensus."""
    output.check_format(output_format, templates=True)
    connection = session(context)
    states = connection.states()
    failure: SwarmError | None = None
    swarm = None
    try:
        swarm = connection.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    except SwarmError as error:
        failure = error
    if output_format != "table":
        local = states[0].state if states else "inactive"
        here = {
            "local_node_state": local,
            "control_available": bool(states) and states[0].role == types.NODE_ROLE_MANAGER,
        }
        shown = {**as_json(swarm), **here} if swarm is not None else None
        if shown is None and output_format != "json":
            shown = here
        document = {"swarm": shown, "nodes": [as_json(state) for state in states]}
        output.print_document(output_format, document)
    else:
        names = _names(connection) if swarm is not None else {}
        for state in states:
            _host_lines(state, names)
        if swarm is not None:
            _swarm_lines(swarm, names)
    if failure is not None and not states:
        raise failure
    if failure is not None and any(state.role == types.NODE_ROLE_MANAGER for state in states):
        raise failure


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


def _host_lines(state: Any, names: dict[str, str]) -> None:
    role = words.enum_word(types.NodeRole.DESCRIPTOR, state.role)
    output.line(f"Node: {_named(state.node_id, names)}")
    for name, text in (
        ("State", state.state + (f" ({state.message})" if state.message else "")),
        ("Role", role),
        ("Address", state.address),
        ("Tasks", str(state.tasks)),
        ("Managers", ", ".join(state.managers)),
        ("Version", state.version),
    ):
        if text:
            output.line(f" {name}: {text}")


def _swarm_lines(swarm: control.GetInfoResponse, names: dict[str, str]) -> None:
    output.line(f"Swarm: {swarm.cluster_id}")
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
    output.check_format(output_format, templates=True)
    client = {"version": VERSION, "python": platform.python_version(), "feature_level": SUPPORTED}
    manager = _manager_version(context)
    level = _swarm_level(context) if manager else None
    if output_format != "table":
        server = {"version": manager, "feature_level": level} if manager else None
        output.print_document(output_format, {"client": client, "server": server})
        return
    output.line(f"Client: {client['version']} (Python {client['python']})")
    if manager:
        output.line(f"Manager: {manager}")
    swarm = f"{level} in the swarm, " if level else ""
    output.line(f"Feature level: {swarm}up to {client['feature_level']} in this client")


def _swarm_level(context: typer.Context) -> int | None:
    """None if the managers do not say, for example without a leader."""
    try:
        response = (
            session(context).control().call(lambda stub: stub.GetCluster, control.GetClusterRequest(), timeout=2.0)
        )
    except SwarmError:
        return None
    return max(1, response.cluster.feature_level)  # the first release stored none


def _manager_version(context: typer.Context) -> str:
    try:
        return session(context).control().call(lambda stub: stub.GetInfo, control.GetInfoRequest(), timeout=2.0).version
    except SwarmError:
        return ""  # not an error: the client's version is shown anyway
