"""Watches each commit, and keeps what happened to the shop's releases and to its web service. It judges nothing."""

from dataclasses import dataclass
from enum import Enum

from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from tests.support.simulations.swarm.shop import STACK, WEB, Setup

UNFINISHED = (stacks.RELEASE_STATE_PENDING, stacks.RELEASE_STATE_UPDATING)


class Author(Enum):
    DEPLOYMENT = "a deployment"
    IMAGE_UPDATE = "an image update"
    ROLLBACK = "a rollback"
    AUTOMATIC_ROLLBACK = "an automatic rollback"
    COMMAND = "a command for the service"


@dataclass(frozen=True)
class Change:
    """Of the web service's spec."""

    at: float  # wall time
    setup: Setup
    replicas: int
    author: Author
    release: stacks.Release | None  # that wrote it

    @property
    def is_automatic(self):
        return self.author in (Author.IMAGE_UPDATE, Author.AUTOMATIC_ROLLBACK)


class History:
    """Its listeners are called after it has noted a commit: `on_change` with a new `Change`, and `on_release` with the
    earlier and the new version of a release or rehearsal. The earlier version of a new one is empty."""

    def __init__(self, world):
        self._world = world
        self.changes = []
        self.releases, self.rehearsals = {}, {}  # the last version of each, by number
        self._served_at = {}  # release → the position in `changes` when it served for the first time
        self.ever_served = set()  # numbers of releases
        self.active_at = 0.0  # when one of these last changed
        self.on_change = self.on_release = lambda *_: None

    def note(self, snapshot):
        written = [each for each in snapshot.releases if each.stack == STACK and each.meta.version == snapshot.index]
        written.sort(key=lambda each: (not each.HasField("rehearsal"), each.number))
        pairs = [(self._note_release(snapshot, each), each) for each in written]
        if change := self._change_in(snapshot, pairs):
            self._world.tell(f"  {change.author.value} sets web to {change.replicas} x {change.setup}")
            self.changes.append(change)
            self.active_at = change.at
            self.on_change(change)
        for before, release in pairs:
            self.on_release(before, release)

    def _note_release(self, snapshot, release):
        is_rehearsal = release.HasField("rehearsal")
        known = self.rehearsals if is_rehearsal else self.releases
        before, known[release.number] = known.get(release.number, stacks.Release()), release
        self.active_at = self._world.loop.wall()
        if (before.state, before.error) != (release.state, release.error):
            self._world.tell(f"  {_described(release)}")
        if release.state == stacks.RELEASE_STATE_SERVED and not is_rehearsal and release.number not in self.ever_served:
            self.ever_served.add(release.number)
            web = snapshot.services.by_name(WEB) or types.Service()
            is_unfinished = web.update_status.state in (types.UPDATE_STATE_UPDATING, types.UPDATE_STATE_PAUSED)
            if not (release.source == stacks.RELEASE_SOURCE_ADOPTED and is_unfinished):  # that leaves the update out
                self._served_at[release.number] = max(0, len(self.changes) - 1)
        return before

    def _change_in(self, snapshot, pairs):
        if (service := snapshot.services.by_name(WEB)) is None or service.meta.version != snapshot.index:
            return None
        setup, replicas = Setup.of_spec(service.spec, snapshot, self._world.registry), _replicas(service)
        if self.changes and (setup, replicas) == (self.changes[-1].setup, self.changes[-1].replicas):
            return None
        writers = [new for old, new in pairs if _writes_web(new) and not _writes_web(old)]
        writer = next((each for each in reversed(writers) if each.source != stacks.RELEASE_SOURCE_ADOPTED), None)
        return Change(self._world.loop.wall(), setup, replicas, _author(writer, service), writer)

    def unfinished(self):
        return [each for each in (*self.rehearsals.values(), *self.releases.values()) if each.state in UNFINISHED]

    def waiting(self):
        return [each for each in self.rehearsals.values() if each.state == stacks.RELEASE_STATE_WAITING]

    @property
    def last_served(self):
        """The position in `changes` of the last release that has served, and has not begun to crash later."""
        return max((at for number, at in self._served_at.items() if not self.releases[number].is_crashing), default=0)

    @property
    def newest(self):
        return self.releases[max(self.releases)]


def _replicas(service):
    return service.spec.mode.replicated.replicas


def _writes_web(release):
    return any(each.name == WEB for each in release.services)


def _author(release, service):
    if release is None:
        status = service.update_status
        is_going_back = status.state in (types.UPDATE_STATE_ROLLBACK_STARTED, types.UPDATE_STATE_UPDATING)  # or partly
        is_failure = is_going_back and status.cause == types.UPDATE_CAUSE_FAILURE
        return Author.AUTOMATIC_ROLLBACK if is_failure else Author.COMMAND
    if release.source == stacks.RELEASE_SOURCE_DEPLOY:
        return Author.IMAGE_UPDATE if release.actor.user.startswith("images:") else Author.DEPLOYMENT
    return Author.ROLLBACK if release.source == stacks.RELEASE_SOURCE_ROLLBACK else Author.AUTOMATIC_ROLLBACK


def _described(release):
    state = stacks.ReleaseState.Name(release.state).removeprefix("RELEASE_STATE_").lower()
    source = stacks.ReleaseSource.Name(release.source).removeprefix("RELEASE_SOURCE_").lower()
    kind = "rehearsal" if release.HasField("rehearsal") else "release"
    back = f" to {release.restores}" if release.restores else ""
    text = f"{kind} {release.number} ({source}{back}, {release.actor.user or 'nobody'}): {state}"
    return f"{text}: {release.error}" if release.error else text
