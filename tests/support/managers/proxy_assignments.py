"""Services with routes, and what the dispatcher sends to the proxies of three nodes."""

from typing import Any

from swarm.basics.packing import unpacked
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import Route
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteCertificateSpec

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from tests.support.managers.dispatcher_worlds import BACK, World, complete, node, service

NODES = ("n1", "n2", "n3")


class Swarm:
    """The manager n1 and the workers n2 and n3, with the mirrors that their agents build from the differences."""

    async def start(self) -> Swarm:
        self.world = World()
        await self.world.initialize(0)
        nodes = [node(number, manager=number == 1) for number in (1, 2, 3)]
        self.mirrors = AssignmentTracker(await self.world.commit(*map(Create, nodes)))
        self.agents = {node_id: complete(self.mirrors, node_id) for node_id in NODES}
        _, self._watch = self.world.store.watch()
        return self

    @property
    def snapshot(self) -> Snapshot:
        return self.world.store.snapshot()

    async def commit(self, *changes: Change) -> AssignmentDiff:
        await self.world.commit(*changes)
        events = self._watch.take()
        assert events is not None and events.changes is not None
        diff = self.mirrors.apply(events.snapshot, [(change.kind, change.id) for change in events.changes])
        assert diff is not None
        fresh = AssignmentTracker(events.snapshot)
        for node_id, agent in self.agents.items():
            agent.take(
                wire.serialize_manager_messages(
                    diff.changes_for_node(node_id).values(), epoch=1, index=diff.index, complete=False
                )
            )
            assert agent.objects == complete(self.mirrors, node_id).objects == complete(fresh, node_id).objects
        return diff

    def held(self, node_id: str) -> dict[str, Any]:
        """The objects of other kinds than tasks and networks, by id."""
        carriers = [each for each in self.agents[node_id].objects.values() if each.HasField("other")]
        assert all(each.memory_only for each in carriers)
        found: list[Any] = [unpacked(each.other) for each in carriers]
        return {each.id: each for each in found}

    def select(self, *constraints: str) -> Change:
        assert self.snapshot.cluster is not None
        cluster = copy_of(self.snapshot.cluster)
        cluster.spec.proxy.constraints[:] = constraints
        return Update(cluster)


def routed(service_id: str, *routes: Route) -> types.Service:
    made = service(service_id, BACK)
    made.spec.routes.extend(routes)
    return made


def certificate(id_: str, name: str, *, in_use: bool = True) -> SiteCertificate:
    return SiteCertificate(id=id_, spec=SiteCertificateSpec(name=name), private_key_pem=b"key", in_use=in_use)
