"""Preempts tasks with low `priority`, such as those of cloned stacks. They must never keep another task off a node. Pure.

The scheduler ignores their reservations of CPUs and memory, because these tasks get only spare CPU time and memory
(`agent.runtime.order`). GPUs and other generic resources cannot be divided that way. So tasks with low priority are placed
last, and are stopped if another task needs their generic resources.
"""

from collections.abc import Iterable
from dataclasses import replace

from swarm.v1.types_pb2 import Task

from orchestrator.core.queries.node_filters import NodeRequirements, Refusals
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live


def tasks_to_preempt(snapshot: Snapshot, task: Task, demand: NodeRequirements, nodes: Iterable[NodeTally]) -> list[str]:
    """The ids of the tasks with low priority that must stop, so that `task` fits on one of the nodes."""
    if not demand.resources.generic or has_low_priority(snapshot, task.service_name):
        return []
    for found in nodes:
        if demand.why_node_is_unsuitable(found.node, Refusals()):
            continue
        wanted = {found.offered_generic_resources(each.kind).kind for each in demand.resources.generic}
        held, leaving = list(found.held), []
        for other in sorted(
            snapshot.tasks.with_ports_or_generic_resources(found.node.id), key=lambda each: (is_live(each), each.id)
        ):
            freed = [each for each in other.resources if each.count and each.kind in wanted]
            if freed and has_low_priority(snapshot, other.service_name):
                leaving.append(other)
                for each in freed:
                    held.remove(each)
                if not demand.why_node_has_no_room(replace(found, held=held), task, Refusals()):
                    return [each.id for each in leaving if is_live(each)]
    return []
