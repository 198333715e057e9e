"""A store in which the plans of deployments are carried out."""

import random
from collections.abc import Sequence
from typing import Any

from swarm.basics.ids import id_source
from swarm.basics.packing import packed
from swarm.v1 import control_pb2 as control

from orchestrator.core import store
from orchestrator.core.objects import networks, plain
from orchestrator.core.services import changes as services
from orchestrator.core.services.closed_paths import close_protected_paths
from orchestrator.core.services.routes import plan_route_removal_from_stack_siblings
from orchestrator.core.store import kinds
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import Create, DropRoutes, Remove, StackPlan, Step, Update, Vacate, merged, plan
from tests.support.stacks.compose import stack

KINDS = {
    "network": kinds.NETWORK,
    "volume": kinds.VOLUME,
    "secret": kinds.SECRET,
    "config": kinds.CONFIG,
    "service": kinds.SERVICE,
}


class Swarm:
    """A store without nodes: removed services are gone at once, and a network has its subnet at once."""

    def __init__(self, *files: str) -> None:
        self.snapshot = store.Store().snapshot()
        self._ids = id_source(random.Random(1))
        for text in files:
            self.deploy(stack(text))

    def current(self, wanted: Stack) -> CurrentObjects:
        def newest(kind: str) -> list[Any]:
            table = self.snapshot.table(KINDS[kind])
            return sorted((one for one in table if not table.is_outdated(one)), key=lambda one: one.spec.name)

        same = {
            (kind, spec.name)
            for kind in ("secret", "config")
            for spec in wanted.specs(kind)
            if any((one.spec.name, one.spec.data) == (spec.name, spec.data) for one in newest(kind))
        }
        return CurrentObjects(**{f"{kind}s": newest(kind) for kind in KINDS}, same_content=same)

    def plan(self, wanted: Stack | str, *, prune: bool = False) -> StackPlan:
        wanted = stack(wanted) if isinstance(wanted, str) else wanted
        return plan(wanted, self.current(wanted), prune=prune)

    def deploy(self, wanted: Stack, *, prune: bool = False) -> None:
        planned = self.plan(wanted, prune=prune)
        assert not planned.refusals
        self.execute([*planned.steps, *planned.pruned])

    def execute(self, steps: Sequence[Step], *, compare: bool = True) -> None:
        for step in steps:
            if isinstance(step, Create | Update) and step.taken:
                self.snapshot = self.snapshot.with_changes(
                    plan_route_removal_from_stack_siblings(self.snapshot, step.spec)
                )
            changes = self._changes(step)
            if compare and isinstance(step, Update):
                assert bool(changes) == step.is_change, f"the plan and the managers disagree about {step}"
            self.snapshot = self.snapshot.with_changes(changes)

    def _changes(self, step: Step) -> list[store.Change]:
        snapshot, kind, ids = self.snapshot, KINDS[step.kind], self._ids
        if isinstance(step, DropRoutes):
            stored = snapshot.services.by_name(step.name)
            return services.update_service(
                snapshot, stored, step.applied_to(stored.spec), stored.meta.version, ids=ids
            ).changes
        stored = None if isinstance(step, Create) else snapshot.table(kind)[step.stored.id]
        match step:
            case Create(kind="network"):
                changes = networks.create_network(snapshot, step.spec, ids=ids)
                changes[0].object.subnet = step.spec.subnet
            case Create(kind="service"):
                changes = services.create_service(snapshot, step.spec, ids=ids).changes
            case Create():
                changes = plain.create_object(snapshot, kind, packed(step.spec), ids=ids)
            case Update(kind="service") | Vacate():
                spec = step.applied_to(stored.spec) if isinstance(step, Vacate) else merged(step.spec, stored.spec)
                changes = services.update_service(snapshot, stored, spec, stored.meta.version, ids=ids).changes
            case Update():
                request = control.UpdateObjectRequest(
                    reference=stored.id, spec=packed(step.spec), version=stored.meta.version
                )
                changes = plain.update_object(snapshot, kind, request, ids=ids)
            case Remove(kind="service"):
                changes = [store.Remove(kind, stored.id), *close_protected_paths(snapshot, stored)]
            case Remove(kind="network"):
                changes = networks.remove_network(snapshot, stored)
            case Remove():
                changes = plain.remove_object(snapshot, kind, stored)
        return changes
