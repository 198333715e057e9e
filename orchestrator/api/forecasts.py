"""Serves forecasts: finds the nodes and services that a request means, and keeps the work off the event loop."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.basics.names import MONITORING_STACK, STACK_LABEL
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest, ForecastResponse

from orchestrator.api.nodes.changes import remove_node
from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.store import Snapshot, Update, copy_of
from orchestrator.core.store.tables import node_name
from orchestrator.core.teams.visibility import VisibilityFilter, visible_snapshot
from orchestrator.core.volumes.refusals import why_node_cannot_be_removed
from orchestrator.features.forecast.report import (
    Scenario,
    forecast,
    loss_scenario,
    reboot_scenario,
    summarize_forecasts,
)

EACH = "each"
MAX_WORK = 200_000  # see `_work`; 1000 take about 0.2 s
MAX_BRIEF_WORK = 3000  # for the line of `status`, which must stay quick
KEPT_FOR = 30.0  # seconds
# Its own, so that no other read waits for a forecast.
_THREAD = ThreadPoolExecutor(1, "forecast")


class Forecasts:
    def __init__(self) -> None:
        self._kept: dict[tuple[object, ...], tuple[float, str]] = {}  # summaries and their times, by what they cover

    async def get(
        self, snapshot: Snapshot, request: ForecastRequest, consensus: ConsensusStatus, caller: Peer, now: float
    ) -> ForecastResponse:
        """The forecasts for a request. Raises NotFound, InvalidArgument, FailedPrecondition. `now` is the wall-clock time."""
        if request.brief and (len(snapshot.nodes) < 2 or _work(snapshot) > MAX_BRIEF_WORK):
            return ForecastResponse()
        services = [
            each for each in visible_snapshot(snapshot, caller).services if _is_reported(snapshot, each, request)
        ]
        services.sort(key=lambda each: each.spec.name)
        self._kept = {key: kept for key, kept in self._kept.items() if 0 <= now - kept[0] < KEPT_FOR}
        key = (request.stack, caller.teams if is_team_member(caller) else None, *(each.id for each in services))
        is_kept = request.brief and request.may_be_old
        if is_kept and key in self._kept:
            return ForecastResponse(summary=self._kept[key][1])
        loop, visibility = asyncio.get_running_loop(), VisibilityFilter(snapshot, caller)

        def sees(type_: str, name: str) -> bool:
            return not request.stack and visibility.sees(type_, name)

        play = partial(forecast, services=services, now=now, sees=sees, is_brief=request.brief)
        found = [
            await loop.run_in_executor(_THREAD, play, snapshot, scenario)
            for scenario in scenarios(snapshot, ForecastRequest() if request.brief else request, consensus, now)
        ]
        for each in found if is_team_member(caller) else ():
            each.ClearField("refusal")  # it names the volumes of others
        text = summarize_forecasts(found, is_note=request.brief)
        if is_kept:
            self._kept[key] = now, text
        return ForecastResponse(summary=text, forecasts=[] if request.brief else found)


def _work(snapshot: Snapshot) -> int:
    """Estimates the work of forecasting the loss of each node in turn.

    Each forecast looks at all objects, and replacing a task costs about five looks."""
    return (len(snapshot.nodes) + 5) * (len(snapshot.nodes) + len(snapshot.services) + len(snapshot.tasks))


def _is_reported(snapshot: Snapshot, service: types.Service, request: ForecastRequest) -> bool:
    """Clones and monitoring have no copies of their volumes, and would hide production in the summary."""
    spec = service.spec
    if request.brief and (find_owning_clone(snapshot, spec.name) or spec.labels.get(STACK_LABEL) == MONITORING_STACK):
        return False
    if service.removing or spec.task.HasField("one_off"):
        return False
    return request.stack in ("", spec.labels.get(STACK_LABEL))


def scenarios(snapshot: Snapshot, request: ForecastRequest, consensus: ConsensusStatus, now: float) -> list[Scenario]:
    """Drains and removals use the changes of the real calls, and raise their errors, except a refusal to give up data."""
    if request.drain:
        node = find_node(snapshot, request.drain)
        drained = copy_of(node)
        drained.spec.availability = types.AVAILABILITY_DRAIN
        return [Scenario([node], [Update(drained)])]
    if request.reboot:
        return [reboot_scenario(find_node(snapshot, request.reboot), consensus, now)]
    if request.remove:
        node = find_node(snapshot, request.remove, to_remove=True)
        refusal = "" if request.force else why_node_cannot_be_removed(snapshot, node)
        changes = remove_node(snapshot, node, consensus, now, force=request.force or bool(refusal))
        return [Scenario([node], changes, refusal=refusal)]
    if set(request.without) - {EACH}:
        labelled = defaultdict(list)
        for node in snapshot.nodes:
            for key, value in node.spec.labels.items():
                labelled[key, value].append(node)
        named = (_nodes(snapshot, reference, labelled) for reference in dict.fromkeys(request.without))
        nodes = {node.id: node for some in named for node in some}
        return [loss_scenario(list(nodes.values()), consensus, now)]
    if _work(snapshot) > MAX_WORK:
        raise FailedPrecondition("this swarm is too large for a forecast of each node; name a node or a label")
    alive = [node for node in snapshot.nodes if node.status.state != types.NODE_STATE_DOWN]
    return [loss_scenario([node], consensus, now) for node in sorted(alive, key=node_name)]


def _nodes(
    snapshot: Snapshot, reference: str, labelled: Mapping[tuple[str, str], list[types.Node]]
) -> list[types.Node]:
    if reference == EACH:
        raise InvalidArgument("--without each takes the nodes in turn; give no other node with it")
    key, is_label, value = reference.partition("=")
    if not is_label:
        return [find_node(snapshot, reference)]
    if found := labelled.get((key, value)):
        return found
    raise NotFound(f'no node has the label "{reference}"; `swarmctl node inspect NODE` shows the labels of a node')
