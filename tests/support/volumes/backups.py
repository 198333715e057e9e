"""Builds the record of a backup, and waits for the attempt at one."""

import asyncio

from swarm.basics.clock import timestamp
from swarm.specs.storage.backup_sets import as_tags
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Backup
from swarm.v1.types_pb2 import BackupSet

from tests.support.managers.dispatcher_worlds import World


async def served(world: World, requested: int) -> types.Cluster:
    """The cluster, once the attempt for this request is recorded."""
    with world.store.changes() as watch:
        async with asyncio.timeout(120):
            while (cluster := world.store.snapshot().cluster) is None or cluster.backup.served != requested:
                await watch.next()
    return cluster


def backup(at: int, *volumes: str, is_partial: bool = False) -> Backup:
    """Without volumes, it is from before feature level 9."""
    label = BackupSet(at=timestamp(at), volumes=volumes, is_partial=is_partial)
    return Backup(id=str(at), contents_at=label.at, tags=as_tags(label) if volumes else ["contents=AA=="])
