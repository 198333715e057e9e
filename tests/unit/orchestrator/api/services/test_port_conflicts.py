"""A service says on which nodes another program has its published port."""

from swarm.v1 import types_pb2 as types

from orchestrator.api.services.port_conflicts import notices
from orchestrator.core.store import Update, copy_of
from tests.support.managers.api import Api


async def test_a_notice_lasts_as_long_as_the_node_reports_the_conflict() -> None:
    api = await Api().start()
    service = types.Service(published_ports=[types.PortConfig(published_port=80)])

    found = []
    for ports in ([80], [81], []):
        node = copy_of(api.snapshot.nodes["m1"])
        del node.description.port_conflicts[:]
        node.description.port_conflicts.extend(types.PortConflict(port=port, program="nginx") for port in ports)
        await api.transactions.commit([Update(node)])
        found.append(list(notices(api.snapshot, service)))

    assert found == [['port 80/tcp of node "host1" does not lead to the service: nginx uses it'], [], []]
