"""Forecasts which images would be missing after the loss of nodes.

An image would be missing if only the lost nodes have it, or if a service would fail over to a node that has already failed
to pull it. An *effect* says what would happen to one image.
"""

from collections.abc import Iterator, Sequence

from swarm.rules.forecast_outcomes import NEEDS_PERSON, UNKNOWN
from swarm.v1.overview_pb2 import Effect
from swarm.v1.types_pb2 import Node, Service

from orchestrator.core.images.catalog import images_losing_last_copy_without
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.failover_images import images_of_next_tasks, volumes_whose_failover_moves_service
from orchestrator.features.forecast.simulation import Simulation


def lost_image_effects(simulation: Simulation) -> Iterator[Effect]:
    """Yields an effect for each named image that only the lost nodes keep."""
    for name in sorted(
        {
            name
            for name, _ in images_losing_last_copy_without(
                simulation.before, set(filter(simulation.is_lost, simulation.node_ids))
            )
        }
    ):
        advice = "keep the sources to build it again, or push it to a registry"
        yield Effect(type="image", name=name, outcome=NEEDS_PERSON, reason="no other node keeps it", advice=advice)


def failed_pull_effects(simulation: Simulation, services: Sequence[Service]) -> list[Effect]:
    """Returns an effect for each image that a service would need after a failover, but that the new node has failed to pull."""
    effects: dict[str, Effect] = {}
    for service in services:
        for node in _nodes_taking_over_volumes(simulation, service):
            needed = {
                (service.id, image.name, image.digest) for image in images_of_next_tasks(simulation.before, service)
            }
            for failure in node.description.failed_fetches:
                if (failure.service_id, failure.name, failure.digest) in needed:
                    effects[failure.name] = Effect(
                        type="image",
                        name=failure.name,
                        outcome=UNKNOWN,
                        reason=f"{node_name(node)} needs it for {service.spec.name}, but could not fetch it: {failure.error}",
                        advice="fix the cause of this error; the node pulls the image again within five minutes",
                    )
    return list(effects.values())


def _nodes_taking_over_volumes(simulation: Simulation, service: Service) -> list[Node]:
    """The nodes to which the service's volumes fail over or move in the simulation."""
    leaving = (
        each
        for each in volumes_whose_failover_moves_service(simulation.before, service)
        if each.home.node_id in simulation.node_ids
    )
    moved = filter(None, (simulation.after.volumes.get(each.id) for each in leaving))
    node_ids = {each.home.node_id for each in moved}.difference(simulation.node_ids)
    return list(filter(None, map(simulation.before.nodes.get, sorted(node_ids))))
