"""`swarmctl node replace`."""

import dataclasses
from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied
from swarm.basics.names import some_of
from swarm.text.advice import node_word, swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import RemoveNodeRequest
from swarm.v1.overview_pb2 import ForecastRequest, Shortage

from orchestrator.cli import completion
from orchestrator.cli.commands.maintenance.common import MaintenanceFlags, read_forecast, read_state, reconnected
from orchestrator.cli.commands.swarm.init_flags import PackageFiles
from orchestrator.cli.commands.swarm.over_ssh import REFUSED, Setup, read_swarm
from orchestrator.cli.formatting.plans import show
from orchestrator.cli.invocation import session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.progress.hosts import HostProgress
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import contexts, labs
from orchestrator.client.objects import change_node, get_node, list_nodes, list_services, resolve_self
from orchestrator.servers.maintenance import replacement
from orchestrator.servers.maintenance.replacement import is_down
from orchestrator.servers.maintenance.shortages import new_shortages
from orchestrator.servers.maintenance.waiting import SETTLE_TIME, Waiter
from orchestrator.servers.remote import fail
from orchestrator.servers.setup.checks import JoinedSwarm
from orchestrator.servers.setup.wishes import MANAGER, WORKER, Wish, parse_wish
from orchestrator.wording.objects import identity_of, name_of


@dataclasses.dataclass
class ReplaceFlags(MaintenanceFlags):
    package: PackageFiles = None


@takes(ReplaceFlags)
def replace(
    context: typer.Context,
    old: Annotated[str, typer.Argument(metavar="OLD", help="Name or id", autocompletion=completion.names_of("node"))],
    host: Annotated[str, typer.Argument(metavar="HOST", help="A node that has joined, or a server as in `node add`")],
    *,
    options: ReplaceFlags,
) -> None:
    """Give another host the role and labels of a live or dead node, and remove that node.

    Run the command again to continue after an interruption."""
    options.timeout()  # reports an invalid --wait-timeout before anything changes
    client = session(context)
    if not client.may_change():
        raise PermissionDenied("only administrators can replace nodes")
    swarm, reference = read_swarm(client.control()), resolve_self(client.control(), old)
    if (new := replacement.find_joined(swarm.nodes, host, reference)) is not None:
        _agree(context, swarm, replacement.find_old(swarm.nodes, reference, new), new, options)
    else:
        new = _join(context, swarm, reference, host, options)
    node = replacement.find_old(swarm.nodes, reference, new)
    state = read_state(context, (node or new).id)
    before = replacement.tolerated(node, state)
    with HostProgress([old, name_of(new)]) as progress:
        waiter = Waiter(progress.say, options.timeout(state.slow_tasks))
        if node is not None:
            name = context.find_root().obj.context_name
            if node.role == types.NODE_ROLE_MANAGER:  # the context must lead to the new manager before the old one goes
                contexts.note_role(name, new.id, is_manager=True)
            waiter.until_done(old, partial(_take_step, context, node.id, new.id, is_given_up=is_down(node)))
            contexts.note_role(name, node.id, is_manager=False, is_removed=True)
            progress.say(old, "Removed")
        waiter.until_done(name_of(new), partial(_missing, context, new.id, before), SETTLE_TIME)
    show(f"{name_of(new)} has replaced {old}.")
    show_warnings(each.problem for each in read_state(context, new.id).shortages)


def _join(context: typer.Context, swarm: JoinedSwarm, reference: str, host: str, options: ReplaceFlags) -> types.Node:
    """Sets up the new host. It joins as a paused worker, so that it gets no tasks before it has its labels."""
    if (wish := parse_wish(host, Wish())).availability or (wish.role and not wish.behind_nat):
        raise InvalidArgument(f"{host}: the new host takes the old one's place; leave out role and availability")
    if context.find_root().obj.find().lab:
        raise NotFound(f'node "{host}" was not found, and a lab has no ssh; `{labs.command("add")}` adds a host')
    managers, setup = (
        session(context).control(),
        Setup([host], Wish(role=WORKER, availability="pause"), options.package),
    )
    with setup.logged_in():
        fail(setup.refused, REFUSED)
        ((server, facts),) = setup.facts.items()
        newcomer = types.Node(behind_nat=bool(wish.behind_nat))
        newcomer.description.hostname, newcomer.description.os = facts.hostname, "linux"
        newcomer.description.architecture, newcomer.description.address = facts.architecture, server.name
        new = next((node for node in swarm.nodes if node.id == facts.node_id), newcomer)
        old = replacement.find_old(swarm.nodes, reference, new)
        if new.id:  # an earlier run may have promoted it
            setup.wishes[server] = wish
        others = [node for node in swarm.nodes if node is not old or not is_down(node)]  # its name and address are free
        setup.decide(dataclasses.replace(swarm, nodes=others), dry_run=False)
        _agree(context, swarm, old, new, options)
        setup.try_managers(managers)
        setup.install()
        setup.join(managers, context.find_root().obj.context_name)
    return get_node(managers, setup.nodes[server])


def _agree(
    context: typer.Context, swarm: JoinedSwarm, old: types.Node | None, new: types.Node, options: ReplaceFlags
) -> None:
    """Shows the plan and asks. Ends a dry run."""
    if old is not None:
        replacement.check_fits(old, new, swarm.nodes, list_services(session(context).control()))
        name, state = name_of(old), read_state(context, old.id)
        replacement.check_movable(state)
        show(f"{name_of(new)} {_what_it_gets(old, new)} of {name}, which is removed for good.")
        show(identity_of(old), "Old: ")
        show(identity_of(new) if new.id else f"the server {new.description.address}", "New: ")
        if is_down(old):
            notes = [f"{name} is down. Make sure that it is off, or its tasks may still run", *state.losses]
        else:
            notes = [
                f"{name} is drained first. A task stops for a moment while its volume moves",
                "Standalone containers, snapshots, caches, and volumes of clones or global services do not move",
            ]
        effects = read_forecast(context, ForecastRequest(without=[old.id])).effects
        if any(each.type == "domain" for each in effects):
            notes.append(f"Change your own DNS records and load balancers that lead to {name}")
        for note in notes:
            show(note, "- ")
    if (old is not None or options.dry_run) and not options.is_confirmed():
        raise typer.Exit


def _what_it_gets(old: types.Node, new: types.Node) -> str:
    if old.role == types.NODE_ROLE_MANAGER:
        return f"gets the role ({MANAGER}) and labels"
    if new.role == types.NODE_ROLE_MANAGER:
        return "stays a manager, and gets the labels"
    return f"gets the role ({WORKER}) and labels"


def _take_step(context: typer.Context, old_id: str, new_id: str, *, is_given_up: bool) -> str:
    """Returns what it has done or waits for, and "" once the old node is gone."""
    with reconnected(context) as client:
        managers = client.control()
        try:
            old = get_node(managers, old_id)
        except NotFound:
            return ""
        new, state = get_node(managers, new_id), read_state(context, old_id)
        step = replacement.next_step(old, new, state, is_given_up=is_given_up)
        if step.node is None:
            return step.text
        if (change := step.change) is None:
            managers.call(lambda stub: stub.RemoveNode, RemoveNodeRequest(reference=old_id, force=True))
            return ""
        if change.availability == types.AVAILABILITY_DRAIN and old.spec.availability != change.availability:
            effects = read_forecast(context, ForecastRequest(drain=old_id)).effects
            if names := [each.name for each in effects if each.is_left_running]:
                drain = swarmctl("node drain --dry-run {}", node_word(old, list_nodes(managers)))
                return f"Waiting: no other node can run {some_of(names)}; `{drain}` says why"
        change_node(managers, step.node.id, lambda spec: spec.MergeFrom(change))
        return step.text


def _missing(context: typer.Context, node_id: str, before: Sequence[Shortage]) -> str:
    return next((f"Waiting: {each}" for each in new_shortages(before, read_state(context, node_id).shortages)), "")
