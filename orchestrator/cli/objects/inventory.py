"""Reads from the managers what `swarm upgrade` needs to name its changes."""

from contextlib import suppress

from swarm.basics.errors import DeadlineExceeded, Unavailable
from swarm.v1.control_pb2 import Filter, GetClusterRequest
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.cli.objects.volumes import all_volumes
from orchestrator.client.caller import Caller
from orchestrator.client.calls import listed, task_pages
from orchestrator.client.objects import list_objects
from orchestrator.client.teams import list_teams
from orchestrator.servers.upgrade.changes import Inventory, gains_read_back, gains_reserve


def read_inventory(managers: Caller[ControlStub]) -> Inventory:
    """Reads the swarm's settings and objects.

    It leaves out the lists that cannot matter, because they are long in a large swarm. Raises SwarmError."""
    spec = managers.call(lambda stub: stub.GetCluster, GetClusterRequest()).cluster.spec
    pages = task_pages(managers, [Filter(key="desired-state", value="running")]) if gains_reserve(spec) else ()
    return Inventory(
        spec,
        bool(list_teams(managers)),
        nodes=[node for page in listed(managers, lambda stub: stub.ListNodes) for node in page.nodes],
        services=[each.service for page in listed(managers, lambda stub: stub.ListServices) for each in page.services],
        tasks=[task for page in pages for task in page.tasks],
        backed_up=_backed_up(managers) if gains_read_back(spec) else {},
    )


def _backed_up(managers: Caller[ControlStub]) -> dict[str, int | None]:
    """The sizes of the volumes with backups, as their primary nodes measure them."""
    names = [volume.spec.name for volume in list_objects(managers, "volume") if volume.spec.backups.target]
    sizes = {}
    if names:
        with suppress(DeadlineExceeded, Unavailable):  # a missing figure must not stop an upgrade
            sizes = {
                volume.spec.name: each.size_bytes
                for volume in all_volumes(
                    managers, [Filter(key="name", value=name) for name in names], sizes=True, quiet=True
                )
                for each in volume.nodes
                if each.node_id == volume.home.node_id and each.HasField("size_bytes")
            }
    return {name: sizes.get(name) for name in names}
