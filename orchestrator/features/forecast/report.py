"""One forecast, and the sentence that sums up several."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNKNOWN, rank
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect, Forecast

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.cluster.managers import lost_managers, voters
from orchestrator.features.forecast.domains import domain_effects
from orchestrator.features.forecast.playing import Play, marked_down
from orchestrator.features.forecast.services import service_effects

_SUMMARIES = {
    NEEDS_PERSON: "{} would not return by itself",
    LOSES_DATA: "{} would lose data",
    UNKNOWN: "the outcome for {} is unknown",
    RETURNS: "{} would be down briefly",
}


class Scenario(NamedTuple):
    nodes: Sequence[types.Node]
    changes: Sequence[Change]
    keeps_quorum: bool = True
    shuts_down: bool = False  # the nodes stop once the managers have acted on `changes`


def loss_of(nodes: Sequence[types.Node], consensus: ConsensusStatus, now: float) -> Scenario:
    """The nodes die together. `now` is the wall-clock time."""
    left = set(voters(consensus)) - lost_managers(consensus) - {node.id for node in nodes}
    return Scenario(nodes, [marked_down(node, now) for node in nodes], 2 * len(left) > len(voters(consensus)))


def reboot_of(node: types.Node, consensus: ConsensusStatus, now: float) -> Scenario:
    """Until the host is back."""
    marked = copy_of(node)
    marked.description.shutting_down = True
    return loss_of([node], consensus, now)._replace(changes=[Update(marked)], shuts_down=True)


def forecast(snapshot: Snapshot, scenario: Scenario, services: Sequence[types.Service], now: float) -> Forecast:
    """Plays the whole swarm, and reports on `services`, the worst first."""
    play = Play(snapshot, {node.id for node in scenario.nodes}, now, has_quorum=scenario.keeps_quorum)
    (play.shut_down if scenario.shuts_down else play.run)(scenario.changes)
    effects = service_effects(play, services)
    effects += domain_effects(play, services, effects)
    effects.sort(key=lambda each: (rank(each), each.type, each.name))
    return Forecast(nodes=sorted(map(node_name, scenario.nodes)), keeps_quorum=scenario.keeps_quorum, effects=effects)


def summary(forecasts: Sequence[Forecast], *, is_note: bool = False) -> str:
    """Names the worst effect. Empty if there are no services.

    A user who has not asked for a forecast gets no note about an unknown outcome, because nothing may be wrong."""
    found = [each for each in forecasts if each.effects]
    if not found:
        return ""
    worst = min(found, key=lambda each: (rank(each.effects[0]), not _gone_back_alone(each), each.effects[0].type))
    first = worst.effects[0]
    if is_note and first.outcome == UNKNOWN:
        return ""
    if first.outcome not in _SUMMARIES:
        return f"without {'any one node' if len(found) > 1 else some_of(worst.nodes, 3)}, all services keep serving"
    names = [each.name for each in worst.effects if (each.type, each.outcome) == (first.type, first.outcome)]
    text = f"without {some_of(worst.nodes, 3)}, {_SUMMARIES[first.outcome].format(some_of(names, 1))}"
    alone = _gone_back_alone(worst) if first.outcome == LOSES_DATA else None
    return f"{text}, and {alone.name} would no longer match {some_of(alone.ahead, 1)}" if alone else text


def _gone_back_alone(found: Forecast) -> Effect | None:
    return next((each for each in found.effects if each.ahead), None)
