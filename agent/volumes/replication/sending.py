"""Runs a round of replication on the node that uses a volume (its primary node), and records its result. The module
`primary` decides when a round is due.

A *round* brings a volume's copies on other nodes up to date. This module chooses the nodes that get it, and how the
volume's containers are kept from writing. The volumes of a *copy set* are copied at one instant, and share a round.
"""

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol

import grpc
from swarm.basics.clock import Clock
from swarm.basics.errors import Conflict, FailedPrecondition, PermissionDenied
from swarm.basics.names import AGENT_PORT
from swarm.concurrency.pulse import Pulse
from swarm.network.addresses import with_default_port
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.session.mirror import Mirror
from agent.volumes.copies import VolumeMetadata, copy_target_ids
from agent.volumes.replication.comparison.schedule import ComparisonScheduler
from agent.volumes.replication.freezing import Freezer
from agent.volumes.replication.snapshots import advance_version_for_copy
from agent.volumes.replication.state import NEVER, ReplicationState, is_in_last_step_of_leaving
from agent.volumes.store import VolumeStore

if TYPE_CHECKING:  # most hosts send no copies
    from agent.volumes.replication.capture import Quiesce
    from agent.volumes.replication.rounds import RoundResult
    from agent.volumes.replication.sets import VolumeInSet
    from agent.volumes.replication.transfer import CopyTarget

log = logging.getLogger(__name__)

SMALL_VOLUME = 1 << 20  # bytes; an idle one moves in a single pass, for which a new container would have to wait
MAX_HOLD_BACK = 300.0  # seconds for which a slow or failing volume may delay the copies of its set


class ConnectToPeer(Protocol):
    def __call__(self, peer: dispatcher.NodePeer, patient: bool = False) -> grpc.aio.Channel: ...


@dataclass(eq=False)
class RoundSender:
    """Sends this node's volumes to the nodes that keep their copies, one round of replication for each call."""

    store: VolumeStore
    freezer: Freezer
    clock: Clock
    mirror: Callable[[], Mirror]
    connect: ConnectToPeer
    host_name: Callable[[], str]
    answers: Callable[[dispatcher.NodePeer], Awaitable[bool]]  # probes a peer's host
    comparisons: ComparisonScheduler
    changed: Pulse  # beats when a round has ended, or the managers have changed a volume

    async def run_round(self, volumes: Sequence[tuple[types.Volume, ReplicationState]]) -> None:
        """Runs one round of replication for a volume or a copy set, and records the result for each volume."""
        from agent.volumes.replication.sets import CopySetRound

        began, set_round = self.clock.monotonic(), secrets.token_hex(8) if len(volumes) > 1 else ""
        for _, progress in volumes:
            progress.began = began
            if not set_round:  # the rest of its set may wait for this round
                progress.holds_back_since = min(progress.holds_back_since, began)
        receivers = {id_ for volume, _ in volumes for id_ in _receiver_ids(volume)}
        members = {
            each.spec.name: self._prepare_volume_for_round(each, progress, set_round, receivers)
            for each, progress in volumes
        }
        made = CopySetRound(set_round, members, self._freeze_function_for, self.clock, MAX_HOLD_BACK)
        await made.run()
        for volume, progress in volumes:
            name, before = volume.spec.name, progress.problem
            if isinstance(result := made.results[name], Exception):
                progress.problem, progress.too_early = str(result), False
                progress.froze = made.froze or progress.froze
            else:
                self._record_result(volume, progress, members[name].targets, result)
            # A round that has only waited for other volumes or nodes needs no rest.
            has_worked = (not set_round or name in made.culprits) if isinstance(result, Exception) else result.ahead
            progress.record_round_duration(
                self.clock.monotonic() - began if has_worked and not volume.home.next_node_id else 0.0
            )
            is_behind = progress.problem or self.clock.monotonic() >= began + MAX_HOLD_BACK
            holds_back = name in made.culprits if set_round else is_behind
            progress.holds_back_since = min(progress.holds_back_since, began) if holds_back else NEVER
            progress.covered = began
            if progress.problem and progress.problem != before:
                log.warning("the volume %s was not copied: %s", name, progress.problem)
        self.changed.beat()
        for volume, progress in volumes:
            if not isinstance(result := made.results[volume.spec.name], Exception):
                await self._recheck_mismatches(volume, progress, members[volume.spec.name].targets, result)

    async def _recheck_mismatches(
        self, volume: types.Volume, progress: ReplicationState, targets: Mapping[str, CopyTarget], made: RoundResult
    ) -> None:
        """Rechecks the files whose checksums differed between the volume and its copies, after a round has updated those
        copies. `made` is the result of that round.

        The check is cancelled as soon as a move or a shutdown needs the next round, because stopped tasks wait for that
        round."""

        def is_next_round_urgent() -> bool:
            current = self.mirror().find(types.Volume, volume.id) or volume
            return (
                is_in_last_step_of_leaving(volume)
                or is_in_last_step_of_leaving(current)
                or progress.began < progress.stopped_at
            )

        if not is_next_round_urgent():
            async with asyncio.TaskGroup() as group:
                judging = group.create_task(self.comparisons.after_round(volume, targets, made, progress.began))
                judging.add_done_callback(lambda _: self.changed.beat())
                await self.changed.wait_until(lambda: judging.done() or is_next_round_urgent())
                judging.cancel()

    def _freeze_function_for(self, names: Collection[str]) -> Quiesce:
        """Returns a function whose context freezes all containers that use one of these volumes."""
        return lambda: self.freezer.frozen(lambda: sorted({user for name in names for user in self.store.users(name)}))

    def _prepare_volume_for_round(
        self, volume: types.Volume, progress: ReplicationState, set_round: str, receivers: set[str]
    ) -> VolumeInSet:
        """Builds the volume's part of a round: its target nodes, and the function that copies it.

        `receivers` are the ids of the nodes that get any volume of this round."""
        from agent.volumes.replication.sets import VolumeInSet
        from agent.volumes.replication.transfer import CopyTarget

        primary, peers = volume.home, self.mirror().peers
        paces = (
            {}
            if is_in_last_step_of_leaving(volume)
            else {primary.next_node_id: partial(self._count_and_throttle_move_bytes, volume, progress)}
        )
        targets = {
            id_: CopyTarget(
                _describe_receiver(self.host_name(), peers[id_]),
                partial(self.connect, peers[id_]),
                paces.get(id_),
                why_not_wait=partial(self._reason_to_abort, volume, peers[id_], receivers - {id_}),
            )
            for id_ in _receiver_ids(volume)
            if id_ in peers
        }
        return VolumeInSet(partial(self._copy_volume, volume, progress, targets, set_round), targets)

    async def _reason_to_abort(self, volume: types.Volume, peer: dispatcher.NodePeer, others: Collection[str]) -> str:
        """Returns why a stalled transfer to `peer` should be aborted, or an empty string if it should keep waiting.

        It is aborted only if the peer does not answer, and one of these holds:

        * The move for which the transfer began has ended, or the peer should no longer get a copy.
        * Another receiver does answer, so this node's own network works. Further waiting would delay stopped tasks, or
          the other receivers of the round (`others`)."""
        current, peers = self.mirror().find(types.Volume, volume.id) or volume, self.mirror().peers
        is_move_over = is_in_last_step_of_leaving(volume) and current.home.leaving_since != volume.home.leaving_since
        if is_move_over or peer.node_id not in copy_target_ids(current):
            return "" if await self.answers(peer) else "does not answer"
        for other in [peers[id_] for id_ in {*others, *_receiver_ids(current)} - {peer.node_id} if id_ in peers]:
            # If the gap is in this node's own link, the other one is silent before or afterwards too.
            if await self.answers(other):
                return "does not answer" if not await self.answers(peer) and await self.answers(other) else ""
        return ""

    async def _copy_volume(
        self,
        volume: types.Volume,
        progress: ReplicationState,
        targets: Mapping[str, CopyTarget],
        set_round: str,
        freeze: Quiesce,
    ) -> RoundResult:
        """Copies one volume to its `targets`, and returns the result. If the volume is leaving this node, no container
        can start to use it meanwhile."""
        from agent.volumes.blocks.patches import PatchBaseline
        from agent.volumes.replication.rounds import copy_round

        name, primary, commands = volume.spec.name, volume.home, volume.spec.copies
        progress.moved = 0
        if is_in_last_step_of_leaving(volume):
            # The managers may end the move before this round returns, and that drops its comparison.
            is_compared = self.comparisons.is_destination_verified(volume)
            async with self.store.lock_unused(name) as source:
                start = await self._next_copy_metadata(volume)
                start.left_at.CopyFrom(primary.leaving_since)
                made = await copy_round(start, source, targets, nullcontext, self.clock)
                if is_compared and not made.problems:
                    await asyncio.to_thread(self.store.history.mark_as_compared, name, start.version)
                return made
        progress.size = (await self.store.size(name) or 0) if primary.next_node_id else 0
        is_brief = 0 < progress.size <= SMALL_VOLUME and not (set_round or volume.copies or primary.rate)
        if is_brief and not await asyncio.to_thread(self.store.users, name):
            async with self.store.lock_unused(name) as source:
                start = await self._next_copy_metadata(volume)
                return await copy_round(start, source, targets, nullcontext, self.clock, is_unused=True)
        start = await self._next_copy_metadata(volume)
        start.set_round = set_round
        baseline = progress.baselines.get(primary.generation) or PatchBaseline()
        progress.baselines = {} if commands.before else {primary.generation: baseline}
        quiesce = (
            (lambda: self.freezer.between_copy_commands(self.store.users(name), commands))
            if commands.before
            else freeze
        )
        return await copy_round(
            start,
            self.store.path(name),
            targets,
            self.comparisons.add_checksum_reads_to_freeze(volume, quiesce),
            self.clock,
            changing=bool(commands.before),
            scratch=self.store.scratch,
            baseline=baseline,
        )

    def _record_result(
        self, volume: types.Volume, progress: ReplicationState, targets: Collection[str], made: RoundResult
    ) -> None:
        """Stores the result of the round `made` in the volume's replication state, `progress`."""
        name, primary = volume.spec.name, volume.home
        progress.reached = frozenset(targets) - frozenset(made.problems)
        problem = "; ".join(str(problem) for problem in made.problems.values())
        if problem != progress.problem and any(isinstance(each, Conflict) for each in made.problems.values()):
            self.store.history.branch_at_next_advance(
                name
            )  # or further rounds would carry the position past that of the better copy
        is_unknown_there = bool(problem) and all(isinstance(each, PermissionDenied) for each in made.problems.values())
        progress.too_early = is_unknown_there and not (progress.too_early or progress.problem)
        progress.problem = "" if progress.too_early else problem
        if unknown := [id_ for id_ in copy_target_ids(volume) if id_ not in self.mirror().peers]:
            progress.problem = (
                f"the managers have not yet sent the address of node {unknown[0]}, which should get a copy"
            )
        progress.froze = made.froze
        progress.sent_ahead_to = ""
        if primary.next_node_id in made.ahead and not is_in_last_step_of_leaving(volume):
            # A move needs neither the other copies nor a frozen pass, which a busy database may never complete.
            progress.sent_ahead_to, progress.problem, progress.reached = primary.next_node_id, "", frozenset(targets)
        if is_in_last_step_of_leaving(volume) and not (problem or progress.problem):
            progress.settled.CopyFrom(primary.leaving_since)

    async def _next_copy_metadata(self, volume: types.Volume) -> VolumeMetadata:
        """The metadata for the copies of the next round. Raises OSError."""
        label = await advance_version_for_copy(self.store, volume.spec.name, self.freezer)
        label.generation = volume.home.generation
        return label

    async def _count_and_throttle_move_bytes(self, volume: types.Volume, progress: ReplicationState, size: int) -> None:
        """Counts the bytes of a move and limits their rate. Raises FailedPrecondition if the move was cancelled."""
        current = self.mirror().find(types.Volume, volume.id)
        if current is None or volume.home.next_node_id not in copy_target_ids(current):
            raise FailedPrecondition("the move was cancelled")
        progress.moved += size
        if current.home.rate and not is_in_last_step_of_leaving(current):
            await asyncio.sleep(size / current.home.rate)


def _receiver_ids(volume: types.Volume) -> Sequence[str]:
    """The ids of the nodes that get the volume's next round.

    In the last step of a move, that is only the destination, so that the stopped tasks do not wait for other copies."""
    return (
        [volume.home.next_node_id]
        if is_in_last_step_of_leaving(volume) and volume.home.next_node_id
        else copy_target_ids(volume)
    )


def _describe_receiver(sender: str, peer: dispatcher.NodePeer) -> str:
    """The name of a copy's receiver in error messages: `node w1 (w2 → 10.0.0.1:7946)`."""
    return f"node {peer.name} ({sender} → {with_default_port(peer.address, peer.agent_port or AGENT_PORT)})"
