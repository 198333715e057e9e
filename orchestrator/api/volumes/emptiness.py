"""Asks the nodes which volumes have no files right now."""

import asyncio
from collections.abc import Iterable

from swarm.rpc import reads
from swarm.specs.storage.replacements import volume_of
from swarm.v1.node_pb2 import FindNodeVolumeRequest, FindNodeVolumeResponse

from orchestrator.api.nodes.reads import AgentReader
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.contents import trusted_nodes_reporting_volume
from orchestrator.core.volumes.emptying import VolumeReplacement
from orchestrator.core.volumes.usage import tasks_by_node_and_volume

TIMEOUT = 5.0  # seconds for a node's response
MAX_ASKED = 100  # volumes; further ones count as having files


async def empty_volumes(agents: AgentReader, snapshot: Snapshot, replacements: Iterable[VolumeReplacement]) -> set[str]:
    """The old and new volumes and subpaths that all their nodes confirm as empty."""
    places = {place for each in replacements for place in (each.old, each.new)}
    names = sorted(places.union(map(volume_of, places)))[:MAX_ASKED]
    used = tasks_by_node_and_volume(snapshot) if names else {}

    async def is_empty(place: str) -> bool:
        name, _, subpath = place.partition("/")
        ids = {node.id for node in trusted_nodes_reporting_volume(snapshot, name)} | {
            id_ for id_, volume in used if volume == name
        }
        requests = [(snapshot.nodes[id_], FindNodeVolumeRequest(name=name, subpath=subpath)) for id_ in ids]
        answers, missing = await agents.read(reads.FIND_VOLUME, requests, TIMEOUT) if ids else ([], [])
        confirmed = (isinstance(each, FindNodeVolumeResponse) and each.is_empty for _, each in answers)
        return bool(answers) and not missing and all(confirmed)

    results = await asyncio.gather(*map(is_empty, names))
    return {name for name, result in zip(names, results, strict=True) if result}
