"""The states of swarms whose metrics and dashboards are tested."""

import time

from swarm.basics.names import PROMETHEUS_SERVICE, STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.identity.authority import RootAuthority
from orchestrator.core.queries.scraping import PORT_LABEL
from orchestrator.core.store import Snapshot, Update, copy_of
from tests.support.managers.dispatcher_worlds import World
from tests.support.snapshots.findings import node, swarm

STACKS = {"shop_web": "shop", "shop.db": "shop", "shopxdb": "", "blog_web": "blog"}  # by service
REMOVED = "shopxdb"


def state(*labelled: str) -> Snapshot:
    services = [
        types.Service(id=name, spec=types.ServiceSpec(name=name, labels={STACK_LABEL: stack} if stack else {}))
        for name, stack in {**STACKS, PROMETHEUS_SERVICE: ""}.items()
        if name != REMOVED
    ]
    tasks = [
        types.Task(id=f"t-{each.id}", service_id=each.id, service_name=each.id, slot=1, node_id="m1")
        for each in services
    ]
    for task in tasks:
        task.desired_state = types.TASK_STATE_RUNNING
        task.status.state = (
            types.TASK_STATE_RUNNING if task.service_id == PROMETHEUS_SERVICE else types.TASK_STATE_FAILED
        )
        task.status.recorded_at.GetCurrentTime()
    for each in services:
        if each.id in labelled:
            each.spec.labels[PORT_LABEL] = "9100"
    return swarm(node("m1"), *services, *tasks, *(Team(id=name, spec=TeamSpec(name=name)) for name in ("shop", "blog")))


async def cluster(nodes: int) -> World:
    """A cluster with a real CA, whose certificate the metrics read."""
    world = World()
    snapshot = await world.initialize(nodes)
    assert snapshot.cluster is not None
    initialized = copy_of(snapshot.cluster)
    initialized.ca.certificate_pem = RootAuthority.create("c1", time.time()).certificate_pem
    await world.commit(Update(initialized))
    return world
