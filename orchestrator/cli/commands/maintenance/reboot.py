"""`swarmctl node reboot`."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from swarm.specs.syntax.wording import duration
from swarm.v1.control_pb2 import MoveServiceRequest, RebalanceServicesRequest
from swarm.v1.overview_pb2 import Forecast, ForecastRequest, SlowTask

from orchestrator.cli import completion
from orchestrator.cli.commands.maintenance.common import MaintenanceFlags, read_forecast, read_state, reconnected
from orchestrator.cli.commands.service.rebalance import RebalanceFlags, move_tasks
from orchestrator.cli.commands.swarm.upgrade import ManagerCalls, SshDestinations, destinations
from orchestrator.cli.formatting.plans import show
from orchestrator.cli.invocation import session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.cli.progress.hosts import HostProgress
from orchestrator.cli.startup.lazy import takes
from orchestrator.client import labs
from orchestrator.client.objects import get_node, resolve_self
from orchestrator.servers.maintenance import boots
from orchestrator.servers.maintenance.finishing import Finishing, cut_short, plan_notes
from orchestrator.servers.maintenance.reboots import Reboots, down_with, downtime, in_order, is_done
from orchestrator.servers.maintenance.waiting import Waiter
from orchestrator.servers.remote import each, fail
from orchestrator.servers.upgrade.plan import ListedSwarm
from orchestrator.servers.upgrade.rollout import Reached, reach
from orchestrator.wording.words import plural


@dataclass
class RebootFlags(MaintenanceFlags):
    all_: Annotated[bool, typer.Option("--all", help="Reboot every node")] = False
    if_required: Annotated[
        bool, typer.Option("--if-required", help="Only hosts that would load an updated kernel or library")
    ] = False
    force: Annotated[
        bool, typer.Option("--force", help="Reboot while replicas or managers are down, and skip unreachable hosts")
    ] = False
    ssh: SshDestinations = None


@takes(RebootFlags)
def reboot(
    context: typer.Context,
    nodes: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NODE]…", help="Names or ids", autocompletion=completion.names_of("node")),
    ] = None,
    *,
    options: RebootFlags,
) -> None:
    """Reboot hosts over ssh, one at a time. It first names the downtime, and asks.

    Tasks with a long grace period move away first, and finish their work.
    Run the command again to continue after an interruption."""
    if bool(nodes) == options.all_:
        raise InvalidArgument("either name the nodes to reboot, or give --all")
    options.timeout()  # reports an invalid --wait-timeout before anything changes
    target, client = context.find_root().obj, session(context)
    if target.find().lab:
        raise FailedPrecondition(f"the hosts of a lab have no ssh; `{labs.command('kill')}` turns one off")
    if not client.may_change():
        raise PermissionDenied("only administrators can reboot nodes")
    named = {get_node(client.control(), resolve_self(client.control(), one)).id for one in nodes or ()}
    swarm = ManagerCalls(context).read()
    with reach(swarm, options.ssh or (), destinations(target, swarm), force=options.force, only=named) as reached:
        swarm = replace(swarm, nodes=[node for node in swarm.nodes if options.all_ or node.id in named])
        show_warnings(f"ssh does not reach {node.name}" for node in swarm.nodes if node.id not in reached.servers)
        _run(context, swarm, reached, options)


def _run(context: typer.Context, swarm: ListedSwarm, reached: Reached, options: RebootFlags) -> None:
    def forecast(node_id: str) -> Forecast:
        return read_forecast(context, ForecastRequest(reboot=node_id))

    seen, failures = each(list(reached.servers.values()), boots.read_boot)
    fail(failures, "nothing was changed, because of these hosts:")
    found = {node_id: seen[server] for node_id, server in reached.servers.items()}
    if not (nodes := in_order(swarm.nodes, found, if_required=options.if_required)):
        show("No host needs a reboot.")
        return
    if here := next((node for node in nodes if boots.is_this_machine(found[node.id])), None):
        raise FailedPrecondition(f"this command runs on {here.name}; run it elsewhere, or leave that node out")
    forecasts = {node.id: forecast(node.id) for node in nodes}
    states = {node.id: read_state(context, node.id) for node in nodes}
    for number, node in enumerate(nodes, start=1):
        show(f"{number}. {node.name} ({reached.servers[node.id].name})")
        notes = list(downtime(forecasts[node.id])) or ["No service goes down"]
        notes += [f"{'Ignored' if options.force else 'Waits'}: {one}" for one in states[node.id].holds]
        notes += plan_notes(states[node.id].slow_tasks, force=options.force)
        for note in ["An unfinished run has rebooted it"] if is_done(found[node.id]) else notes:
            show(note, "   - ")
    if not options.is_confirmed():
        return
    accepted = {name for one in forecasts.values() for name in down_with(one)}
    key, state = ManagerCalls(context).unlock_key() if swarm.autolock else "", partial(read_state, context)
    slow = [task for one in states.values() for task in one.slow_tasks]
    finishing, timeout = (
        Finishing(partial(_move, context), {task.service for task in cut_short(slow)}),
        options.timeout(slow),
    )
    with HostProgress(node.name for node in nodes) as progress:
        waiter = Waiter(progress.say, timeout)
        Reboots(reached.servers, found, state, forecast, accepted, finishing, waiter, key, options.force).run(nodes)
    show(f"Rebooted {plural(len(nodes), 'host')}.")
    _rebalance(context, forecasts.values(), timeout)
    show_warnings(one.problem for one in state(nodes[0].id).shortages)


def _move(context: typer.Context, task: SlowTask) -> None:
    with reconnected(context) as client:
        request = MoveServiceRequest(reference=task.name, node=task.target_id)
        client.control().call(lambda stub: stub.MoveService, request)


def _rebalance(context: typer.Context, forecasts: Iterable[Forecast], timeout: float) -> None:
    """Spreads the replicas again. Single tasks stay, because their move could be one more outage."""
    replicated = {effect.name for one in forecasts for effect in one.effects if effect.ready_before > 1}
    managers = session(context).control()
    moves = managers.call(lambda stub: stub.RebalanceServices, RebalanceServicesRequest(dry_run=True)).moves
    if names := sorted(replicated.intersection(move.task.service_name for move in moves)):
        move_tasks(context, names, RebalanceFlags(wait_timeout=duration(timeout)))
