"""Decides which services are so large that each node gets only a few of their endpoints, a *sample*.

A *group* is the endpoints of one service on one network. Each manager decides by itself, and they need not agree.
"""

import logging
import os
from typing import NamedTuple

from swarm.specs.scheduling.modes import current_replicas

from orchestrator.core.dispatcher.assignments.networks import NetworkGroup
from orchestrator.core.store import Snapshot

log = logging.getLogger(__name__)

VARIABLE = "SWARM_LARGE_ABOVE"  # NODES,TASKS
SHORTEST_PREFIX = 16  # a host that holds samples has kernel entries for every address of the subnet


class LargeServiceThreshold(NamedTuple):
    """A service is large if the swarm has more than `nodes` nodes and the service has more than `tasks` tasks."""

    nodes: int = 100
    tasks: int = 64

    @classmethod
    def configured(cls) -> LargeServiceThreshold:
        """The limits from the environment variable SWARM_LARGE_ABOVE, or else the defaults."""
        text = os.environ.get(VARIABLE, "")
        nodes, _, tasks = text.partition(",")
        if nodes.isdecimal() and tasks.isdecimal():
            return cls(int(nodes), int(tasks))
        if text:
            log.warning(
                "the environment variable %s=%s is invalid and ignored; write it as NODES,TASKS, for example 100,64",
                VARIABLE,
                text,
            )
        return cls()

    def task_count_if_large(self, snapshot: Snapshot, group: NetworkGroup) -> int:
        """The number of tasks if the service is so large that nodes get only samples of its endpoints, or else 0.

        A large service stays large down to half of the threshold, so that updates do not switch it back and forth.
        """
        network = snapshot.networks.get(group.network_id)
        if len(snapshot.nodes) <= self.nodes or network is None:
            return 0
        if group.named:  # a resolver could not know which service to request
            return 0
        if int(network.subnet.partition("/")[2] or 0) < SHORTEST_PREFIX:
            return 0
        tasks = max(len(group.endpoints.fragments), _task_count_in_spec(snapshot, group.service_id))
        return tasks if tasks > (self.tasks // 2 if group.large else self.tasks) else 0


def _task_count_in_spec(snapshot: Snapshot, service_id: str) -> int:
    """The number of tasks that the service's spec asks for, or 0 if the spec does not say.

    Because this number is known in advance, most large services are recognized as soon as their first task exists.
    """
    service = snapshot.services.get(service_id)
    if service is None:
        return 0
    if service.spec.mode.HasField("global") and not service.spec.task.placement.constraints:
        return len(snapshot.nodes)
    return current_replicas(service)
