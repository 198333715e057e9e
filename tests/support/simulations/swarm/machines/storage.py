"""The target of backups, and a stand-in for restic. It removes no old backups; `tests/integration` does that with restic."""

import asyncio
import shutil
from collections import defaultdict

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition
from swarm.v1.control_pb2 import Backup

STEP = (0.1, 3.0)  # seconds for a command


class Storage:
    def __init__(self, directory, rng):
        self.directory, self._rng = directory, rng
        self.backups = defaultdict(list)  # by volume; the swarm's state has the empty name
        self.broken = set()  # volumes whose repositories fail

    async def reach(self, volume):
        await asyncio.sleep(self._rng.uniform(*STEP))
        if volume in self.broken:
            raise FailedPrecondition("/backups: permission denied")

    def path(self, backup):
        return self.directory / backup.id


class Restic:
    def __init__(self, storage, repository):
        self._storage, self._volume = storage, repository.volume

    async def prepare(self):
        await self._storage.reach(self._volume)

    async def remove_old(self, cache=None):
        await self.prepare()

    async def back_up(self, path, at, tags=(), beside=()):
        await self.prepare()
        number = sum(map(len, self._storage.backups.values()))
        made = Backup(id=f"{number:08x}", contents_at=timestamp(int(at)), tags=tags)
        shutil.copytree(path.parent, self._storage.path(made))
        self._storage.backups[self._volume].append(made)
        return made

    async def backups(self):
        await self.prepare()
        return list(self._storage.backups[self._volume])

    async def restore(self, backup_id, directory):
        await self.prepare()
        shutil.copytree(self._storage.path(Backup(id=backup_id)), directory, dirs_exist_ok=True)
