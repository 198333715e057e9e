"""The leader's loop for clones: it fills their volumes, advances rehearsals, and removes expired stacks and finished
clones.

A *clone* is an isolated stack that starts with the data of another stack. Its volumes are *filled* once that data is copied
or restored into them. A *rehearsal* tries a release on a clone. A clone is *abandoned* if it must be removed early, because
its data could not be copied or production needs the disk space. A *report* is the list of progress lines that users see for
a release or a rehearsal.

Each job takes one step from the stored state, and may be repeated. So a new leader needs nothing from the old one.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

from swarm.audit.calls import acting_for
from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import SwarmError, Unavailable
from swarm.concurrency.retry import keep_trying
from swarm.concurrency.supervision import Supervisor
from swarm.concurrency.task_groups import first_failure
from swarm.specs.storage.backup_sets import choose, is_one_moment, mixed_moments
from swarm.specs.syntax import wording
from swarm.v1 import node_pb2
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.control_pb2 import Backup, BackupRepository
from swarm.v1.types_pb2 import NODE_STATE_READY, Node, RouteCheck, VolumeSpec

from orchestrator.core.objects.backups import find_volume_with_backup_plan
from orchestrator.core.queries.clones import are_clone_volumes_filled
from orchestrator.core.queries.gaps import silence_deadline
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, earliest, kinds
from orchestrator.core.store.jobs import ObjectJob, run_jobs
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.backups.schedule import backup_repository
from orchestrator.features.delivery.clones import images, rehearsals, removal
from orchestrator.features.delivery.clones.answers import route_probes
from orchestrator.features.delivery.releases.history import Commits, end_release
from orchestrator.features.delivery.releases.runner import NODE_RETRIES, ReleaseRunner
from orchestrator.stacks.states import has_outcome

log = logging.getLogger(__name__)

RECHECK = 2.0  # seconds after which a waiting job looks again; routes and timeouts change nothing in the store
MAX_SLEEP = 60.0  # seconds, because the wall clock may jump
REPORT_TIMEOUT = 60.0  # seconds until a node reports a new volume
KEPT_AFTER_FAILURE = 5.0  # seconds in which the client reads why a clone is abandoned

type OnProgress = Callable[[node_pb2.CloneVolumesResponse], Awaitable[object]]
type ChooseImages = Callable[[Iterable[node_pb2.ImageInfo]], Iterable[str]]  # returns names and ids


class CloneAgentCalls(Protocol):
    """The calls to agents that clones need. See `orchestrator.backups.clone_agents`."""

    async def clone(
        self, node: Node, request: node_pb2.CloneVolumesRequest, on_progress: OnProgress
    ) -> node_pb2.CloneVolumesResponse: ...

    async def list_backups(self, node: Node, repository: BackupRepository) -> Sequence[Backup]: ...

    async def ask_route(self, node: Node, task_id: str, check: RouteCheck) -> int: ...

    async def remove_volumes(self, node: Node, is_wanted: Callable[[VolumeSpec], bool]) -> None: ...

    async def remove_images(self, node: Node, choose: ChooseImages) -> None: ...


@dataclass(eq=False)
class CloneKeeper:
    """Fills the volumes of clones, advances rehearsals, and removes expired stacks and finished clones.

    It writes through `runner`, so its transactions share one lock with those of releases and API calls."""

    runner: ReleaseRunner
    nodes: CloneAgentCalls
    conclude: rehearsals.Conclude

    async def run(self, supervisor: Supervisor) -> None:
        """Runs the jobs of clones and rehearsals until it is cancelled."""
        await run_jobs(
            self.runner.store, (kinds.STACK, kinds.RELEASE, kinds.CLUSTER, kinds.NODE), self._due_jobs, supervisor
        )

    def _due_jobs(self, snapshot: Snapshot) -> Iterator[ObjectJob]:
        now = self._now()
        for stack in snapshot.table(kinds.STACK):
            name = f"clones and expiry of stack {stack.spec.name}"
            if removal.is_due_for_removal(snapshot, stack, now):
                yield ObjectJob(
                    name, partial(self._run_step_and_wait, stack.id, self._continue_removal), (stack.id, "remove")
                )
            elif removal.reason_to_abandon_clone(snapshot, stack, now):
                yield ObjectJob(
                    name, partial(self._run_step_and_wait, stack.id, self._abandon_clone), (stack.id, "abandon")
                )
            elif not are_clone_volumes_filled(stack.copy) and not stack.copy.error:
                yield ObjectJob(
                    name,
                    partial(self._run_step_and_wait, stack.id, self._fill_volumes_or_abandon_clone),
                    (stack.id, "fill"),
                )
                ends = (silence_deadline(snapshot.nodes.get(each.node_id), now) for each in stack.copy.volumes)
                if (at := earliest(ends)) is not None:  # then the clone is abandoned
                    yield ObjectJob(f"silent nodes of stack {stack.spec.name}", partial(asyncio.sleep, at - now), at)
            elif rehearsals.is_scheduled_rehearsal_due(snapshot, stack, now):
                yield ObjectJob(
                    name,
                    partial(self._run_step_and_wait, stack.id, self._begin_scheduled_rehearsal),
                    (stack.id, "schedule"),
                )
            elif (at := _next_expiry_or_rehearsal_time(stack, now)) is not None:
                yield ObjectJob(name, partial(asyncio.sleep, min(at - now, MAX_SLEEP)), at)
        for each in snapshot.releases.running_rehearsals():
            yield ObjectJob(
                f"rehearsal {each.number} of stack {each.stack}",
                partial(self._run_step_and_wait, each.id, self._advance_or_fail_rehearsal),
                each.id,
            )

    async def _run_step_and_wait(self, id_: str, step: Callable[[str], Awaitable[None]]) -> None:
        """Runs `step` for the stack or rehearsal with this id, and retries it after a SwarmError.

        Then waits until a stack, release, service or node changes, but at most `RECHECK` seconds."""
        report = partial(log.info, "work on the temporary stack or rehearsal %s has failed, and is retried: %s", id_)
        backoff = replace(NODE_RETRIES, attempts=None)
        with self.runner.store.changes(kinds.STACK, kinds.RELEASE, kinds.SERVICE, kinds.NODE) as watch:
            await keep_trying(partial(step, id_), report, rng=self.runner.rng, backoff=backoff, on=(SwarmError,))
            await watch.next_within(RECHECK)

    # ---------------------------------------------------------------------------------------------------- rehearsals

    async def _begin_scheduled_rehearsal(self, stack_id: str) -> None:
        def begin(snapshot: Snapshot, stack: stacks.Stack) -> Commits:
            if not rehearsals.is_scheduled_rehearsal_due(snapshot, stack, self._now()):
                return []
            return rehearsals.begin_scheduled_rehearsal(snapshot, stack, self._now(), self.runner.ids)

        await self._change_stack(stack_id, begin)

    async def _advance_or_fail_rehearsal(self, id_: str) -> None:
        try:
            await self.runner.retry(partial(self._advance_rehearsal, id_), on=(Exception,))
        except Exception as error:
            log.exception("rehearsal %s is marked as failed, because its next step keeps failing", id_)
            await self.runner.write(partial(rehearsals.fail_stuck_rehearsal, id_=id_, error=error))

    async def _advance_rehearsal(self, id_: str) -> None:
        snapshot, answers = self._snapshot(), dict[str, int]()
        rehearsal = snapshot.releases.get(id_)
        if rehearsal is None or has_outcome(rehearsal):
            return
        for route, task, check in route_probes(snapshot, rehearsal):
            answers[route] = await self.nodes.ask_route(snapshot.nodes[task.node_id], task.id, check)

        def advance(later: Snapshot) -> Commits:
            is_changed = later.releases.get(id_) != rehearsal
            if is_changed or any(each.route not in answers for each in route_probes(later, rehearsal)):
                return []  # it has ended meanwhile, or the stage has served
            return rehearsals.advance_rehearsal(
                later, rehearsal, answers, self._now(), self.runner.ids, conclude=self.conclude
            )

        with acting_for(rehearsal.actor):
            await self.runner.write(advance)

    # ------------------------------------------------------------------------------------------------------- volumes

    async def _fill_volumes_or_abandon_clone(self, stack_id: str) -> None:
        """Copies or restores the clone's volumes on all nodes.

        If one node fails, the retry starts again on all nodes."""
        snapshot = self._snapshot()
        stack = snapshot.table(kinds.STACK).get(stack_id)
        if (
            stack is None
            or are_clone_volumes_filled(stack.copy)
            or removal.reason_to_abandon_clone(snapshot, stack, self._now())
        ):
            return
        nodes = [snapshot.nodes[id_] for id_ in sorted({each.node_id for each in stack.copy.volumes})]

        async def clone_all() -> list[str]:
            barrier = asyncio.Barrier(1 if stack.copy.from_backups else len(nodes))
            backups = await self._choose_backups(stack) if stack.copy.from_backups else {}
            async with first_failure() as group:
                clone = partial(
                    self._fill_volumes_on_node, stack, barrier=barrier, backups=backups, is_alone=len(nodes) == 1
                )
                made = [group.create_task(clone(node)) for node in nodes]
            return [each.result() for each in made]

        try:
            lines = await self.runner.retry(clone_all)
        except SwarmError as error:
            final = type(error)(f"the volumes of {stack.copy.source} were not copied: {error}")
            await self._change_stack(stack.id, partial(_mark_clone_abandoned, error=final, now=self._now()))
        else:
            await self._change_stack(stack.id, partial(_mark_volumes_filled, lines=lines))

    async def _choose_backups(self, stack: stacks.Stack) -> dict[str, Backup]:
        """Chooses a backup for each volume of the original stack.

        Adds a warning to the report if the backups are from different moments."""
        snapshot, listed = self._snapshot(), {}
        for each in stack.copy.volumes:
            listed[each.source] = await self.nodes.list_backups(
                snapshot.nodes[each.node_id], _backup_repository(snapshot, each)
            )
        chosen = choose(listed)
        if not is_one_moment(chosen):
            await self._add_report_line(stack.id, f"Warning: {mixed_moments(chosen)}")
        return chosen

    async def _fill_volumes_on_node(
        self,
        stack: stacks.Stack,
        node: Node,
        *,
        barrier: asyncio.Barrier,
        backups: Mapping[str, Backup],
        is_alone: bool,
    ) -> str:
        """Asks one node to copy or restore the clone's volumes that belong on it. Returns a line for the report."""
        volumes = [each for each in stack.copy.volumes if each.node_id == node.id]
        start, has_waited = "  " if is_alone else f"  {node_name(node)}: ", False

        async def on_progress(progress: node_pb2.CloneVolumesResponse) -> None:
            nonlocal has_waited
            if progress.waits:
                has_waited = True
                await barrier.wait()
            elif not has_waited:  # a slow write would keep containers frozen
                await self._add_report_line(stack.id, start + _describe_copy_progress(progress))

        what = "Restoring the newest backup of" if stack.copy.from_backups else "Copying"
        await self._add_report_line(
            stack.id, f"{what} {', '.join(each.source for each in volumes)} on {node_name(node)}"
        )
        snapshot = self._snapshot()
        request = node_pb2.CloneVolumesRequest(stack=stack.spec.name, together=barrier.parties > 1)
        for each in volumes:
            added = request.volumes.add(source=each.source, name=each.name)
            if stack.copy.from_backups:
                added.repository.CopyFrom(_backup_repository(snapshot, each))
                added.backup_id = backups.get(each.source, Backup()).id
        made = await self.nodes.clone(node, request, on_progress)
        # Until the scheduler knows them, tasks would start elsewhere.
        with suppress(TimeoutError), self.runner.store.changes(kinds.NODE) as watch:
            async with asyncio.timeout(REPORT_TIMEOUT):
                while not all(self._node_reports_volume(node.id, each.name) for each in volumes):
                    await watch.next()
                return start + _describe_copy_result(made, self._now())
        raise Unavailable(
            f'node "{node_name(node)}" has not reported the new volumes to the managers within {REPORT_TIMEOUT:g} s; '
            "check that the node is up and connected, and try again"
        )

    async def _add_report_line(self, stack_id: str, line: str) -> None:
        await self._change_stack(
            stack_id, lambda snapshot, stored: [_changes_to_add_report_lines(snapshot, stored, line)]
        )

    def _node_reports_volume(self, node_id: str, volume: str) -> bool:
        return any(node.id == node_id for node in self._snapshot().nodes.with_volume(volume))

    async def _abandon_clone(self, stack_id: str) -> None:
        def abandon(snapshot: Snapshot, stack: stacks.Stack) -> Commits:
            if (error := removal.reason_to_abandon_clone(snapshot, stack, self._now())) is None:
                return []
            log.warning("stack %s: %s", stack.spec.name, error)
            return _mark_clone_abandoned(snapshot, stack, error=error, now=self._now())

        await self._change_stack(stack_id, abandon)

    async def _continue_removal(self, stack_id: str) -> None:
        """Takes the next step in the removal of a clone or an expired stack.

        The stack's services and other stored objects are removed first, then its volumes and images on the nodes, and the
        stack's own record last. Raises Unavailable while a node that may have the stack's data is down."""

        def step(snapshot: Snapshot, stack: stacks.Stack) -> Commits:
            if not removal.is_due_for_removal(snapshot, stack, self._now()):
                return []  # a deployment has renewed it
            if changes := removal.next_removal_changes(snapshot, stack, self._now(), self.runner.ids):
                return [changes]
            return (
                [removal.remove_volume_declarations(snapshot, stack)]
                if removal.is_removed_except_volumes_and_images(snapshot, stack)
                else []
            )

        if await self._change_stack(stack_id, step):
            return
        snapshot = self._snapshot()
        stack = snapshot.table(kinds.STACK).get(stack_id)
        if stack is None or not removal.is_removed_except_volumes_and_images(snapshot, stack):
            return
        if removal.next_removal_changes(snapshot, stack, self._now(), self.runner.ids):
            return  # its last service has just gone
        ready = [node for node in snapshot.nodes if node.status.state == NODE_STATE_READY]
        # A node that fails or hangs must not keep the data on the others.
        for error in await asyncio.gather(
            *(self._remove_volumes_and_images_from_node(stack, node) for node in ready), return_exceptions=True
        ):
            if error is not None:
                raise error
        if absent := removal.down_nodes_blocking_removal(snapshot, stack):
            raise Unavailable(f'the removal waits until node "{node_name(absent[0])}" is back, or is removed')
        await self._change_stack(stack_id, lambda _, stored: [[Remove(kinds.STACK, stored.id)]])

    async def _remove_volumes_and_images_from_node(self, stack: stacks.Stack, node: Node) -> None:
        await self.nodes.remove_volumes(node, partial(removal.owns_volume, stack))
        if stack.images:
            await self.nodes.remove_images(
                node, lambda stored: images.images_to_remove_from_node(self._snapshot(), stack, stored)
            )

    # --------------------------------------------------------------------------------------------------------- parts

    def _snapshot(self) -> Snapshot:
        return self.runner.store.snapshot()

    def _now(self) -> float:
        return self.runner.clock.wall()

    async def _change_stack(self, stack_id: str, decide: Callable[[Snapshot, stacks.Stack], Commits]) -> bool:
        """Commits what `decide` returns for the stack, unless the stack is gone. Returns whether anything was written."""

        def if_stored(snapshot: Snapshot) -> Commits:
            stack = snapshot.table(kinds.STACK).get(stack_id)
            return [] if stack is None else decide(snapshot, stack)

        return await self.runner.write(if_stored)


def _backup_repository(snapshot: Snapshot, volume: stacks.StackCopy.Volume) -> BackupRepository:
    return backup_repository(
        snapshot, find_volume_with_backup_plan(snapshot, volume.source).spec.backups, volume.source
    )


def _next_expiry_or_rehearsal_time(stack: stacks.Stack, now: float) -> float | None:
    """Returns the next time at which the stack expires or its scheduled rehearsal is due.

    None if neither lies ahead."""
    times = seconds_of(stack.expires_at), rehearsals.next_scheduled_rehearsal_time(stack) or 0
    return min((each for each in times if each > now), default=None)


def _changes_to_add_report_lines(snapshot: Snapshot, stack: stacks.Stack, *lines: str) -> list[Change]:
    """Returns the changes that add lines to the report of the clone's rehearsal, or else to the clone's running
    releases."""
    rehearsal = snapshot.releases.get(stack.copy.rehearsal_id)
    reports = [copy_of(each) for each in ([rehearsal] if rehearsal else snapshot.releases.named(stack.spec.name))]
    reports = [each for each in reports if not has_outcome(each) and lines[0] not in each.steps[-1:]]
    for report in reports:
        report.steps.extend(lines)
        if rehearsal is not None and are_clone_volumes_filled(stack.copy):
            report.steps.append(rehearsals.stage_title(rehearsal))
    return [Update(report) for report in reports]


def _describe_copy_progress(made: node_pb2.CloneVolumesResponse) -> str:
    copied = wording.memory(made.copied_bytes)
    return f"{copied} of {wording.memory(made.size_bytes)}" if made.size_bytes else f"{copied} so far"


def _describe_copy_result(made: node_pb2.CloneVolumesResponse, now: float) -> str:
    size = wording.memory(made.size_bytes) + (" as reflinks" if made.shares_blocks else "")
    if made.HasField("contents_at"):
        return f"{size} from a backup that is {wording.duration(max(0, round(now - seconds_of(made.contents_at))))} old"
    return f"{size}; writes paused for {made.frozen_seconds:.2f} s"


def _mark_volumes_filled(snapshot: Snapshot, stack: stacks.Stack, *, lines: list[str]) -> Commits:
    changed = copy_of(stack)
    for volume in changed.copy.volumes:
        volume.is_filled = True
    return [[Update(changed), *_changes_to_add_report_lines(snapshot, changed, *lines)]]


def _mark_clone_abandoned(snapshot: Snapshot, stack: stacks.Stack, *, error: SwarmError, now: float) -> Commits:
    """Returns the transaction that records `error` in the clone, fails its running releases, and lets it expire in a few
    seconds."""
    changed = copy_of(stack)
    changed.copy.error = str(error)
    changed.expires_at.CopyFrom(timestamp(now + KEPT_AFTER_FAILURE))
    releases = [copy_of(each) for each in snapshot.releases.named(stack.spec.name) if not has_outcome(each)]
    for release in releases:
        end_release(release, stacks.RELEASE_STATE_FAILED, error)
    return [[Update(changed), *map(Update, releases)]]
