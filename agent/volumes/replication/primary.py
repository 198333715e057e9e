"""Replicates the volumes whose primary node is this one, and reports this node's volumes and copies to the managers.

A volume's *primary node* has the files that are in use. A *round* (`sending`) brings the copies on other nodes up to
date. Each volume gets a round every minute by default. The volumes of a *copy set* are copied at one instant, so
they share a round as soon as one of them is due.

If a volume leaves this node, its last round waits until no container uses it. Then the copies have all writes, and are
marked as final. Between the rounds, the checksums of the copies are compared with those of the volume (`comparison`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from swarm.basics.clock import Clock, duration
from swarm.basics.errors import SwarmError
from swarm.concurrency import timers
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.pulse import Pulse
from swarm.host.paths import exists
from swarm.rules.volume_versions import term_of
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from agent.volumes.copies import VolumeMetadata, copy_target_ids
from agent.volumes.replication.comparison.schedule import ComparisonScheduler
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.generations import (
    mark_as_replaced,
    put_chosen_files_into_use,
    rename_moved_namesakes,
    successor_of,
)
from agent.volumes.replication.pacing import ScanRateLimiter
from agent.volumes.replication.reporting import (
    clear_time_and_write_counter,
    has_caught_up_with_backup,
    mark_left_behind_and_sort_volumes,
    may_get_no_further_update,
    needs_new_report,
)
from agent.volumes.replication.room import DiskSpaceReporter, VolumesToMeasure
from agent.volumes.replication.sending import MAX_HOLD_BACK, ConnectToPeer, RoundSender
from agent.volumes.replication.sizes import ReplacedVolumeSizes
from agent.volumes.replication.state import NEVER, SHORT_RETRY_DELAY, ReplicationState, is_in_last_step_of_leaving
from agent.volumes.store import VolumeStore

log = logging.getLogger(__name__)

CHECK_INTERVAL = 10.0  # seconds between two scans of this node's volumes and copies
MOVE_CHECK_INTERVAL = 2.0  # the same while a volume moves away
SCAN_RATE, SCHEDULING_RATE = 120, 1200  # volumes a second, for the reports and for the rounds
MAX_MOVE_ROUNDS = 4  # at a time, while the tasks still run; a drain may move hundreds of volumes
CATCH_UP_TIMEOUT = 60.0  # seconds for which a backup or a restored snapshot waits for the copies


async def _assume_reachable(_: dispatcher.NodePeer) -> bool:
    return True


@dataclass(eq=False)
class PrimaryVolumes:
    """Replicates the volumes whose primary node is this one.

    `report` asks the node to send its description to the managers. `describe` adds the volumes and copies to that
    description. `answers` returns whether another node's host is reachable."""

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
        self._room = DiskSpaceReporter(self.store, self.clock, self._volumes_to_measure, self.report)
        self._comparisons = ComparisonScheduler(self.store, self.clock, self.changed)
        self._sender = RoundSender(
            store=self.store,
            freezer=self.freezer,
            clock=self.clock,
            mirror=self.mirror,
            connect=self.connect,
            host_name=self.host_name,
            answers=self.answers,
            comparisons=self._comparisons,
            changed=self._changed,
        )
        self.used, self.missing = self.store.named_data_volumes(), self.store.lost_volumes()  # as last reported
        for used in self.used:  # earlier releases wrote no markers
            if not used.by_hand:
                self.store.expected.add(used.name)

    def on_new_assignments(self) -> None:
        """Wakes `run`, because the managers have sent new assignments. It does nothing on a node without volumes."""
        if self.used or self._reported or self._progress or self.mirror().every(types.Volume):
            self.changed()

    def changed(self) -> None:
        """Wakes `run` and the scheduler of rounds, because a volume has changed or a copy has arrived."""
        self._changed.beat()

    async def stop_copying(self, name: str) -> None:
        """Cancels the replication of a removed volume, so that a running round cannot create its removed copies again."""
        volume = self.store.swarm.declared(name)
        if volume is not None:
            self._progress.pop(volume.id, None)
            if volume.id in self._running:
                await cancel_and_wait(self._running[volume.id])

    async def catch_up(self, name: str) -> None:
        """Starts a round of replication for the volume, and waits for it. Returns early if copying fails or takes too
        long.

        It need not wait until the managers know of the new copies: if this node is lost, the nodes with the copies
        report them at once (`reporting`)."""
        volume = self.store.swarm.declared(name)
        if volume is None or volume not in self.volumes_in_use_here():
            return
        progress = self._get_or_create_state(volume)
        progress.wanted_at = self.clock.monotonic()
        self.changed()
        await self._changed.wait_until(
            lambda: (
                progress.covered >= progress.wanted_at or progress.problem or progress.next_round_at(volume) == NEVER
            ),
            CATCH_UP_TIMEOUT,
        )

    async def make_last_copies(self, timeout: float) -> list[str]:
        """Updates the copies at a shutdown, after the containers have stopped.

        Returns the volumes whose copies may lack writes."""
        now = self.clock.monotonic()

        def needing_a_round() -> dict[str, ReplicationState]:
            """The replication state of this node's volumes that need another round, by name."""
            mine = ((each, self._get_or_create_state(each)) for each in self.volumes_in_use_here())
            return {volume.spec.name: progress for volume, progress in mine if progress.next_round_at(volume) < NEVER}

        for progress in needing_a_round().values():
            progress.stopped_at = now
        self.changed()
        await self._changed.wait_until(lambda: all(each.covered >= now for each in needing_a_round().values()), timeout)
        return [
            name for name, each in needing_a_round().items() if each.covered < now or each.problem or each.too_early
        ]

    async def run(self) -> None:
        """Copies, compares and reports this node's volumes until cancelled."""
        for each in self.used:  # earlier releases wrote no metadata
            with suppress(OSError):  # the next container tries again
                await asyncio.to_thread(self.store.history.ensure_version, each.name)
        sizes, measuring, pace = ReplacedVolumeSizes(self.store), None, ScanRateLimiter(SCAN_RATE)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._schedule_rounds(group))
            group.create_task(self._room.run())
            group.create_task(self._comparisons.run())
            while True:
                changed = self._changed.upcoming  # also notices changes during this pass
                if (
                    not await self._apply_choices_of_primary_nodes()
                ):  # a failed attempt is a change too, and must not repeat itself at once
                    changed = self._changed.upcoming
                mine = self.volumes_in_use_here()
                for volume in mine:
                    self._get_or_create_state(volume)
                await self._comparisons.schedule_old_file_comparisons()
                held, used = await asyncio.to_thread(lambda: (self.volume_reports(), self.store.named_data_volumes()))
                missing, versions = await asyncio.to_thread(
                    lambda: (self.store.lost_volumes(), self.store.version_reports())
                )
                if (unmeasured := sizes.fill_in_known_sizes(used, versions)) and (
                    measuring is None or measuring.done()
                ):
                    measuring = group.create_task(sizes.measure(unmeasured))
                    measuring.add_done_callback(lambda _: self.changed())
                age = self.clock.monotonic() - self._reported_at
                versions = list(map(clear_time_and_write_counter, versions))
                has_changed = (used, missing, versions) != (self.used, self.missing, self._reported_contents)
                if has_changed or needs_new_report(self._reported, held, age) or self._needs_urgent_report(held):
                    self._reported, self._reported_at = held, self.clock.monotonic()
                    self.used, self.missing, self._reported_contents = used, missing, versions
                    self.report()
                interval = MOVE_CHECK_INTERVAL if any(each.home.next_node_id for each in mine) else CHECK_INTERVAL
                if not await self._changed.wait_until(changed.is_set, timers.about(interval)):
                    if not (held or used or missing or versions or self.mirror().every(types.Volume)):
                        await self._wait_for_change_or_new_volume(changed)
                    await asyncio.to_thread(self.store.history.reload)
                await pace.pause(max(len(used), len(held)))

    async def _wait_for_change_or_new_volume(self, changed: asyncio.Event) -> None:
        """Waits until `changed` is set or a volume appears on the disk, where the operator may have put it by hand."""
        while not changed.is_set() and not await asyncio.to_thread(self.store.named_data_volumes):
            await self._changed.wait_until(changed.is_set, timers.about(CHECK_INTERVAL))

    def describe(self, description: types.NodeDescription) -> None:
        """Adds this node's volumes and copies to a node description that is about to be sent. Reads files.

        It also remembers these reports, so that `run` can tell when the managers need new ones."""
        self._reported, contents = self.volume_reports(), self.store.version_reports()
        description.volumes.extend(self._reported)
        description.contents.extend(contents)
        description.used_volumes.extend(self.used)
        mark_left_behind_and_sort_volumes(description, self.mirror().every(types.Volume))
        description.missing_volumes.extend(self.missing)
        self._reported_contents = list(map(clear_time_and_write_counter, contents))
        self._room.describe(description)

    def _volumes_to_measure(self) -> VolumesToMeasure:
        declared, copies = list(self.mirror().every(types.Volume)), self.store.copies
        copied = (each for each in declared if each.id in self._progress)
        sending = [each.spec.name for each in copied if set(copy_target_ids(each)) - self._progress[each.id].reached]
        wanted = (each.spec.name for each in declared if self.node_id in copy_target_ids(each))
        return VolumesToMeasure(
            [each.name for each in self.used], sending, [each for each in wanted if not copies.metadata(each)]
        )

    def _needs_urgent_report(self, held: Sequence[types.HeldVolume]) -> bool:
        """Whether the managers need the exact time of a copy now: for a failover or move, or because it is newer than
        the last backup."""
        return any(
            may_get_no_further_update(each, volume, self.clock.wall())
            or has_caught_up_with_backup(each, volume, self._reported)
            for each in held
            if each not in self._reported and (volume := self.mirror().find(types.Volume, each.volume_id))
        )

    async def _apply_choices_of_primary_nodes(self) -> bool:
        """Updates this node's disk after the managers have chosen a primary node for a volume. Returns False if any
        volume failed.

        If they chose this node, it puts the chosen files into use now. It cannot leave that to the next task, because
        containers may use the volume already, or its service may be stopped. If they chose another node, this node marks
        its old files as replaced."""
        known = {about.volume: about for about in await asyncio.to_thread(self.store.history.all)}
        store, mirror, has_worked = self.store, self.mirror(), True
        for volume in list(mirror.every(types.Volume)):
            primary, name = volume.home, volume.spec.name
            try:
                if primary.node_id == self.node_id:
                    if not self._has_applied_latest_choice(volume, known.get(name)) and self._can_put_into_use(volume):
                        await put_chosen_files_into_use(store, volume, self.node_id, self.clock)
                elif primary.node_id and name in known:
                    peer = mirror.peers.get(primary.node_id)
                    node_name = primary.node_id if peer is None else peer.name
                    if successor_of(known[name], volume, node_name, store.swarm.epoch()) != known[name].successor:
                        await asyncio.to_thread(mark_as_replaced, store, volume, node_name)
            except (SwarmError, OSError) as error:
                log.warning(
                    "the volume %s cannot be copied yet, because updating its files on this node failed; retrying: %s",
                    name,
                    error,
                )
                has_worked = False
        try:
            await rename_moved_namesakes(store, self.clock)
        except (SwarmError, OSError) as error:
            log.warning(
                "the old files of a moved volume cannot be renamed to NAME.before-TIME yet; retrying: %s", error
            )
            return False
        return has_worked

    def _has_applied_latest_choice(self, volume: types.Volume, about: VolumeMetadata | None) -> bool:
        """Whether the volume's metadata on this node shows the managers' latest choice of its files, so that nothing is
        left to do."""
        return about is not None and about.version.term == term_of(volume, self.store.swarm.epoch())

    def _can_put_into_use(self, volume: types.Volume) -> bool:
        """Whether this node has the files that the volume should use, and the volume is not leaving this node."""
        primary, name = volume.home, volume.spec.name
        if is_in_last_step_of_leaving(volume):
            return False
        if primary.generation == 1 or primary.filled or primary.keeps_own or volume in self.volumes_in_use_here():
            return exists(self.store.path(name))
        return self.store.copies.metadata(name) is not None

    def volume_reports(self) -> Sequence[types.HeldVolume]:
        """Builds a report for each copy on this node, and for each local volume whose primary node is or was this one.
        There is only one report for each volume name. Reads files."""
        found = {
            about.volume: types.HeldVolume(
                name=about.volume,
                volume_id=about.volume_id,
                generation=about.generation,
                contents_at=about.contents_at,
                settled=about.left_at if about.HasField("left_at") else None,
            )
            for about in self.store.copies.all_metadata()
        }
        for name, held in found.items():
            if (record := self.store.copies.comparison_record(name)).HasField("result"):
                held.comparison.CopyFrom(record.result)
        copied_here = {
            each.spec.name for each in self.mirror().every(types.Volume) if self.node_id in copy_target_ids(each)
        }
        for about in self.store.metadata_of_own_volumes():
            copy = found.get(about.volume)
            if copy is None or (copy.generation <= about.generation and about.volume not in copied_here):
                found[about.volume] = self._report_of_own_volume(about)
        return [found[name] for name in sorted(found)]

    def _report_of_own_volume(self, about: VolumeMetadata) -> types.HeldVolume:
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
        self._comparisons.add_move_progress(held)
        return held

    # ---------------------------------------------------------------------------------------------------------- rounds

    def volumes_in_use_here(self) -> list[types.Volume]:
        """The volumes whose primary node is this one. After a move or failover, a volume is included only after
        this node has put its files into use."""
        here = [volume for volume in self.mirror().every(types.Volume) if volume.home.node_id == self.node_id]
        own = {about.volume_id: about.generation for about in self.store.metadata_of_own_volumes()} if here else {}
        return [volume for volume in here if own.get(volume.id, 0) >= volume.home.generation]

    def _get_or_create_state(self, volume: types.Volume) -> ReplicationState:
        """Returns the replication state of a volume whose primary node is this one.

        If the volume has no state yet, this creates one and wakes `_schedule_rounds`, which starts its first round."""
        if volume.id not in self._progress:
            self._progress[volume.id] = ReplicationState()
            self.changed()
        return self._progress[volume.id]

    async def _wait_for_change(self, seconds: float) -> None:
        """Waits until something changes, but at most `seconds`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds if seconds < NEVER else None):
                await self._changed.wait()

    async def _schedule_rounds(self, group: asyncio.TaskGroup) -> None:
        """Starts each round of replication when it is due, until cancelled."""
        pace = ScanRateLimiter(SCHEDULING_RATE)
        while True:
            await pace.pause(len(self._progress))
            now, wake_at = self.clock.monotonic(), NEVER
            self._running = {id_: task for id_, task in self._running.items() if not task.done()}
            sets = sorted(
                self._prune_state_and_group_by_copy_set(now), key=lambda volumes: self._progress[volumes[0].id].began
            )
            room = MAX_MOVE_ROUNDS - sum(
                volumes[0].id in self._running for volumes in filter(_is_precopy_for_move, sets)
            )
            for volumes in sets:
                if any(each.id in self._running for each in volumes):
                    continue
                if (due := self._next_round_at(volumes, now)) > now:
                    wake_at = min(wake_at, due)
                    continue
                room -= _is_precopy_for_move(volumes)
                if room < 0 and _is_precopy_for_move(volumes):
                    continue
                task = group.create_task(self._sender.run_round([(each, self._progress[each.id]) for each in volumes]))
                task.add_done_callback(lambda _: self.changed())
                self._running |= {each.id: task for each in volumes}
            await self._wait_for_change(wake_at - now)

    def _prune_state_and_group_by_copy_set(self, now: float) -> Iterable[list[types.Volume]]:
        """Groups the volumes that need replication by copy set, so that each group shares one round.

        A volume is copied alone if it has no set, is leaving this node, or has delayed its set for too long. The state
        of volumes that have left this node is dropped."""
        mine = {each.id: each for each in self.volumes_in_use_here() if each.id in self._progress}
        self._progress = {id_: each for id_, each in self._progress.items() if id_ in mine or id_ in self._running}
        self._comparisons.update_volumes(mine.values())
        sets: dict[tuple[str, str], list[types.Volume]] = {}
        for volume in mine.values():
            progress = self._progress[volume.id]
            if progress.sent_ahead_to != volume.home.next_node_id:
                progress.sent_ahead_to = ""
            if not copy_target_ids(volume) or volume.home.conflict:
                progress.problem, progress.reached, progress.baselines = "", frozenset(), {}
                continue
            is_alone = is_in_last_step_of_leaving(volume) or now >= progress.holds_back_since + MAX_HOLD_BACK
            key = (volume.copy_set, "") if volume.copy_set and not is_alone else ("", volume.id)
            sets.setdefault(key, []).append(volume)
        return sets.values()

    def _next_round_at(self, volumes: Sequence[types.Volume], now: float) -> float:
        """The monotonic time at which the next round for this group of volumes is due."""
        due = min(self._progress[each.id].next_round_at(each) for each in volumes)
        due = min(
            [
                due,
                *(
                    self._comparisons.next_round_due_at(each)
                    for each in volumes
                    if not is_in_last_step_of_leaving(each)
                ),
            ]
        )
        if due <= now and any(
            is_in_last_step_of_leaving(each) and self._is_used_only_by_tasks(each) for each in volumes
        ):
            return now + SHORT_RETRY_DELAY
        return max(due, *(self._progress[each.id].backoff_ends_at(each) for each in volumes))

    def _is_used_only_by_tasks(self, volume: types.Volume) -> bool:
        """Whether a volume that is leaving this node is still used by tasks, and by no standalone container.

        Those tasks are stopping, but may have a long grace period."""
        users = self.store.users(volume.spec.name)
        return bool(users) and not any(map(self.store.is_standalone, users))


def _is_precopy_for_move(volumes: Sequence[types.Volume]) -> bool:
    """Whether all these volumes are copied only to prepare a move, and their tasks have not been stopped for it yet."""
    return all(each.home.next_node_id and not each.copies and not is_in_last_step_of_leaving(each) for each in volumes)
