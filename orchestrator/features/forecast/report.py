"""Builds the forecast for one scenario, and the sentence that summarizes several forecasts.

An *effect* says what would happen to one object, such as a service or a volume. A dependency is *guessed* if no setting
states it, and the two services only share a stack and a network.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNKNOWN, describe_lost_writes, rank
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect, Forecast

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.cluster.managers import unreachable_voter_ids, voting_manager_ids
from orchestrator.features.forecast.domains import domain_effects
from orchestrator.features.forecast.images import failed_pull_effects, lost_image_effects
from orchestrator.features.forecast.services import service_and_data_effects
from orchestrator.features.forecast.simulation import Simulation, change_to_mark_down
from orchestrator.features.forecast.volumes import data_effects, data_on_lost_nodes

_TYPES = ("domain", "service", "volume", "directory", "image")
_SUMMARIES = {
    NEEDS_PERSON: "{} would not return by itself",
    LOSES_DATA: "{} would lose {loss}",
    UNKNOWN: "the outcome for {} is unknown",
    RETURNS: "{} would be down briefly",
}


class Scenario(NamedTuple):
    """What a forecast assumes: the nodes that fail, drain or reboot, and the changes to the store that express this."""

    nodes: Sequence[types.Node]
    changes: Sequence[Change]
    keeps_quorum: bool = True
    shuts_down: bool = False  # the nodes stop once the managers have acted on `changes`
    refusal: str = ""  # why the real command would be refused


def loss_scenario(nodes: Sequence[types.Node], consensus: ConsensusStatus, now: float) -> Scenario:
    """The scenario in which all these nodes fail at once. `now` is the wall-clock time."""
    left = set(voting_manager_ids(consensus)) - unreachable_voter_ids(consensus) - {node.id for node in nodes}
    return Scenario(
        nodes, [change_to_mark_down(node, now) for node in nodes], 2 * len(left) > len(voting_manager_ids(consensus))
    )


def reboot_scenario(node: types.Node, consensus: ConsensusStatus, now: float) -> Scenario:
    """The scenario of a reboot, until the host is back."""
    marked = copy_of(node)
    marked.description.shutting_down = True
    return loss_scenario([node], consensus, now)._replace(changes=[Update(marked)], shuts_down=True)


def forecast(
    snapshot: Snapshot,
    scenario: Scenario,
    services: Sequence[types.Service],
    now: float,
    sees: Callable[[str, str], bool] = lambda _type, _name: True,
    *,
    is_brief: bool = False,
) -> Forecast:
    """Simulates the scenario on the whole swarm, and returns the effects on `services`, the worst first.

    The result also has the effects on their domains and volumes, and on the images that they would lack after a failover.
    Lost images and unused volumes are included if the caller may see them (`sees(type, name)`). With
    `is_brief`, the result omits the lost images, and the unused volumes that a drain would not move."""
    simulation = Simulation(snapshot, {node.id for node in scenario.nodes}, now, has_quorum=scenario.keeps_quorum)
    (simulation.shut_down if scenario.shuts_down else simulation.run)(scenario.changes)
    data = data_on_lost_nodes(simulation)
    effects = service_and_data_effects(simulation, services, data)
    effects += domain_effects(simulation, services, effects)
    named = {each.name for each in effects if each.type == "volume"}
    idle = [each for each in data if not each.services and each.name not in named and (each.must_leave or not is_brief)]
    others = [*data_effects(simulation, idle), *(() if is_brief else lost_image_effects(simulation))]
    effects += (each for each in others if sees(each.type, each.name))
    effects += failed_pull_effects(simulation, services)
    effects.sort(key=_urgency_sort_key)
    nodes = sorted(map(node_name, scenario.nodes))
    return Forecast(nodes=nodes, keeps_quorum=scenario.keeps_quorum, effects=effects, refusal=scenario.refusal)


def summarize_forecasts(forecasts: Sequence[Forecast], *, is_note: bool = False) -> str:
    """One sentence with the worst effect, and the images that a failover would lack. Empty if there is nothing to say.

    Set `is_note` if the user has not asked for a forecast. The sentence then names only a risk that the user can remove."""
    effects = (effect for each in forecasts for effect in each.effects)
    lacking = sorted({each.name for each in effects if (each.type, each.outcome) == ("image", UNKNOWN)})
    failure = f"a node with a copy could not fetch the image {some_of(lacking, 1)}" if lacking else ""
    return "; ".join(filter(None, (_describe_worst_effect(forecasts, is_note=is_note), failure)))


def _describe_worst_effect(forecasts: Sequence[Forecast], *, is_note: bool) -> str:
    """Describes the worst effect, ignoring brief outages that are forecast only because of a guessed dependency.

    With `is_note`, only risks that the user can remove are considered. Images are always ignored, because each new image is
    on only one node at first."""

    def is_relevant(effect: Effect) -> bool:
        return effect.type != "image" and (
            _is_avoidable_risk(effect) if is_note else not _rests_on_guessed_dependency(effect)
        )

    found = [
        Forecast(nodes=each.nodes, effects=effects)
        for each in forecasts
        if (effects := list(filter(is_relevant, each.effects)))
    ]
    if not found:
        return ""
    worst = min(
        found,
        key=lambda each: (
            rank(each.effects[0]),
            not _first_effect_with_inconsistent_data(each),
            _urgency_sort_key(each.effects[0])[1],
        ),
    )
    first = worst.effects[0]
    if first.outcome not in _SUMMARIES:
        return (
            f"without {'any one node' if len(found) > 1 else some_of(worst.nodes, 3)}, all services would keep serving"
        )
    alike = [each for each in worst.effects if (each.type, each.outcome) == (first.type, first.outcome)]
    subject = some_of([each.name for each in alike], 1)
    seconds = [each.lost_seconds for each in alike]
    loss = describe_lost_writes(max(seconds)) if all(seconds) else "data"
    if first.type in ("volume", "directory"):
        subject = f"the {first.type} {subject}"
    text = f"without {some_of(worst.nodes, 3)}, {_SUMMARIES[first.outcome].format(subject, loss=loss)}"
    alone = _first_effect_with_inconsistent_data(worst) if first.outcome == LOSES_DATA else None
    return f"{text}, and {alone.name} would have older data than {some_of(alone.ahead, 1)}" if alone else text


def _urgency_sort_key(effect: Effect) -> tuple[int, int, bool, str]:
    return rank(effect), _TYPES.index(effect.type), _rests_on_guessed_dependency(effect), effect.name


def _is_avoidable_risk(effect: Effect) -> bool:
    """Whether the effect is an outage that only a user could end, or a loss of more writes than the volume's settings
    accept."""
    return effect.outcome in (NEEDS_PERSON, LOSES_DATA) and not effect.is_routine


def _rests_on_guessed_dependency(effect: Effect) -> bool:
    """Whether the effect is a brief outage that is forecast only because of a guessed dependency.

    Such an effect is recognized by its advice, which no other brief outage has."""
    return effect.outcome == RETURNS and bool(effect.advice)


def _first_effect_with_inconsistent_data(found: Forecast) -> Effect | None:
    """The effect on the first volume that would lose writes which other volumes of its stack keep. None if there is none."""
    return next((each for each in found.effects if each.ahead), None)
