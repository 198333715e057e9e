"""Forecasts the effect on each domain. A domain needs a reachable proxy, and the services of its routes.

An *effect* says what would happen to one object if the simulated nodes were lost. A *proxy* is the swarm's reverse proxy.
"""

from collections.abc import Sequence

from swarm.rules.forecast_outcomes import NEEDS_PERSON, RETURNS, UNAFFECTED, UNKNOWN, inherit
from swarm.text.advice import swarmctl
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Effect

from orchestrator.core.queries.floating import floating_address_election_settings, why_cannot_hold_floating_address
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.features.findings.routes.proxies import command_to_choose_proxies
from orchestrator.features.forecast.simulation import Simulation
from orchestrator.features.forecast.volumes import MORE_MANAGERS
from orchestrator.features.https.records import managed_dns_names


def domain_effects(
    simulation: Simulation, services: Sequence[types.Service], effects: Sequence[Effect]
) -> list[Effect]:
    of_services = {each.name: each for each in effects if each.type == "service"}
    outcome, reason, advice = _proxy_outcome_reason_and_advice(simulation)
    domains: dict[str, Effect] = {}
    for service in services:
        for route in service.spec.routes:
            new = Effect(type="domain", name=route.domain, outcome=outcome, reason=reason, advice=advice)
            effect = domains.setdefault(route.domain, new)
            if not route.redirect:
                inherit(effect, of_services[service.spec.name])
    return list(domains.values())


def _proxy_outcome_reason_and_advice(simulation: Simulation) -> tuple[str, str, str]:
    """Whether visitors still reach a proxy: the outcome, the reason and the advice."""
    lost = [node for node in proxy_nodes(simulation.before) if simulation.is_lost(node.id)]
    left = [node for node in proxy_nodes(simulation.after) if node.status.state != types.NODE_STATE_DOWN]
    floats = floating_address_election_settings(simulation.before) is not None
    if not left or (floats and all(map(why_cannot_hold_floating_address, left))):
        return (
            NEEDS_PERSON,
            "no proxy node would be left to serve it",
            f"let more nodes be proxies: {command_to_choose_proxies(simulation.before)}",
        )
    if any(node.description.proxy_addresses for node in lost):
        return RETURNS, "the floating address would move", ""
    if lost and managed_dns_names(simulation.before):
        if simulation.has_quorum:
            return RETURNS, "its DNS records would change, which clients notice after their TTL", ""
        return NEEDS_PERSON, "no manager would change its DNS records", MORE_MANAGERS
    if lost and not floats:
        reason = "its DNS records or your load balancer may lead to the lost proxy"
        return UNKNOWN, reason, swarmctl("swarm update --proxy-address ADDRESS")
    return UNAFFECTED, "", ""
