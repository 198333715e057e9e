"""Forecasts the effect on each service, from its own tasks, its volumes, and the services that it needs.

An *effect* says what would happen to one object if the simulated nodes were lost. A service's *clients* are the services
that need it.
"""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil

from swarm.basics.names import STACK_LABEL
from swarm.rules.forecast_outcomes import LOSES_DATA, NEEDS_PERSON, RETURNS, UNAFFECTED, UNKNOWN, inherit, rank
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect

from orchestrator.core.controllers.disruption import find_lasting_block
from orchestrator.core.controllers.drains import find_drain_block
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.queries.node_filters import all_node_requirements
from orchestrator.core.services.update_defaults import client_ports_of_service, clients_of
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.copies import meets_task_requirements
from orchestrator.core.volumes.members import cluster_members_of
from orchestrator.core.volumes.node_data import NodeData
from orchestrator.features.forecast.quorums import adjust_member_volume_effects, set_quorum_member_outcome
from orchestrator.features.forecast.simulation import Simulation, missing_image
from orchestrator.features.forecast.volumes import MORE_MANAGERS, data_effects


def service_and_data_effects(
    simulation: Simulation, services: Sequence[types.Service], data: Sequence[NodeData]
) -> list[Effect]:
    """The effects on the services, and on the volumes and host directories in `data` that these services need."""
    before, after = TaskCounter(simulation.before), TaskCounter(simulation.after)
    effects: dict[str, Effect] = {}
    volumes: dict[str, Effect] = {}
    for service in services:
        effect = effects[service.spec.name] = Effect(type="service", name=service.spec.name, outcome=UNAFFECTED)
        effect.ready_before, effect.ready_after = before.of(service).healthy, after.of(service).healthy
        lost = data_effects(simulation, [each for each in data if service.spec.name in each.services])
        is_idle = service.stopped or not (service.spec.schedule.cron or before.of(service).expected)
        quorum = quorum_of(service.spec)
        peers = cluster_members_of(simulation.before, service.spec) if lost or quorum else []
        if peers:
            stay = (
                each for peer in peers for each in simulation.after.services.named(peer.name) if after.of(each).healthy
            )
            adjust_member_volume_effects(peers, lost, others_stay=any(stay), is_declared=bool(quorum))
        if quorum and service.spec in peers and not is_idle and simulation.is_complete:
            set_quorum_member_outcome(simulation, quorum, effect, lost)
        elif not is_idle:
            _set_service_outcome(simulation, service, effect, lost, after.problem(service))
        for volume in lost:
            volumes.setdefault(volume.name, volume)
    _propagate_effects_to_clients(simulation.before, services, effects)
    return [*effects.values(), *volumes.values()]


def _set_service_outcome(
    simulation: Simulation, service: types.Service, effect: Effect, volumes: Sequence[Effect], problem: str
) -> None:
    if not simulation.is_complete:
        effect.outcome, effect.reason = (
            UNKNOWN,
            "the simulation reached its limit of steps before the swarm had settled",
        )
        return
    if is_job(service.spec):
        demand = all_node_requirements(simulation.after, service.id, service.spec.task)
        runs = simulation.has_quorum and any(meets_task_requirements(node, [demand]) for node in simulation.after.nodes)
        runs = runs and not missing_image(simulation.after, service.spec.task)
    elif not effect.ready_before and not volumes:
        effect.outcome, effect.reason = UNKNOWN, "it has no ready task now"
        return
    elif effect.ready_after and service.id not in simulation.outages:
        _set_outcome_without_outage(simulation, service, effect, volumes)
        return
    elif runs := bool(effect.ready_after):
        _set_outcome_after_replacement(simulation, service, effect)
    for volume in volumes:
        if runs or volume.outcome != LOSES_DATA:
            inherit(effect, volume)
    if not runs and all(each.outcome == LOSES_DATA for each in volumes):  # so no volume is the cause
        effect.outcome = NEEDS_PERSON
        effect.reason, effect.advice = _reason_and_advice_for_no_ready_task(simulation, service, problem)


def _set_outcome_without_outage(
    simulation: Simulation, service: types.Service, effect: Effect, volumes: Sequence[Effect]
) -> None:
    """Sets the outcome, reason and advice in `effect` for a service that kept a ready task throughout the simulation.

    In `volumes`, the effects on the service's lost volumes, the outcome NEEDS_PERSON becomes UNKNOWN."""
    if effect.ready_after < effect.ready_before:
        effect.reason = f"it would keep {effect.ready_after} of {effect.ready_before} tasks"
    if volumes:
        effect.outcome, effect.reason = (
            UNKNOWN,
            "some tasks would keep running, but data may be lost unless the service replicates it to those tasks",
        )
        for volume in volumes:
            if volume.outcome == NEEDS_PERSON:  # a copy could harm a database that replicates itself
                volume.outcome, volume.advice = UNKNOWN, ""
                volume.reason = f"the other tasks of {effect.name} may have the same data"
    elif effect.reason and not simulation.has_quorum:
        effect.outcome, effect.advice = UNKNOWN, MORE_MANAGERS
        effect.reason += ", but no manager would take the lost tasks out of the load balancers"
    elif hold := find_drain_block(simulation.after, service, simulation.now, simulation.node_ids):
        effect.reason, effect.advice = hold
        effect.is_left_running = True
    elif hold := find_lasting_block(simulation.after, service, simulation.now):
        effect.reason, effect.advice = hold


def _set_outcome_after_replacement(simulation: Simulation, service: types.Service, effect: Effect) -> None:
    effect.outcome, effect.reason = RETURNS, "its tasks would start on another node"
    effect.seconds = ceil(round(simulation.outages[service.id], 3))
    for mount in service.spec.task.container.mounts:
        if mount.type == types.MOUNT_TYPE_BIND:
            effect.outcome, effect.reason = (
                UNKNOWN,
                f"its bind mount {mount.source} may have different files on the new host",
            )


def _reason_and_advice_for_no_ready_task(
    simulation: Simulation, service: types.Service, problem: str
) -> tuple[str, str]:
    """Returns the reason why the service would have no ready task, and advice on how to avoid that outage."""
    if not simulation.has_quorum:
        return "the managers would have no quorum", MORE_MANAGERS
    if image := missing_image(simulation.after, service.spec.task):
        return f"no other node has its image {image}", f"{swarmctl('status')} says why the image has no second copy"
    return problem or "no other node can run it", swarmctl("service explain {}", service.spec.name)


def _propagate_effects_to_clients(
    snapshot: Snapshot, services: Sequence[types.Service], effects: Mapping[str, Effect]
) -> None:
    """Passes the effects on services on to their clients. The loop ends, because effects only get worse."""
    affected = [each for each in services if effects[each.spec.name].outcome != UNAFFECTED]
    dependents: dict[str, list[types.Service]] = {}
    for service in services:
        for on in service.spec.depends_on:
            dependents.setdefault(on.service, []).append(service)
    guesser = _ClientGuesser(snapshot, services)
    while affected:
        needed = affected.pop()
        if is_job(needed.spec):
            continue  # running tasks no longer need it
        known = _known_clients(snapshot, dependents, needed)
        follow = inherit if known else _worsen_effect_on_possible_client
        for client in known or guesser.possible_clients(needed, effects[needed.spec.name]):
            effect = effects.get(client.spec.name)
            is_active = effect is not None and (effect.ready_before or client.spec.schedule.cron)
            if effect is not None and is_active and follow(effect, effects[needed.spec.name]):
                affected.append(client)


def _known_clients(
    snapshot: Snapshot, dependents: Mapping[str, Sequence[types.Service]], needed: types.Service
) -> list[types.Service]:
    """The services that depend on `needed` or have its address in their settings.

    If such a client is a job, such as a migration, the services that depend on the job are included too."""
    direct = [*dependents.get(needed.spec.name, ()), *clients_of(snapshot, needed)]
    return [*direct, *(other for each in direct if is_job(each.spec) for other in dependents.get(each.spec.name, ()))]


class _ClientGuesser:
    """Groups services by stack and network, to guess the clients of a service that has no known ones."""

    def __init__(self, snapshot: Snapshot, services: Sequence[types.Service]) -> None:
        self._snapshot = snapshot
        self._services_by_network: dict[tuple[str, str], list[types.Service]] = {}
        self._yielded: set[tuple[tuple[str, str], str]] = set()  # with the outcome of the cause
        for service in services:
            for place in self._stack_networks(service):
                self._services_by_network.setdefault(place, []).append(service)

    def possible_clients(self, needed: types.Service, cause: Effect) -> Iterator[types.Service]:
        """Yields the services that may be clients of `needed`: those in its stack that share a network with it.

        This guess is made only if `needed` listens on a port but is not public, because it then presumably has a client in
        the swarm. The services of a network are yielded only once for each outcome, because a repetition changes nothing."""
        if needed.spec.routes or needed.spec.ports or not client_ports_of_service(self._snapshot, needed):
            return
        for place in self._stack_networks(needed):
            if (place, cause.outcome) not in self._yielded:
                self._yielded.add((place, cause.outcome))
                yield from self._services_by_network[place]

    @staticmethod
    def _stack_networks(service: types.Service) -> list[tuple[str, str]]:
        stack = service.spec.labels.get(STACK_LABEL)
        return [(stack, each.network) for each in service.spec.task.networks] if stack else []


def _worsen_effect_on_possible_client(effect: Effect, cause: Effect) -> bool:
    """Worsens the effect on a service that may depend on the service of `cause`. Returns whether it changed `effect`.

    The new outcome is never worse than that of the cause."""
    if effect.outcome not in (UNAFFECTED, RETURNS) or rank(effect) <= rank(cause):
        return False
    if cause.outcome == RETURNS:
        effect.outcome, effect.seconds = RETURNS, cause.seconds
        effect.reason = f"it would keep running, but may need the service {cause.name}"
    else:
        effect.outcome, effect.reason = UNKNOWN, f"it may need the service {cause.name}"
    effect.advice = f"add {cause.name} to `depends_on` of each service that needs it"
    return True
