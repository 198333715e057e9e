"""The call that begins the restore of a stack."""

from __future__ import annotations

from functools import partial

from swarm.audit.calls import current_call
from swarm.identity.authorization import is_member
from swarm.rpc.servers import current_peer
from swarm.v1.control_pb2 import RestoreStackRequest
from swarm.v1.stacks_pb2 import Stack, StackRestore

from orchestrator.api.calls import Context, require_written
from orchestrator.api.restores.plan import plan_restore
from orchestrator.api.stacks.calls import StackCalls
from orchestrator.delivery.releases.history import stack_changes
from orchestrator.delivery.releases.options import ReleaseOptions
from orchestrator.delivery.requests.rollbacks import roll_back
from orchestrator.objects.volumes import services_using
from orchestrator.queries.clones import stack_named
from orchestrator.store import Change, Snapshot, copy_of
from orchestrator.store.threads import in_thread
from orchestrator.teams.admission import owning_team


class RestoreCalls(StackCalls):
    """A part of `ControlService`."""

    async def RestoreStack(self, request: RestoreStackRequest, context: Context) -> StackRestore:
        """A new restore replaces one that still runs."""
        snapshot, name = await self._read(), request.name
        restore = await in_thread(snapshot, partial(plan_restore, request=request))
        restore.MergeFrom(StackRestore(team=self._acting_team(name), actor=current_call().actor))
        if is_member(current_peer()):  # the plan may have more volumes than the request
            for each in restore.volumes:
                owning_team(snapshot, {restore.team}, "volume", each.name)
                for user in services_using(snapshot).get(each.name, ()):
                    owning_team(snapshot, {restore.team}, "service", user)
        if restore.release:  # a refusal of the rollback must not come when the volumes are replaced
            options = ReleaseOptions(team=restore.team, actor=restore.actor)
            trial = partial(roll_back, name=name, number=restore.release, now=self.clock.wall(), ids=self.ids)
            await in_thread(snapshot, partial(trial, options=options, dry_run=True))
        if request.dry_run:
            return restore
        restore.id = self.ids()

        def begin(newest: Snapshot) -> list[Change]:
            stack = copy_of(stack_named(newest, name))
            stack.restore.CopyFrom(restore)
            return stack_changes(newest, name, stack, self.ids)

        return require_written(await self._write(Stack, request.request_id, begin)).restore
