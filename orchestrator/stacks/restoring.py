"""The stack to which a rollback returns.

As for a single service, a rollback never removes or changes a guard (`basic-auth`, `allow`). A route that returns has the
guards that it had last. A secret with users keeps its newest content, so that a removed user stays removed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import deepcopy

from swarm.specs.modes import is_job
from swarm.specs.route_guards import Prefix, RouteTable, changed_guards, has_guards_of, prefix_of, with_guards_of
from swarm.specs.routes import match_labels
from swarm.v1.routes_pb2 import Route
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.stacks.guards import placeholder
from orchestrator.stacks.model import Present, Stack


def restored_stack(target: Stack, history: Sequence[Stack], present: Present) -> tuple[Stack, list[Prefix]]:
    """`history` has all releases of the stack, oldest first, and then its present state.

    Also returns the requests that keep guards which `target` lacks."""
    stack, running = deepcopy(target), {name: each.spec for name, each in present.by_name("service").items()}
    for spec in stack.services:
        if spec.name in running:  # another value would replace tasks, and start scheduled jobs
            spec.task.force_update = running[spec.name].task.force_update
    for network in stack.networks:
        if stored := present.by_name("network").get(network.name):
            network.attachable = stored.spec.attachable  # standalone containers may use it by now
    kept = [*_keep_guards(stack, history, _table(running.values())), *_keep_routes(stack, running)]
    users = {route.basic_auth.name for each in (stack, *history) for spec in each.services for route in spec.routes}
    needed = {secret.name for secret in stack.secrets} | {
        route.basic_auth.name for spec in stack.services for route in spec.routes
    }
    newest = {secret.name: secret for each in history for secret in each.secrets if secret.name in users & needed}
    stack.secrets = list(({secret.name: secret for secret in stack.secrets} | newest).values())
    return stack, kept


def _keep_guards(stack: Stack, history: Sequence[Stack], table: RouteTable) -> list[Prefix]:
    last = {
        prefix_of(route): route
        for each in history
        for spec in each.services
        for route in spec.routes
        if not route.redirect
    }
    kept = []
    for spec in stack.services:
        for route in (route for route in spec.routes if not route.redirect):
            prefix = prefix_of(route)
            guarded = with_guards_of(with_guards_of(route, last.get(prefix, route)), table.serving(prefix) or Route())
            if guarded.basic_auth.name:
                guarded.basic_auth.id = ""  # the newest users
            if not has_guards_of(route, guarded):
                kept.append(prefix)
            route.CopyFrom(guarded)
        match_labels(spec.routes)
    return kept


def _keep_routes(stack: Stack, running: dict[str, ServiceSpec]) -> list[Prefix]:
    """Keeps the guarded routes whose requests would otherwise fall to a wider route with other guards."""
    others, before = [spec for spec in running.values() if not stack.owns(spec)], _table(running.values())
    kept = []
    while exposed := next(changed_guards(before, _table([*others, *stack.services])), None):
        prefix, guarded, _ = exposed
        owner = next(spec for spec in running.values() if guarded in spec.routes)
        candidates = [spec for spec in stack.services if not is_job(spec)]
        holder = max(candidates, key=lambda spec: (spec.name == owner.name, bool(spec.routes)), default=None)
        if holder is None:
            stack.services.append(deepcopy(owner))
        else:
            holder.routes.append(placeholder(running.get(holder.name, ServiceSpec()), prefix, guarded))
        kept.append(prefix)
    return kept


def _table(specs: Iterable[ServiceSpec]) -> RouteTable:
    return RouteTable(route for spec in specs for route in spec.routes)
