"""`docker buildx du` and `docker buildx prune`."""

import time

from swarm.basics.clock import timestamp
from swarm.buildkit.control_pb2 import DiskUsageRequest, PruneRequest, UsageRecord
from swarm.v1.build_cache_pb2 import BuildCacheRecord, ListBuildCacheRequest, PruneBuildCacheRequest

from orchestrator.docker.build_cache import chosen, filters_of
from orchestrator.docker_api.remote import LocalDaemon

PRUNE_TIMEOUT = 300.0  # seconds


async def usage(node: LocalDaemon, request: DiskUsageRequest) -> list[UsageRecord]:
    """Lists the entries of the build cache that pass the filters. Raises SwarmError."""
    filters = filters_of(request.filter)
    found = await node.images.ListBuildCache(ListBuildCacheRequest())
    return [_record(each) for each in chosen(found.records, filters)]


async def prune(node: LocalDaemon, request: PruneRequest) -> list[UsageRecord]:
    """Returns what was removed. Raises SwarmError."""
    filters = filters_of(request.filter)
    wanted = PruneBuildCacheRequest(
        all=request.all, keep_bytes=request.reservedSpace, ids=filters.get("id", ()), types=filters.get("type", ())
    )
    if request.keepDuration:
        wanted.until.CopyFrom(timestamp(time.time() - request.keepDuration / 1e9))
    return [_record(each) for each in (await node.images.PruneBuildCache(wanted, timeout=PRUNE_TIMEOUT)).records]


def _record(record: BuildCacheRecord) -> UsageRecord:
    return UsageRecord(
        ID=record.id,
        InUse=record.in_use,
        Size=record.size_bytes,
        CreatedAt=record.created_at,
        LastUsedAt=record.last_used_at,
        Description=record.description,
        RecordType=record.type,
        Shared=record.shared,
    )
