"""Decides which checks a new task must pass before it replaces another: open ports, and responses on its routes. Pure.
`agent.tasks.readiness` runs the checks."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

from swarm.basics.names import STACK_LABEL
from swarm.rules.routing import routed_service, task_port
from swarm.rules.task_causes import is_silent
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.roles import DATABASE_PORTS
from swarm.v1.proxy_pb2 import RoutedService
from swarm.v1.routes_pb2 import ROUTE_PROTOCOL_H2C, Route
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Expectation, Node, RouteCheck, Service, Task

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.pods import sidecars_of
from orchestrator.core.services.update_defaults import (
    clients_of,
    has_safe_updates,
    has_separately_updated_sidecar,
    serving_task,
    swarm_has_safe_updates,
)
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_serving
from orchestrator.core.store.task_table import slot_key

MAX_ROUTE_CHECKS = 8  # each task stores them


def build_route_check(route: Route, port: int) -> RouteCheck:
    """Describes the HTTP request that tests whether a task answers for this route on this port."""
    return RouteCheck(
        host=route.domain.replace("*", "swarm-check"),
        path=route.path,
        strip_path=route.strip_path,
        h2c=route.protocol == ROUTE_PROTOCOL_H2C,
        port=port,
    )


@dataclass
class ReadinessPlanner:
    """Decides, for one snapshot, which readiness checks a service's new tasks must pass before they replace others."""

    snapshot: Snapshot
    service: Service

    def add_checks_to(self, new: Task) -> Task:
        """Writes the checks that the task must pass into `new.expected`, and returns the task."""
        if (
            self._needs_checks
            and (expected := self._checks_for(new)).ByteSize()
            and not self._may_sidecar_start_late(new)
        ):
            new.expected.CopyFrom(expected)
        if self._must_open_route_ports:
            new.expected.awaits_routes = True
        elif (
            not new.expected.ports
            and (suspect := self._predecessor_on_silent_node(new))
            and not self._may_sidecar_start_late(new)
        ):
            new.expected.ports.extend(suspect.status.open_ports)
        return new

    def _predecessor_on_silent_node(self, new: Task) -> Task | None:
        """The slot's serving task on a node that has stopped sending heartbeats, if any.

        That task may still work, so the new task must open the same ports before it replaces it."""
        if new.opens_slot or not has_safe_updates(self.snapshot, self.service.spec):
            return None
        tasks, nodes = self.snapshot.tasks.in_slot(new.service_id, slot_key(new)), self.snapshot.nodes
        return next((task for task in tasks if is_serving(task) and is_silent(nodes.get(task.node_id) or Node())), None)

    def _checks_for(self, new: Task) -> Expectation:
        """The ports that the new task must open and the routes that it must answer, because earlier tasks did."""
        slot = () if new.opens_slot else self.snapshot.tasks.in_slot(new.service_id, slot_key(new))
        ran = [task for task in reversed(slot) if task.status.HasField("running_since")]
        same = next((task for task in ran if task.revision_id == new.revision_id), None)
        is_update = bool(slot) and same is None and slot[-1].revision_id != new.revision_id
        # A slow task is given up only for one that works, or once to fail its update.
        expected = Expectation(has_deadline=new.canary or is_update or any(map(self._serves_on_live_node, slot)))
        model = same or next(iter(ran), None) or self._serving_task
        if self._must_open_predecessor_ports and model is not None:
            expected.ports.extend(model.status.open_ports)
            if is_update and DATABASE_PORTS.isdisjoint(expected.ports):
                expected.front_id = self._frontend_service_id
        if model is None and not is_update:
            expected.ports.extend(self._ports_in_original_stack)
        expected.is_first = self._is_public_with_safe_updates and same is None and self._serving_task is None
        if self._must_answer_on_routes:
            others = (*reversed(slot), self._serving_task) if new.canary or is_update else reversed(slot)
            earlier = (task for task in others if task and task.revision_id != new.revision_id)
            old = next(filter(self._serves_on_live_node, earlier), None)
            if old is not None:
                expected.route_checks.extend(islice(self._route_checks_against_old_task(new, old), MAX_ROUTE_CHECKS))
        return expected

    def _route_checks_against_old_task(self, new: Task, old: Task) -> Iterator[RouteCheck]:
        for route in self.service.spec.routes:
            port, old_port = (task_port(self._routed_service, route, task.revision_id) for task in (new, old))
            if port and old_port and not route.redirect:
                check = build_route_check(route, port)
                check.old_revision_id, check.old_port = old.revision_id, old_port
                yield check

    def _serves_on_live_node(self, task: Task) -> bool:
        node = self.snapshot.nodes.get(task.node_id)
        return is_serving(task) and node is not None and node.status.state != NODE_STATE_DOWN

    @cached_property
    def _needs_checks(self) -> bool:
        has_reason = (
            self._must_open_predecessor_ports
            or self._must_open_route_ports
            or self._has_readiness_check
            or self._ports_in_original_stack
        )
        return not is_job(self.service.spec) and bool(has_reason)

    @cached_property
    def _ports_in_original_stack(self) -> list[int]:
        """If this service is part of a rehearsal, the ports that its counterpart in the original stack has open.

        A rehearsal tries a release on a clone of the stack. The clone's first task must open the same ports, so that no
        migration runs against a database that is still recovering. Empty outside a rehearsal, and if the service has a
        readiness check."""
        name, stack = self.service.spec.name, self.service.spec.labels.get(STACK_LABEL, "")
        clone = stored_stack_or_empty(self.snapshot, stack).copy
        if not clone.rehearsal_id or self._has_readiness_check:
            return []
        original = self.snapshot.services.by_name(clone.source + name.removeprefix(stack)) or Service()
        return list((serving_task(self.snapshot, original) or Task()).status.open_ports)

    @cached_property
    def _has_readiness_check(self) -> bool:
        return bool(self.service.spec.task.container.readiness.ByteSize())

    @cached_property
    def _must_open_route_ports(self) -> bool:
        """Whether a new task must listen on the target ports of the service's routes before it is ready.

        It must if the swarm has safe updates on, or the service has a readiness check or a start timeout. A service
        that was created with Docker's CLI is no exception: Docker has no routes, so there is no Docker default to
        preserve."""
        spec = self.service.spec
        asks = self._has_readiness_check or spec.task.container.HasField("start_timeout")
        return bool(spec.routes) and (asks or swarm_has_safe_updates(self.snapshot))

    @cached_property
    def _must_open_predecessor_ports(self) -> bool:
        spec = self.service.spec
        return not spec.routes and has_safe_updates(self.snapshot, spec)

    @cached_property
    def _must_answer_on_routes(self) -> bool:
        spec = self.service.spec
        return bool(spec.routes) and not spec.no_route_check and has_safe_updates(self.snapshot, spec)

    @cached_property
    def _routed_service(self) -> RoutedService:
        return routed_service(self.service, self.snapshot.revisions.of_service(self.service.id))

    @cached_property
    def _is_public_with_safe_updates(self) -> bool:
        spec = self.service.spec
        has_entrance = bool(spec.routes or (spec.ports and STACK_LABEL in spec.labels))
        return has_entrance and has_safe_updates(self.snapshot, spec)

    @cached_property
    def _has_sidecar_outside_pod(self) -> bool:
        return has_separately_updated_sidecar(self.snapshot, self.service)

    def _may_sidecar_start_late(self, new: Task) -> bool:
        """Whether a sidecar may start later than the new task, so that some ports may open late."""
        return self._has_sidecar_outside_pod or len(new.sidecars) < len(sidecars_of(self.snapshot, self.service.id))

    @cached_property
    def _serving_task(self) -> Task | None:
        _, healthy = self.snapshot.tasks.count_running_and_healthy(self.service.id)
        return serving_task(self.snapshot, self.service) if healthy else None

    @cached_property
    def _frontend_service_id(self) -> str:
        """The id of a service with routes that calls this one, such as an nginx in front of it. Empty if there is none."""
        return min((each.id for each in clients_of(self.snapshot, self.service) if each.spec.routes), default="")
