"""Holds the requests of one stack, and keeps them up to date with its releases. Pure.

A *request* is one numbered deployment, Git push, image update or rollback. Every change of a request goes through a
`RequestLedger`.
"""

from collections.abc import Callable, Collection
from itertools import chain

from swarm.basics.clock import timestamp
from swarm.basics.errors import Conflict
from swarm.basics.ids import IdSource
from swarm.v1.sources_pb2 import Source
from swarm.v1.stacks_pb2 import Release, StackRequest

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.requests import open_rehearsals
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds, merge_changes
from orchestrator.features.delivery.releases import candidates
from orchestrator.features.delivery.releases.history import Commits, changes_to_save, changes_to_save_stack
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import pushes
from orchestrator.features.delivery.requests.bases import record_spec_checksums
from orchestrator.features.delivery.requests.states import (
    is_waiting_to_be_submitted,
    move_to_next_stage,
    update_stage_from_outcome,
)
from orchestrator.stacks.states import OPEN_STAGES

KEPT_REQUESTS = 20  # the newest of each stack, besides the open ones


class RequestLedger:
    """A working copy of one stack's requests (deployments and rollbacks) and Git source, up to date with its releases.

    Callers change `requests` with `move_to_next_stage`, and edit `source`. They then store the result with `commits`.

    `running` has the ids of the source's deployments whose processes still run, if the caller knows them."""

    def __init__(self, snapshot: Snapshot, name: str, running: Collection[str] | None = None) -> None:
        self.snapshot, self.name, self._running = snapshot, name, running
        self.requests = list(copy_of(stored_stack_or_empty(snapshot, name)).requests)  # the oldest first
        self.source = copy_of(snapshot.table(kinds.SOURCE).by_name(name) or Source())
        self._ended: list[Change] = []
        self._refresh_requests(snapshot)

    @property
    def newest_push(self) -> StackRequest:
        """The request for the newest commit of the stack's Git repository. Empty if there is none."""
        return self.get(next((each.request for each in self.source.status.deployments), 0))

    def get(self, number: int) -> StackRequest:
        """Returns the request with this number, or an empty one if there is none."""
        return next((each for each in self.requests if each.number == number), StackRequest())

    def add(self, trigger: StackRequest.Trigger.ValueType, options: ReleaseOptions, now: float) -> StackRequest:
        """Adds a request, and begins its first attempt."""
        made = StackRequest(trigger=trigger, created_at=timestamp(now), user=options.user, commit=options.commit)
        made.number = 1 + max((each.number for each in self.requests), default=0)
        made.author.MergeFrom(options.author(trigger))
        move_to_next_stage(made, StackRequest.CAUSE_ATTEMPT_BEGAN)
        record_spec_checksums(self.snapshot, self.name, made)
        self.requests.append(made)
        return made

    def reason_for_superseding(self, request: StackRequest) -> str:
        """Returns the reason to give to the requests that `request` supersedes."""
        return f"request {request.number} began"

    def supersede(self, is_superseded: Callable[[Release], bool], reason: str) -> None:
        """Ends each deployment that is being rehearsed or waits for approval, if `is_superseded` is true for its record.

        `commits` then ends the request of that deployment too."""
        for rehearsal in map(copy_of, filter(is_superseded, open_rehearsals(self.snapshot, self.name))):
            candidates.end_rehearsal_with_error(rehearsal, Conflict(reason))
            self._ended.append(Update(rehearsal))

    def commits(self, ids: IdSource, decided: Commits | None = None) -> Commits:
        """Returns the transactions `decided`, and adds to the last one the changes that store the requests and the Git
        source."""
        *earlier, last = decided or [[]]
        after = self.snapshot.with_changes(merge_changes([*chain(*earlier), *last, *self._ended]))
        self._refresh_requests(after)
        stack, source = copy_of(stored_stack_or_empty(after, self.name)), copy_of(self.source)
        del stack.requests[:]
        for each in self.requests:
            if (
                each.stage in OPEN_STAGES
                or each is self.newest_push
                or self.requests[-1].number - each.number < KEPT_REQUESTS
            ):
                stack.requests.append(each)
        changes = [*last, *self._ended, *changes_to_save_stack(after, self.name, stack, ids)]
        if source.id:
            changes += changes_to_save(after.get(kinds.SOURCE, source.id), source)
        return list(filter(None, [*earlier, merge_changes(changes)]))

    def _refresh_requests(self, snapshot: Snapshot) -> None:
        for request in self.requests:
            # Once a later request exists, a failed rehearsal is not judged again.
            if request.stage != StackRequest.STAGE_FAILED or request.release or request is self.requests[-1]:
                update_stage_from_outcome(snapshot, self.name, request)
            if request.trigger == StackRequest.TRIGGER_PUSH and request is not self.newest_push:
                request.ClearField("retry_at")
                if is_waiting_to_be_submitted(request):
                    move_to_next_stage(request, StackRequest.CAUSE_OVERTAKEN, "its commit is no longer the newest")
            if request.release or not (request.stage in OPEN_STAGES or is_waiting_to_be_submitted(request)):
                request.ClearField("base")
        pushes.update_deployments_from_requests(snapshot, self.source, self.get, self._running)
