"""The call that begins the restore of a stack."""

from collections.abc import Sequence
from functools import partial

from swarm.audit.calls import current_call
from swarm.identity.authorization import is_team_member
from swarm.rpc.servers import current_peer
from swarm.v1.control_pb2 import RestoreStackRequest
from swarm.v1.stacks_pb2 import Stack, StackRestore
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.api.calls import Context, require_written
from orchestrator.api.restores.plan import plan_restore
from orchestrator.api.restores.starting import start_warnings
from orchestrator.api.restores.trial import try_restore
from orchestrator.api.stacks.calls import StackCalls
from orchestrator.core.images.trust import images_added_by_specs
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Change, Snapshot, copy_of
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.admission import require_owning_team
from orchestrator.core.volumes.usage import service_names_by_volume
from orchestrator.features.delivery.releases.history import changes_to_save_stack
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests.rollbacks import roll_back


class RestoreCalls(StackCalls):
    """A part of `ControlService`."""

    async def RestoreStack(self, request: RestoreStackRequest, context: Context) -> StackRestore:
        """A new restore replaces one that still runs."""
        snapshot, name = await self._read(), request.name
        restore = await run_scan_in_thread_if_large(snapshot, partial(plan_restore, request=request))
        restore.MergeFrom(StackRestore(team=self._acting_team(name), actor=current_call().actor))
        if is_team_member(current_peer()):  # the plan may have more volumes than the request
            for each in restore.volumes:
                require_owning_team(snapshot, {restore.team}, "volume", each.name)
                for user in service_names_by_volume(snapshot).get(each.name, ()):
                    require_owning_team(snapshot, {restore.team}, "service", user)

        def begin(newest: Snapshot) -> list[Change]:
            stack = copy_of(stored_stack_or_empty(newest, name))
            stack.restore.CopyFrom(restore)
            return changes_to_save_stack(newest, name, stack, self.ids)

        specs = await run_scan_in_thread_if_large(snapshot, partial(self._specs_after, name=name, restore=restore))
        restore.warnings.extend(await self._admit_images(images_added_by_specs(snapshot, specs)))
        await run_scan_in_thread_if_large(
            self.store.snapshot(), lambda newest: self._try(newest.with_changes(begin(newest)), name)
        )
        if request.dry_run:  # the client shows this plan before each restore
            restore.warnings.extend(await start_warnings(snapshot, specs, self.resolve, self.agent_channel))
            return restore
        restore.id = self.ids()
        return require_written(await self._write(Stack, request.request_id, begin)).restore

    def _specs_after(self, snapshot: Snapshot, name: str, restore: StackRestore) -> Sequence[ServiceSpec]:
        """The services with which the stack continues. Raises SwarmError."""
        if not restore.release:
            return [each.spec for each in services_of(snapshot, name)]
        options, now = ReleaseOptions(team=restore.team, actor=restore.actor), self.clock.wall()
        made = roll_back(snapshot, name, restore.release, now, ids=self.ids, options=options, dry_run=True)
        return made.release.contents.services

    def _try(self, snapshot: Snapshot, name: str) -> None:
        try_restore(snapshot, stored_stack_or_empty(snapshot, name), self.clock.wall(), self.ids)
