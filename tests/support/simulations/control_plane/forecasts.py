"""Asks for the forecast of a simulated swarm, as `swarmctl status --without` does."""

from swarm.v1.overview_pb2 import Effect, ForecastRequest

from orchestrator.api.forecasts import scenarios
from orchestrator.core.consensus import ConsensusStatus, Member, MemberStatus
from orchestrator.features.forecast.report import forecast
from tests.support.simulations.control_plane.world import World


def managers(*node_ids: str) -> ConsensusStatus:
    members = tuple(MemberStatus(Member(each, ""), True, False, 1) for each in node_ids or ("m",))
    return ConsensusStatus("leader", 1, members[0].member.node_id, 1, 1, members)


def predicted(world: World, *voters: str, **request: object) -> dict[str, Effect]:
    (scenario,) = scenarios(world.snapshot, ForecastRequest(**request), managers(*voters), world.now)
    found = forecast(world.snapshot, scenario, list(world.snapshot.services), world.now)
    return {each.name: each for each in found.effects}
