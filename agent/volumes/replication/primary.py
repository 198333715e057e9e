"""Replicates the volumes whose primary node is this one, and reports this node's volumes and copies to the managers.

A *round* (`rounds`) brings the copies of a volume up to date. Each volume gets one every minute, or as its settings
say. The volumes of a copy set get their round together (`sets`), as soon as one of them is due. If a volume leaves this
node, its last round waits until no container uses it. Then the copies have all writes, and are marked as final. Between
the rounds, the copies are compared with the volume (`comparison`).
"""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol

import grpc
from swarm.basics.clock import Clock, duration
from swarm.basics.errors import Conflict, FailedPrecondition, PermissionDenied, SwarmError
from swarm.basics.names import AGENT_PORT
from swarm.concurrency import timers
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.pulse import Pulse
from swarm.host.paths import exists
from swarm.network.addresses import with_default_port
from swarm.rules.volume_versions import term_of
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from agent.volumes.copies import About, copy_target_ids
from agent.volumes.replication.comparison.schedule import Comparisons
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.generations import activate, note_successor, set_namesakes_aside, successor_of
from agent.volumes.replication.pacing import ScanPace
from agent.volumes.replication.reporting import (
    has_overtaken_backup,
    may_be_last_copy,
    needs_new_report,
    sort_for_truncation,
    without_progress,
)
from agent.volumes.replication.room import RoomReporter, VolumesToMeasure
from agent.volumes.replication.sizes import ReplacedSizes
from agent.volumes.replication.snapshots import next_copy_metadata
from agent.volumes.replication.state import NEVER, SHORT_RETRY_DELAY, ReplicationState
from agent.volumes.store import VolumeStore

if TYPE_CHECKING:  # most hosts send no copies
    from agent.volumes.replication.capture import Quiesce
    from agent.volumes.replication.rounds import Round
    from agent.volumes.replication.sets import VolumeInSet
    from agent.volumes.replication.transfer import CopyTarget

log = logging.getLogger(__name__)

CHECK_INTERVAL = 10.0  # seconds between two scans of this node's volumes and copies
MOVE_CHECK_INTERVAL = 2.0  # the same while a volume moves away
SCAN_RATE, SCHEDULING_RATE = 120, 1200  # volumes a second, for the reports and for the rounds
MAX_MOVE_ROUNDS = 4  # at a time, while the tasks still run; a drain may move hundreds of volumes
SMALL_VOLUME = 1 << 20  # bytes; an idle one moves in a single pass, for which a new container would have to wait
MAX_HOLD_BACK = 300.0  # seconds for which a slow or failing volume may delay the copies of its set
CATCH_UP_TIMEOUT = 60.0  # seconds for which a backup or a restored snapshot waits for the copies


class ConnectToPeer(Protocol):
    def __call__(self, peer: dispatcher.NodePeer, patient: bool = False) -> grpc.aio.Channel: ...


async def _assume_reachable(_: dispatcher.NodePeer) -> bool:
    return True


@dataclass(eq=False)
class PrimaryVolumes:
    """Replicates the volumes whose primary node is this one.

    `report` sends the node's description to the managers, with what `describe` adds. `answers` probes a peer's host."""

    store: VolumeStore
    freezer: Freezer
    clock: Clock
    node_id: str
    mirror: Callable[[], Mirror]
    connect: ConnectToPeer
    report: Callable[[], None]
    is_leased: Callable[[str], bool]
    host_name: Callable[[], str] = lambda: "this node"
    answers: Callable[[dispatcher.NodePeer], Awaitable[bool]] = _assume_reachable

    def __post_init__(self) -> None:
        self._progress: dict[str, ReplicationState] = {}  # by volume id
        self._running: dict[str, asyncio.Task[None]] = {}  # the rounds, by volume id
        self._changed = Pulse()
        self._reported: Sequence[types.HeldVolume] = ()
        self._reported_at = -NEVER
        self._reported_contents: Sequence[types.Contents] = ()
        self._room = RoomReporter(self.store, self.clock, self._volumes_to_measure, self.report)
        self._comparisons = Comparisons(self.store, self.clock, self.changed)
        self.used, self.missing = self.store.used(), self.store.missing()  # as last reported
        for used in self.used:  # earlier releases wrote no markers
            if not used.by_hand:
                self.store.expected.add(used.name)

    def assigned(self) -> None:
        """Wakes the loop, because the managers have sent new assignments. It does nothing on a node without volumes."""
        if self.used or self._reported or self._progress or self.mirror().every(types.Volume):
            self.changed()

    def changed(self) -> None:
        """Wakes the loop, because a volume has changed or a copy has arrived."""
        self._changed.beat()

    async def stop_copying(self, name: str) -> None:
        """Cancels the replication of a removed volume. Otherwise it would create the copies again after their
        removal."""
        volume = self.store.swarm.declared(name)
        if volume is not None:
            self._progress.pop(volume.id, None)
            if volume.id in self._running:
                await cancel_and_wait(self._running[volume.id])

    async def catch_up(self, name: str) -> None:
        """Starts a round of replication for the volume, and waits for it. Returns early if copying fails or takes too
        long.

        It does not wait for a report to the managers. Nodes report their copies at once when the primary node is lost
        (`may_be_last_copy`)."""
        volume = self.store.swarm.declared(name)
        if volume is None or volume not in self.mine():
            return
        progress = self._track(volume)
        progress.wanted_at = self.clock.monotonic()
        self.changed()
        await self._changed.wait_until(
            lambda: progress.covered >= progress.wanted_at or progress.problem or progress.due(volume) == NEVER,
            CATCH_UP_TIMEOUT,
        )

    async def make_last_copies(self, timeout: float) -> list[str]:
        """Updates the copies at a shutdown, after the containers have stopped.

        Returns the volumes whose copies may lack writes."""
        now = self.clock.monotonic()

        def copied() -> dict[str, ReplicationState]:
            """The progress of this node's volumes that need another round, by name."""
            mine = ((each, self._track(each)) for each in self.mine())
            return {volume.spec.name: progress for volume, progress in mine if progress.due(volume) < NEVER}

        for progress in copied().values():
            progress.stopped_at = now
        self.changed()
        await self._changed.wait_until(lambda: all(each.covered >= now for each in copied().values()), timeout)
        return [name for name, each in copied().items() if each.covered < now or each.problem or each.too_early]

    async def run(self) -> None:
        """Copies, compares and reports this node's volumes until cancelled."""
        for each in self.used:  # earlier releases wrote no metadata
            with suppress(OSError):  # the next container tries again
                await asyncio.to_thread(self.store.history.ensure, each.name)
        sizes, measuring, pace = ReplacedSizes(self.store), None, ScanPace(SCAN_RATE)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._schedule(group))
            group.create_task(self._room.run())
            group.create_task(self._comparisons.run())
            while True:
                changed = self._changed.upcoming  # also notices changes during this pass
                if not await self._adopt():  # a failed attempt is a change too, and must not repeat itself at once
                    changed = self._changed.upcoming
                mine = self.mine()
                for volume in mine:
                    self._track(volume)
                await self._comparisons.find_leftovers()
                held, used = await asyncio.to_thread(lambda: (self.held(), self.store.used()))
                missing, versions = await asyncio.to_thread(lambda: (self.store.missing(), self.store.contents()))
                if (unmeasured := sizes.fill_in(used, versions)) and (measuring is None or measuring.done()):
                    measuring = group.create_task(sizes.measure(unmeasured))
                    measuring.add_done_callback(lambda _: self.changed())
                age = self.clock.monotonic() - self._reported_at
                versions = list(map(without_progress, versions))
                has_changed = (used, missing, versions) != (self.used, self.missing, self._reported_contents)
                if has_changed or needs_new_report(self._reported, held, age) or self._needs_urgent_report(held):
                    self._reported, self._reported_at = held, self.clock.monotonic()
                    self.used, self.missing, self._reported_contents = used, missing, versions
                    self.report()
                interval = MOVE_CHECK_INTERVAL if any(each.home.next_node_id for each in mine) else CHECK_INTERVAL
                if not await self._changed.wait_until(changed.is_set, timers.about(interval)):
                    if not (held or used or missing or versions or self.mirror().every(types.Volume)):
                        await self._wait_for_any_volume(changed)
                    await asyncio.to_thread(self.store.history.read_again)
                await pace.pause(max(len(used), len(held)))

    async def _wait_for_any_volume(self, changed: asyncio.Event) -> None:
        """Waits until `changed` is set or a volume appears on the disk, where the operator may have put it by hand."""
        while not changed.is_set() and not await asyncio.to_thread(self.store.used):
            await self._changed.wait_until(changed.is_set, timers.about(CHECK_INTERVAL))

    def describe(self, description: types.NodeDescription) -> None:
        """Adds this node's volumes and copies to a node description that is about to be sent. Reads files.

        They may have changed since `run` asked for a report. So this method records what it adds, and `run` detects
        changes against that."""
        self._reported, contents = self.held(), self.store.contents()
        description.volumes.extend(self._reported)
        description.contents.extend(contents)
        description.used_volumes.extend(self.used)
        sort_for_truncation(description, self.mirror().every(types.Volume))
        description.missing_volumes.extend(self.missing)
        self._reported_contents = list(map(without_progress, contents))
        self._room.describe(description)

    def _volumes_to_measure(self) -> VolumesToMeasure:
        declared, copies = list(self.mirror().every(types.Volume)), self.store.copies
        copied = (each for each in declared if each.id in self._progress)
        sending = [each.spec.name for each in copied if set(copy_target_ids(each)) - self._progress[each.id].reached]
        wanted = (each.spec.name for each in declared if self.node_id in copy_target_ids(each))
        return VolumesToMeasure(
            [each.name for each in self.used], sending, [each for each in wanted if not copies.complete(each)]
        )

    def _needs_urgent_report(self, held: Sequence[types.HeldVolume]) -> bool:
        """Whether the managers need the exact time of a copy now: for a failover or move, or because it is newer than
        the last backup."""
        return any(
            may_be_last_copy(each, volume, self.clock.wall()) or has_overtaken_backup(each, volume, self._reported)
            for each in held
            if each not in self._reported and (volume := self.mirror().find(types.Volume, each.volume_id))
        )

    async def _adopt(self) -> bool:
        """Applies the managers' choice of each volume's primary node to this node's disk. Returns False if any volume
        failed.

        If this node is the primary node, it puts the right contents into use. It does not wait for a new task, because
        containers may use the volume already, or its service may be stopped. If another node is the primary node, this
        node marks its old contents as replaced."""
        known = {about.volume: about for about in await asyncio.to_thread(self.store.history.all)}
        store, mirror, has_worked = self.store, self.mirror(), True
        for volume in list(mirror.every(types.Volume)):
            primary, name = volume.home, volume.spec.name
            try:
                if primary.node_id == self.node_id:
                    if not self._is_active(volume, known.get(name)) and self._can_activate(volume):
                        await activate(store, volume, self.node_id, self.clock)
                elif primary.node_id and name in known:
                    peer = mirror.peers.get(primary.node_id)
                    node_name = primary.node_id if peer is None else peer.name
                    if successor_of(known[name], volume, node_name, store.swarm.epoch()) != known[name].successor:
                        await asyncio.to_thread(note_successor, store, volume, node_name)
            except (SwarmError, OSError) as error:
                log.warning("the volume %s cannot be copied yet: %s", name, error)
                has_worked = False
        try:
            await set_namesakes_aside(store, self.clock)
        except (SwarmError, OSError) as error:
            log.warning("what a move has left behind cannot be set aside: %s", error)
            return False
        return has_worked

    def _is_active(self, volume: types.Volume, about: About | None) -> bool:
        return about is not None and about.version.term == term_of(volume, self.store.swarm.epoch())

    def _can_activate(self, volume: types.Volume) -> bool:
        """Whether this node has the files that the volume should use, and the volume is not leaving this node."""
        primary, name = volume.home, volume.spec.name
        if _is_leaving(volume):
            return False
        if primary.generation == 1 or primary.filled or primary.keeps_own or volume in self.mine():
            return exists(self.store.path(name))
        return self.store.copies.complete(name) is not None

    def held(self) -> Sequence[types.HeldVolume]:
        """Describes this node's volumes that have or had it as their primary node, and its copies of other volumes.
        Reads files."""
        found = {
            about.volume: types.HeldVolume(
                name=about.volume,
                volume_id=about.volume_id,
                generation=about.generation,
                contents_at=about.contents_at,
                settled=about.left_at if about.HasField("left_at") else None,
            )
            for about in self.store.copies.held()
        }
        for name, held in found.items():
            if (record := self.store.copies.comparison(name)).HasField("result"):
                held.comparison.CopyFrom(record.result)
        copied_here = {
            each.spec.name for each in self.mirror().every(types.Volume) if self.node_id in copy_target_ids(each)
        }
        for about in self.store.own():
            copy = found.get(about.volume)
            if copy is None or (copy.generation <= about.generation and about.volume not in copied_here):
                found[about.volume] = self._own(about)
        return [found[name] for name in sorted(found)]

    def _own(self, about: About) -> types.HeldVolume:
        """Builds the report of one of this node's own volumes, with the state of its replication and of its move."""
        progress = self._progress.get(about.volume_id, ReplicationState())
        held = types.HeldVolume(name=about.volume, generation=about.generation, problem=progress.problem)
        held.volume_id = about.volume_id
        held.moved_bytes, held.size_bytes = progress.moved, progress.size
        held.sent_ahead_to = progress.sent_ahead_to
        volume = self.store.swarm.declared(about.volume) if progress.began > -NEVER else None
        if volume is not None and volume.home.next_node_id and not volume.spec.labels:
            held.labels.update(self.store.labels(about.volume))
        held.leased = self.is_leased(about.volume_id)
        if progress.froze:
            held.froze.CopyFrom(duration(round(progress.froze + 0.05, 1)))
        if seconds := progress.shortest_interval():
            held.shortest_interval.FromSeconds(round(seconds))
        if progress.settled.ToNanoseconds():
            held.settled.CopyFrom(progress.settled)
        self._comparisons.describe(held)
        return held

    # ---------------------------------------------------------------------------------------------------------- rounds

    def mine(self) -> list[types.Volume]:
        """The volumes whose primary node is this one, and whose current generation this node has put into use."""
        here = [volume for volume in self.mirror().every(types.Volume) if volume.home.node_id == self.node_id]
        own = {about.volume_id: about.generation for about in self.store.own()} if here else {}
        return [volume for volume in here if own.get(volume.id, 0) >= volume.home.generation]

    def _track(self, volume: types.Volume) -> ReplicationState:
        """Returns the replication state of a volume whose primary node is this one.

        If the volume has no state yet, this creates one and wakes the loop, which starts its first round."""
        if volume.id not in self._progress:
            self._progress[volume.id] = ReplicationState()
            self.changed()
        return self._progress[volume.id]

    async def _wait(self, seconds: float) -> None:
        """Waits until something changes, but at most `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds if seconds < NEVER else None):
                await self._changed.wait()

    async def _schedule(self, group: asyncio.TaskGroup) -> None:
        """Starts each round of replication when it is due, until cancelled."""
        pace = ScanPace(SCHEDULING_RATE)
        while True:
            await pace.pause(len(self._progress))
            now, wake_at = self.clock.monotonic(), NEVER
            self._running = {id_: task for id_, task in self._running.items() if not task.done()}
            sets = sorted(self._group_into_sets(now), key=lambda volumes: self._progress[volumes[0].id].began)
            room = MAX_MOVE_ROUNDS - sum(
                volumes[0].id in self._running for volumes in filter(_is_precopy_for_move, sets)
            )
            for volumes in sets:
                if any(each.id in self._running for each in volumes):
                    continue
                if (due := self._due(volumes, now)) > now:
                    wake_at = min(wake_at, due)
                    continue
                room -= _is_precopy_for_move(volumes)
                if room < 0 and _is_precopy_for_move(volumes):
                    continue
                task = group.create_task(self._copy([(each, self._progress[each.id]) for each in volumes]))
                task.add_done_callback(lambda _: self.changed())
                self._running |= {each.id: task for each in volumes}
            await self._wait(wake_at - now)

    def _group_into_sets(self, now: float) -> Iterable[list[types.Volume]]:
        """Groups the volumes that need replication by copy set, so that each group shares one round.

        A volume is copied alone if it has no set, is leaving this node, or has delayed its set for too long. The state
        of volumes that have left this node is dropped."""
        mine = {each.id: each for each in self.mine() if each.id in self._progress}
        self._progress = {id_: each for id_, each in self._progress.items() if id_ in mine or id_ in self._running}
        self._comparisons.follow(mine.values())
        sets: dict[tuple[str, str], list[types.Volume]] = {}
        for volume in mine.values():
            progress = self._progress[volume.id]
            if progress.sent_ahead_to != volume.home.next_node_id:
                progress.sent_ahead_to = ""
            if not copy_target_ids(volume) or volume.home.conflict:
                progress.problem, progress.reached, progress.baselines = "", frozenset(), {}
                continue
            is_alone = volume.home.HasField("leaving_since") or now >= progress.holds_back_since + MAX_HOLD_BACK
            key = (volume.copy_set, "") if volume.copy_set and not is_alone else ("", volume.id)
            sets.setdefault(key, []).append(volume)
        return sets.values()

    def _due(self, volumes: Sequence[types.Volume], now: float) -> float:
        """The monotonic time at which the next round for this group of volumes is due."""
        due = min(self._progress[each.id].due(each) for each in volumes)
        due = min([due, *(self._comparisons.round_due(each) for each in volumes if not _is_leaving(each))])
        if due <= now and any(
            each.home.HasField("leaving_since") and self._has_stopping_tasks(each) for each in volumes
        ):
            return now + SHORT_RETRY_DELAY
        return max(due, *(self._progress[each.id].backoff_ends_at(each) for each in volumes))

    def _has_stopping_tasks(self, volume: types.Volume) -> bool:
        """Whether tasks still use the volume, and no standalone container does.

        The caller asks this of a volume that is leaving this node. Its tasks are stopping, but may have a long grace
        period."""
        users = self.store.users(volume.spec.name)
        return bool(users) and not any(map(self.store.is_standalone, users))

    async def _copy(self, volumes: Sequence[tuple[types.Volume, ReplicationState]]) -> None:
        """Runs one round of replication for a volume or a copy set, and records the result for each volume."""
        from agent.volumes.replication.sets import SetRound

        began, set_round = self.clock.monotonic(), secrets.token_hex(8) if len(volumes) > 1 else ""
        for _, progress in volumes:
            progress.began = began
            if not set_round:  # the rest of its set may wait for this round
                progress.holds_back_since = min(progress.holds_back_since, began)
        receivers = {id_ for volume, _ in volumes for id_ in _receivers(volume)}
        members = {each.spec.name: self._member(each, progress, set_round, receivers) for each, progress in volumes}
        made = SetRound(set_round, members, self._freeze, self.clock, MAX_HOLD_BACK)
        await made.run()
        for volume, progress in volumes:
            name, before = volume.spec.name, progress.problem
            if isinstance(result := made.results[name], Exception):
                progress.problem, progress.too_early = str(result), False
                progress.froze = made.froze or progress.froze
            else:
                self._record(volume, progress, members[name].targets, result)
            # A round that has only waited for other volumes or nodes needs no rest.
            has_worked = (not set_round or name in made.culprits) if isinstance(result, Exception) else result.ahead
            progress.note_round(self.clock.monotonic() - began if has_worked and not volume.home.next_node_id else 0.0)
            is_behind = progress.problem or self.clock.monotonic() >= began + MAX_HOLD_BACK
            holds_back = name in made.culprits if set_round else is_behind
            progress.holds_back_since = min(progress.holds_back_since, began) if holds_back else NEVER
            progress.covered = began
            if progress.problem and progress.problem != before:
                log.warning("the volume %s was not copied: %s", name, progress.problem)
        self.changed()
        for volume, progress in volumes:
            if not isinstance(result := made.results[volume.spec.name], Exception):
                await self._compare(volume, progress, members[volume.spec.name].targets, result)

    async def _compare(
        self, volume: types.Volume, progress: ReplicationState, targets: Mapping[str, CopyTarget], made: Round
    ) -> None:
        """Lets the volume's comparisons recheck their mismatches after the round `made`.

        The check is cancelled as soon as a move or a shutdown needs the next round, because tasks are stopped for
        that."""

        def is_awaited() -> bool:
            current = self.mirror().find(types.Volume, volume.id) or volume
            return _is_leaving(volume) or _is_leaving(current) or progress.began < progress.stopped_at

        if not is_awaited():
            async with asyncio.TaskGroup() as group:
                judging = group.create_task(self._comparisons.after_round(volume, targets, made, progress.began))
                judging.add_done_callback(lambda _: self.changed())
                await self._changed.wait_until(lambda: judging.done() or is_awaited())
                judging.cancel()

    def _freeze(self, names: Collection[str]) -> Quiesce:
        return lambda: self.freezer.frozen(lambda: sorted({user for name in names for user in self.store.users(name)}))

    def _member(
        self, volume: types.Volume, progress: ReplicationState, set_round: str, receivers: set[str]
    ) -> VolumeInSet:
        """Builds the volume's part of a round: its target nodes, and the function that copies it.

        `receivers` are the ids of the nodes that get any volume of this round."""
        from agent.volumes.replication.sets import VolumeInSet
        from agent.volumes.replication.transfer import CopyTarget

        primary, peers = volume.home, self.mirror().peers
        paces = {} if _is_leaving(volume) else {primary.next_node_id: partial(self._pace, volume, progress)}
        targets = {
            id_: CopyTarget(
                _describe_receiver(self.host_name(), peers[id_]),
                partial(self.connect, peers[id_]),
                paces.get(id_),
                why_not_wait=partial(self._why_not_wait, volume, peers[id_], receivers - {id_}),
            )
            for id_ in _receivers(volume)
            if id_ in peers
        }
        return VolumeInSet(partial(self._round, volume, progress, targets, set_round), targets)

    async def _why_not_wait(self, volume: types.Volume, peer: dispatcher.NodePeer, others: Collection[str]) -> str:
        """Returns why a stalled transfer to `peer` should be aborted, or an empty string if it should keep waiting.

        It is aborted only if the peer does not answer, and one of these holds:

        * The move is over, or the peer should no longer get a copy.
        * Another receiver does answer. A silent peer must not delay stopped tasks, or the `others` that get the same
          round."""
        current, peers = self.mirror().find(types.Volume, volume.id) or volume, self.mirror().peers
        is_move_over = _is_leaving(volume) and current.home.leaving_since != volume.home.leaving_since
        if is_move_over or peer.node_id not in copy_target_ids(current):
            return "" if await self.answers(peer) else "does not answer"
        for other in [peers[id_] for id_ in {*others, *_receivers(current)} - {peer.node_id} if id_ in peers]:
            # If the gap is in this node's own link, the other one is silent before or afterwards too.
            if await self.answers(other):
                return "does not answer" if not await self.answers(peer) and await self.answers(other) else ""
        return ""

    async def _round(
        self,
        volume: types.Volume,
        progress: ReplicationState,
        targets: Mapping[str, CopyTarget],
        set_round: str,
        freeze: Quiesce,
    ) -> Round:
        """Copies one volume to its `targets`, and returns the result. A volume that is leaving is locked against
        containers meanwhile."""
        from agent.volumes.blocks.patches import Baseline
        from agent.volumes.replication.rounds import copy_round

        name, primary, commands = volume.spec.name, volume.home, volume.spec.copies
        progress.moved = 0
        if primary.HasField("leaving_since"):
            # The managers may end the move before this round returns, and that drops its comparison.
            is_compared = self._comparisons.is_compared(volume)
            async with self.store.unused(name) as source:
                start = await self._next_copy_metadata(volume)
                start.left_at.CopyFrom(primary.leaving_since)
                made = await copy_round(start, source, targets, nullcontext, self.clock)
                if is_compared and not made.problems:
                    await asyncio.to_thread(self.store.history.note_compared, name, start.version)
                return made
        progress.size = (await self.store.size(name) or 0) if primary.next_node_id else 0
        is_brief = 0 < progress.size <= SMALL_VOLUME and not (set_round or volume.copies or primary.rate)
        if is_brief and not await asyncio.to_thread(self.store.users, name):
            async with self.store.unused(name) as source:
                start = await self._next_copy_metadata(volume)
                return await copy_round(start, source, targets, nullcontext, self.clock, is_unused=True)
        start = await self._next_copy_metadata(volume)
        start.set_round = set_round
        baseline = progress.baselines.get(primary.generation) or Baseline()
        progress.baselines = {} if commands.before else {primary.generation: baseline}
        quiesce = (lambda: self.freezer.prepared(self.store.users(name), commands)) if commands.before else freeze
        return await copy_round(
            start,
            self.store.path(name),
            targets,
            self._comparisons.quiesce_with_reads(volume, quiesce),
            self.clock,
            changing=bool(commands.before),
            scratch=self.store.scratch,
            baseline=baseline,
        )

    def _record(self, volume: types.Volume, progress: ReplicationState, targets: Collection[str], made: Round) -> None:
        """Stores the result of the round `made` in the volume's replication state, `progress`."""
        name, primary = volume.spec.name, volume.home
        is_leaving = primary.HasField("leaving_since")
        progress.reached = frozenset(targets) - frozenset(made.problems)
        problem = "; ".join(str(problem) for problem in made.problems.values())
        if problem != progress.problem and any(isinstance(each, Conflict) for each in made.problems.values()):
            self.store.history.fork(name)  # or further rounds would carry the position past that of the better copy
        is_unknown_there = bool(problem) and all(isinstance(each, PermissionDenied) for each in made.problems.values())
        progress.too_early = is_unknown_there and not (progress.too_early or progress.problem)
        progress.problem = "" if progress.too_early else problem
        if unknown := [id_ for id_ in copy_target_ids(volume) if id_ not in self.mirror().peers]:
            progress.problem = f"the address of node {unknown[0]} is not known yet"
        progress.froze = made.froze
        progress.sent_ahead_to = ""
        if primary.next_node_id in made.ahead and not is_leaving:
            # A move needs neither the other copies nor a frozen pass, which a busy database may never complete.
            progress.sent_ahead_to, progress.problem, progress.reached = primary.next_node_id, "", frozenset(targets)
        if is_leaving and not (problem or progress.problem):
            progress.settled.CopyFrom(primary.leaving_since)

    async def _next_copy_metadata(self, volume: types.Volume) -> About:
        """The metadata for the copies of the next round. Raises OSError."""
        label = await next_copy_metadata(self.store, volume.spec.name, self.freezer)
        label.generation = volume.home.generation
        return label

    async def _pace(self, volume: types.Volume, progress: ReplicationState, size: int) -> None:
        """Counts the bytes of a move and limits their rate. Raises FailedPrecondition if the move was cancelled."""
        current = self.mirror().find(types.Volume, volume.id)
        if current is None or volume.home.next_node_id not in copy_target_ids(current):
            raise FailedPrecondition("the move was given up")
        progress.moved += size
        if current.home.rate and not current.home.HasField("leaving_since"):
            await asyncio.sleep(size / current.home.rate)


def _is_leaving(volume: types.Volume) -> bool:
    return volume.home.HasField("leaving_since")


def _is_precopy_for_move(volumes: Sequence[types.Volume]) -> bool:
    """Whether these volumes are copied only to prepare a move, and no stopped task waits for that copy yet."""
    return all(each.home.next_node_id and not each.copies and not _is_leaving(each) for each in volumes)


def _receivers(volume: types.Volume) -> Sequence[str]:
    """The ids of the nodes that get the volume's next round.

    In the last step of a move, that is only the destination, so that the stopped tasks do not wait for other copies."""
    return [volume.home.next_node_id] if _is_leaving(volume) and volume.home.next_node_id else copy_target_ids(volume)


def _describe_receiver(sender: str, peer: dispatcher.NodePeer) -> str:
    """The name of a copy's receiver in error messages: `node w1 (w2 → 10.0.0.1:7946)`."""
    return f"node {peer.name} ({sender} → {with_default_port(peer.address, peer.agent_port or AGENT_PORT)})"
