"""What the swarm needs to remember about this node's images. Each is a small file, so it is known right after a restart."""

import asyncio
import json
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from swarm.basics.errors import SwarmError
from swarm.builds.limits import DEPLOY_TIMEOUT
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable
from swarm.specs.images.references import repository_of

from agent.host.disk import disk_error, text_or_empty

log = logging.getLogger(__name__)


class Holds:
    """The images that this node keeps for the swarm, by hexadecimal id.

    Nothing removes the `used` ones. The `published` ones include them; the others go only if a user asks for it.
    The `expendable` ones also go if the disk fills. Only the managers know these, so there are none after a restart.
    The `awaited` ones belong to deployments that are not submitted yet. They go only if a user names them.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._held: dict[str, bool] = _read(path)  # id → whether it is used
        self._is_saved = True
        self.writes = 0  # also failed ones, which the next `replace` repeats
        self._expendable: set[str] = set()
        self._awaited: dict[str, float] = {}  # id → until when, as wall-clock time

    @property
    def used(self) -> set[str]:
        return {id_ for id_, used in self._held.items() if used}

    @property
    def published(self) -> set[str]:
        return set(self._held)

    @property
    def needed(self) -> set[str]:
        return self.used | (self.published - self._expendable)

    @property
    def awaited(self) -> set[str]:
        return {id_ for id_, until in self._awaited.items() if time.time() < until}

    def await_deployment(self, image_id: str, built_at: float) -> None:
        """Holds an image until the swarm uses it, or its deployment must have failed. `built_at` is a wall-clock time."""
        if not self._held.get(image_id):
            until = max(built_at + DEPLOY_TIMEOUT, self._awaited.get(image_id, 0.0))
            self._awaited = self._awaited | {image_id: until}  # another thread may read it

    def replace(self, used: Iterable[str], published: Iterable[str], expendable: Iterable[str] = ()) -> None:
        self._expendable = set(expendable)
        held = dict.fromkeys(published, False) | dict.fromkeys(used, True)
        self._awaited = {
            id_: until for id_, until in self._awaited.items() if time.time() < until and not held.get(id_)
        }
        if held != self._held or not self._is_saved:
            self._held, self._is_saved = held, _write(self._path, held)
            self.writes += 1


class GivenNames:
    """When users gave their names to images. The managers publish the newest such image if a service names it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._writing = asyncio.Lock()
        self._waiting: dict[str, list[str | float]] = {}

    async def note(self, name: str, image_id: str, at: float, existing: Callable[[], Collection[str]]) -> None:
        """Records when an image got a name.

        `at` is a wall-clock time, or 0 if the name means a registry's image. Forgets names that are not `existing`.

        The calls that arrive during a write share the next one."""
        self._waiting[name] = [image_id, at]
        async with self._writing:
            new, self._waiting = self._waiting, {}
            if new:
                before, names = _read(self._path), existing()
                if (after := {each: entry for each, entry in before.items() if each in names} | new) != before:
                    await run_shielded(asyncio.to_thread(_write, self._path, after))

    def given_at(self, name: str, image_id: str) -> float:
        """The `at` of `note`, or 0 if no user gave this name to this image."""
        noted, at = _read(self._path).get(name, ("", 0.0))
        return float(at) if noted == image_id else 0.0


class PrivateRepositories:
    """The repositories whose images came here with a team's own credentials, and the teams that their registries accepted.

    Other teams must ask the registry before they get a stored image. The team "" stands for all."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._teams: dict[str, list[str]] = _read(path)
        self._arriving = Counter[str]()
        self._writing = asyncio.Lock()

    def admits(self, repository: str, team: str) -> bool:
        return not self._marks_against(repository, team)

    def _marks_against(self, repository: str, team: str) -> dict[str, list[str]]:
        """The marks that exclude the team, for all spellings of the repository."""
        same = (name for name in self._teams if repository_of(name) == repository_of(repository))
        return {name: self._teams[name] for name in same if {"", team}.isdisjoint(self._teams[name])}

    @asynccontextmanager
    async def getting(self, repository: str, team: str, is_stored: Callable[[str], bool]) -> AsyncIterator[None]:
        """Surrounds a pull or a transfer. `team` is "" if it brings no credentials. A stored, open repository stays open.

        The mark is on the disk before the image, so a crash opens nothing. Raises SwarmError if it cannot be written."""
        async with self._writing:
            teams = self._current(is_stored)
            if team and not is_stored(repository):
                teams.setdefault(repository, [])
            await run_shielded(self._save(teams))
            self._arriving[repository] += 1
        try:
            yield
            async with self._writing:
                admitted = {name: [*ids, team] for name, ids in self._marks_against(repository, team).items()}
                await run_shielded(self._save(self._teams | admitted))
        finally:
            self._arriving -= Counter([repository])
            with suppress(SwarmError):  # a mark without an image is harmless
                async with self._writing:
                    await run_shielded(self._save(self._current(is_stored)))

    def _current(self, is_stored: Callable[[str], bool]) -> dict[str, list[str]]:
        return {name: ids for name, ids in self._teams.items() if self._arriving[name] or is_stored(name)}

    async def _save(self, teams: dict[str, list[str]]) -> None:
        if teams != self._teams:
            try:
                await asyncio.to_thread(durable.write_atomically, self._path, json.dumps(teams).encode())
            except OSError as error:
                raise disk_error(error, self._path) from error
            self._teams = teams


def _read(path: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(text_or_empty(path) or "{}"))
    except (ValueError, TypeError) as error:
        log.warning("%s is damaged, and is ignored: %s", path, error)
        return {}


def _write(path: Path, content: dict[str, Any]) -> bool:
    """Writes the content as JSON, and returns False if that failed. A full disk must not stop the removal of images."""
    try:
        durable.write_atomically(path, json.dumps(content).encode())
    except OSError as error:
        log.warning("cannot write %s: %s", path, error.strerror)
        return False
    return True
