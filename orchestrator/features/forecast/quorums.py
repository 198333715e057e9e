"""Forecasts the effect on services that replicate their own data.

Services with the same value in the label `swarm.quorum` form a *quorum*: a cluster, such as etcd, whose *members* are their
replicas. It keeps working while a majority of the members does. An *effect* says what would happen to one object.
"""

from collections.abc import Sequence
from math import ceil

from swarm.basics.names import QUORUM_LABEL, some_of
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNKNOWN
from swarm.specs.scheduling.declarations import Quorum
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import Effect
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.queries.quorums import QuorumMember, majority_of, members_of_quorum
from orchestrator.features.forecast.simulation import Simulation
from orchestrator.features.forecast.volumes import MORE_MANAGERS

_DECLARE = (
    f"if they replicate each other, give them all the label {QUORUM_LABEL}=NAME, with one shared name, "
    "and do not enable failover for their volumes"
)


def set_quorum_member_outcome(simulation: Simulation, quorum: Quorum, effect: Effect, volumes: list[Effect]) -> None:
    """Sets the outcome in `effect` for a service that is a member of a quorum.

    `volumes` has the effects on the service's volumes on the lost nodes. This function empties that list if a majority of the
    members stays healthy, because those members have the same data."""
    before, after = members_of_quorum(simulation.before, quorum), members_of_quorum(simulation.after, quorum)
    needed, healthy = majority_of(len(before)), {each.name for each in after if each.is_healthy}
    kept = [
        each for each in before if each.is_healthy and each.name in healthy and not simulation.is_lost(each.node_id)
    ]
    left = f"{len(kept)} of {len(before)} members"
    if sum(each.is_healthy for each in before) < needed:
        effect.outcome, effect.reason = UNKNOWN, f"its quorum {quorum.name} has no majority now"
    elif len(kept) >= needed:
        volumes.clear()
        if len(healthy) < len(before):
            effect.reason = f"its quorum {quorum.name} would keep a majority, {left}, and so all its data"
        if effect.reason and not simulation.has_quorum:
            effect.outcome, effect.advice = UNKNOWN, MORE_MANAGERS
            effect.reason += "; but no manager would take the lost tasks out of the load balancers"
    elif len(healthy) >= needed:
        effect.outcome = LOSES_DATA if volumes else RETURNS
        effect.reason = (
            f"its quorum {quorum.name} would keep only {left}, and have no majority until the rest restart elsewhere"
        )
        effect.seconds = ceil(round(max(simulation.outages.get(each.service.id, 0.0) for each in before), 3))
    else:
        effect.outcome, effect.advice = NEEDS_PERSON, _advice_to_keep_majority(simulation, before)
        effect.reason = f"its quorum {quorum.name} would keep only {left}, which is no majority"


def _advice_to_keep_majority(simulation: Simulation, members: Sequence[QuorumMember]) -> str:
    if len(members) < 3 or len(simulation.node_ids) > 1:
        return f"run {2 * len(simulation.node_ids) + 1} members, each on its own host"
    if not all(each.is_healthy for each in members):
        return f"repair the members that are not healthy now; {swarmctl('status')} names them"
    names = sorted({each.service.spec.name for each in members})
    return "give each member its own host: " + swarmctl("service rebalance {}", names)


def adjust_member_volume_effects(
    peers: Sequence[ServiceSpec], volumes: Sequence[Effect], *, others_stay: bool, is_declared: bool
) -> None:
    """Corrects the forecast for the lost volumes of a member, because the other members may have the same data.

    The usual advice to enable failover is replaced, because a failover could break the cluster. If other members stay up
    (`others_stay`), the outcome NEEDS_PERSON becomes UNKNOWN. `peers` are the cluster's services, and `is_declared` says
    whether they have the label `swarm.quorum`."""
    for volume in volumes:
        volume.advice = "" if is_declared else f"{_describe_cluster_guess(peers)}; {_DECLARE}"
        if others_stay and volume.outcome == NEEDS_PERSON:
            volume.outcome, volume.reason = UNKNOWN, "other tasks may have the same data"
            volume.ClearField("data_since")
            volume.ClearField("lost_seconds")


def _describe_cluster_guess(peers: Sequence[ServiceSpec]) -> str:
    if len(peers) == 1:
        return f"the replicas of {peers[0].name} look like a cluster, but that is a guess"
    return f"{some_of([each.name for each in peers])} look like a cluster, but that is a guess"
