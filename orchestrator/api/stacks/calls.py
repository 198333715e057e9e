"""The calls about stacks: to check, deploy, roll back, approve, watch and forget them."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

from google.protobuf.message import Message
from swarm.audit.calls import current_call
from swarm.basics.errors import (
    Conflict,
    FailedPrecondition,
    InUse,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    RegistrySilent,
    SwarmError,
    Unavailable,
)
from swarm.basics.names import STACK_LABEL
from swarm.concurrency.retry import retry
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import Peer
from swarm.rpc.servers import current_peer
from swarm.specs.https.proxies import PROXY_PORTS
from swarm.specs.https.routes import take_labels
from swarm.specs.networking.ports import check_entries, port_keys, without_ports
from swarm.specs.syntax.checks import check_text
from swarm.v1 import control_pb2 as control
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.api.calls import CONFLICTS, Context, require_written
from orchestrator.api.credentials import check_service_login
from orchestrator.api.listing import fitting
from orchestrator.api.progress import shown_progress
from orchestrator.api.services.calls import ServiceCalls
from orchestrator.api.services.port_conflicts import check_ports_free, check_proxy_ports
from orchestrator.api.stacks.checks import check_stack
from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.images.trust import has_trust_rules, images_added_by_specs
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.roles import is_database
from orchestrator.core.store import Create, Snapshot, kinds
from orchestrator.core.store.hidden import without_hidden_fields
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.admission import require_owning_team
from orchestrator.core.teams.sources import (
    check_and_fill_git_deploy_request,
    check_source_deploys_own_stack,
    source_deployed_by,
)
from orchestrator.core.volumes.backups.sets import stack_volumes_with_backup_target
from orchestrator.core.volumes.emptying import (
    find_volume_replacements,
    mounts_dropped_by_deployment,
    replacements_losing_files,
)
from orchestrator.features.delivery.clones.settings import check_and_isolate_stack
from orchestrator.features.delivery.releases import beginning, recipes
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.contents import (
    capture_stack,
    current_objects,
    load_stack,
    objects_changed_since_release,
    objects_differing_from_deployed_commit,
    service_named,
    stack_of_release,
)
from orchestrator.features.delivery.releases.history import forget_stack
from orchestrator.features.delivery.releases.left_data import volumes_replaced_by_rollbacks
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests.approval import approve
from orchestrator.features.delivery.requests.deploying import deploy, record_refused_deployment
from orchestrator.features.delivery.requests.history import describe_requests
from orchestrator.features.delivery.requests.rollbacks import nothing_rolled_back_result, roll_back
from orchestrator.features.findings.storage.room import disk_space_warnings
from orchestrator.features.findings.storage.volumes import copy_interval_warnings
from orchestrator.stacks.checks import line_refusals
from orchestrator.stacks.execution import NOTHING_DEPLOYED, refuse
from orchestrator.stacks.messages import check_request
from orchestrator.stacks.model import KINDS, Stack
from orchestrator.stacks.plan import merged, plan
from orchestrator.stacks.states import has_served, is_finished

MAX_NAME = 255  # characters
MAX_PINNING = 8  # images that are looked up at the same time
_COMMIT = re.compile(r"([0-9a-f]{7,64}(-dirty)?)?")


class StackCalls(ServiceCalls):
    """A part of `ControlService`."""

    async def CheckStack(self, request: control.CheckStackRequest, context: Context) -> control.CheckStackResponse:
        snapshot = await self._read()
        response = await self._check_stack(snapshot, request)
        found = find_volume_replacements(
            snapshot, mounts_dropped_by_deployment(snapshot, request.services, prune=request.prune)
        )
        response.emptied.extend(
            map(str, replacements_losing_files(snapshot, found, await self._volumes.empty(snapshot, found)))
        )
        return response

    async def _check_stack(self, snapshot: Snapshot, request: control.CheckStackRequest) -> control.CheckStackResponse:
        response = await run_scan_in_thread_if_large(
            snapshot, partial(check_stack, request=request, ids=self.ids), about=request
        )
        used = {key for service in snapshot.services for key in port_keys(service.spec.ports)}
        ports = []
        for spec in request.services:
            with suppress(InvalidArgument):  # the response has that problem already
                check_entries(spec.ports)
                ports += without_ports(spec.ports, used)
        try:
            await check_ports_free(snapshot, ports, self.agent_channel)
            if any(spec.routes for spec in request.services) and not used & {("tcp", port) for port in PROXY_PORTS}:
                await check_proxy_ports(snapshot, self.agent_channel)
        except InUse as error:
            response.problems.append(str(error))
        return response

    async def DeployStack(self, request: control.DeployStackRequest, context: Context) -> control.ReleaseProgress:
        if release := self._submitted_by(request.request_id):
            return await self._begun(release)
        snapshot = await self._read()
        prepare = partial(_prepared, caller=current_peer(), request=request)
        stack, lost, to_check = await run_scan_in_thread_if_large(snapshot, prepare, about=request)
        checked = await self._check_stack(snapshot, to_check)
        refuse(map(FailedPrecondition, checked.problems), NOTHING_DEPLOYED)
        warnings = [*lost, *await self._pin_all(request, stack), *copy_interval_warnings(snapshot, stack.volumes)]
        warnings += disk_space_warnings(snapshot, stack.volumes)
        if any(spec.routes for spec in stack.services):
            with suppress(InUse):  # by a service that the release changes; `CheckStack` has refused the other cases
                warnings += await self._proxy_warnings(snapshot)
        options = ReleaseOptions(
            commit=request.commit,
            logins=request.logins,
            pruning=request.pruning,
            warnings=warnings,
            team=self._acting_team(request.name),
            actor=current_call().actor,
        )
        trigger = (
            stacks.StackRequest.TRIGGER_PUSH if current_peer().followed_stack else stacks.StackRequest.TRIGGER_DEPLOY
        )
        left = mounts_dropped_by_deployment(
            snapshot, stack.services, prune=True
        )  # the larger set, with or without pruning
        empty = await self._volumes.empty(snapshot, find_volume_replacements(snapshot, left))
        decide = partial(deploy, stack=stack, options=options, request=request, trigger=trigger, empty=empty)
        return await self._submit(request.request_id, decide, about=request)

    async def AbandonDeployment(
        self, request: control.AbandonDeploymentRequest, context: Context
    ) -> control.AbandonDeploymentResponse:
        check_text("reason", request.reason, maximum=MAX_NAME, empty=False)
        options, now = ReleaseOptions(actor=current_call().actor), self.clock.wall()
        decide = partial(
            record_refused_deployment, name=request.name, reason=request.reason, now=now, ids=self.ids, options=options
        )
        await self._write(stacks.Stack, request.request_id, decide)
        return control.AbandonDeploymentResponse()

    async def StageReleaseFile(
        self, request: control.StageReleaseFileRequest, context: Context
    ) -> control.StageReleaseFileResponse:
        check_text("stack", request.stack, maximum=MAX_NAME, empty=False)
        check_source_deploys_own_stack(current_peer(), request.stack)
        file = stacks.ReleaseFile(id=self.ids(), stack=request.stack, data=request.data)
        written = await self._write(stacks.ReleaseFile, request.request_id, lambda _: [Create(file)])
        return control.StageReleaseFileResponse(file_id=require_written(written).id)

    async def RollBackStack(self, request: control.RollBackStackRequest, context: Context) -> control.ReleaseProgress:
        snapshot = await self._read()
        options = ReleaseOptions(team=self._acting_team(request.name), actor=current_call().actor)
        decide = partial(
            roll_back,
            name=request.name,
            number=request.number,
            options=options,
            crosses_one_way=request.crosses_one_way,
            if_failed=request.if_failed,
            empty=await self._volumes.empty(snapshot, volumes_replaced_by_rollbacks(snapshot, request.name)),
        )
        if request.dry_run:
            made = await run_scan_in_thread_if_large(
                snapshot, partial(decide, now=self.clock.wall(), ids=self.ids, dry_run=True)
            )
            return control.ReleaseProgress(release=without_hidden_fields(made.release, listed=True), is_new=made.is_new)
        if has_trust_rules(snapshot) and not self._submitted_by(request.request_id):
            trial = await run_scan_in_thread_if_large(snapshot, partial(decide, now=self.clock.wall(), ids=self.ids))
            if trial.is_new:
                warnings = await self._admit_images(images_added_by_specs(snapshot, trial.release.contents.services))
                decide = partial(decide, options=replace(options, warnings=warnings))
        return await self._submit(
            request.request_id, decide, unchanged=partial(nothing_rolled_back_result, name=request.name)
        )

    async def ApproveStack(self, request: control.ApproveStackRequest, context: Context) -> control.ReleaseProgress:
        await self._read()
        options = ReleaseOptions(team=self._acting_team(request.name), actor=current_call().actor)
        decide = partial(approve, name=request.name, number=request.number, options=options)
        progress = await self._submit(request.request_id, decide)
        current_call().is_recorded = False  # the record of its release does not show that it was an approval
        return progress

    async def GetStack(self, request: control.GetRequest, context: Context) -> control.GetStackResponse:
        def show(snapshot: Snapshot) -> control.GetStackResponse:
            name = request.reference
            releases, current = snapshot.releases.of_stack(name)[::-1], capture_stack(snapshot, name)
            source = snapshot.table(kinds.SOURCE).by_name(name)
            stored = snapshot.table(kinds.STACK).by_name(name)
            if not (releases or source or stored) and current == Stack(name):
                raise NotFound(f"nothing found in stack: {name}")
            response = control.GetStackResponse(
                releases=[
                    without_hidden_fields(release, listed=release.number not in request.releases)
                    for release in releases
                ],
                source=source and without_hidden_fields(source),
                rehearsals=[
                    without_hidden_fields(each, listed=True) for each in reversed(snapshot.releases.rehearsals_of(name))
                ],
                stack=stored,
                backed_up=stack_volumes_with_backup_target(snapshot, name),
                requests=describe_requests(snapshot, name, self.clock.wall(), self.store.audit),
            )
            for check in response.stack.policy.checks:
                check.ClearField("author")  # `stack diff` compares the policy with that of the files
            if source and all(map(is_finished, releases)):
                response.source_drift.extend(objects_differing_from_deployed_commit(snapshot, source))
            if releases and has_served(releases[0]) and all(map(is_finished, releases)):
                response.drift.extend(objects_changed_since_release(stack_of_release(snapshot, releases[0]), current))
            return response

        return await self._shown(request, show)

    async def ForgetStack(self, request: control.RemoveRequest, context: Context) -> control.RemoveResponse:
        await self._write(stacks.Stack, request.request_id, partial(forget_stack, name=request.reference))
        return control.RemoveResponse()

    async def WatchRelease(
        self, request: control.WatchReleaseRequest, context: Context
    ) -> AsyncIterator[stacks.Release]:
        await self._read()
        with self.store.changes(kinds.RELEASE) as watch:
            sent = stacks.Release()
            while True:
                release = _find(self._seen(), request.stack, request.number, is_rehearsal=request.rehearsal)
                if release.meta.version != sent.meta.version:
                    if sent.state == stacks.RELEASE_STATE_PENDING:
                        await self._until_routes_served(release)
                    yield (sent := without_hidden_fields(release, listed=True))
                if is_finished(release):
                    return
                await watch.next()

    def _acting_team(self, stack: str) -> str:
        """The team for which the caller deploys the stack, as `Release.team` stores it.

        Empty for other callers than members."""
        caller = current_peer()
        return (
            require_owning_team(self.store.snapshot(), caller.deploys, "stack", stack).name
            if is_team_member(caller)
            else ""
        )

    async def _pin_all(self, request: control.DeployStackRequest, stack: Stack) -> list[str]:
        """Completes the specs of the services. Returns warnings."""
        snapshot, slots = self.store.snapshot(), asyncio.Semaphore(MAX_PINNING)
        logins = {each.service: each.login for each in request.logins}
        failures: dict[str, SwarmError] = {}
        is_push = bool(current_peer().followed_stack)

        async def pin(spec: ServiceSpec) -> list[str]:
            stored, resolve = service_named(snapshot, spec.name), request.resolve_image.get(spec.name, "always")
            if is_push and stored and is_database(snapshot, stored):  # unrelated code must not restart it
                resolve = "changed" if resolve == "always" else resolve
                recipes.clear_digests_built_from_same_inputs(
                    stored_stack_or_empty(snapshot, stack.name), request.recipes, spec, stored.spec
                )
            one = control.UpdateServiceRequest(
                spec=merged(spec, stored.spec, keep_digest=resolve != "always") if stored else spec,
                no_resolve_image=resolve == "never",
                login=logins.get(spec.name),
                needs_registry=request.needs_registry,
            )
            try:
                warnings = await self._pin(one, stored, has_digest=bool(spec.task.container.image_digest))
            except SwarmError as error:
                keeps_code = isinstance(
                    error, PermissionDenied | Unavailable | RegistrySilent
                )  # clients retry the last two
                failures[spec.name] = error if keeps_code else FailedPrecondition(str(error))
                return []
            spec.CopyFrom(one.spec)
            return warnings

        async def pin_in_slot(spec: ServiceSpec) -> list[str]:
            async with slots:
                await asyncio.sleep(0)  # otherwise all that need no registry would run in one turn of the event loop
                return await pin(spec)

        warnings = await asyncio.gather(*map(pin_in_slot, stack.services))
        refuse((failures[name] for name in sorted(failures)), NOTHING_DEPLOYED)
        return list(dict.fromkeys(warning for some in warnings for warning in some))

    async def _submit(
        self,
        request_id: str,
        decide: Callable[..., SubmittedRelease],
        *,
        about: Message | None = None,
        unchanged: Callable[[Snapshot], SubmittedRelease] | None = None,
    ) -> control.ReleaseProgress:
        """Decides and commits a request for a release, and returns its progress.

        `unchanged` answers again if the request made no release, but a second decision would."""
        idle_id = f"{request_id} unchanged" if request_id and unchanged else ""

        async def attempt() -> SubmittedRelease:
            if release := self._submitted_by(request_id):
                return SubmittedRelease([], release)
            if unchanged and self.store.written_by(idle_id) is not None:
                return unchanged(self.store.snapshot())
            if current_peer().followed_stack:
                source_deployed_by(self.store.snapshot(), current_peer())  # a rollback may have paused it meanwhile
            timed = partial(decide, now=self.clock.wall(), ids=self.ids)
            made = await run_scan_in_thread_if_large(self.store.snapshot(), timed, about=about)
            await self.releases.commit(made.commits, request_id if made.is_new else idle_id)
            return made

        async with self._writing:
            submitted = await retry(attempt, backoff=CONFLICTS, rng=self.rng, on=(Conflict,))
        if submitted.is_new:
            return await self._begun(submitted.release)
        return await self._progress(submitted.release, is_new=False)

    def _submitted_by(self, request_id: str) -> stacks.Release | None:
        written = (self.store.snapshot().releases.get(id_) for _, id_ in self.store.written_by(request_id) or ())
        return max(
            filter(None, written),
            key=lambda each: (each.meta.created_index, each.HasField("rehearsal"), each.number),
            default=None,
        )

    async def _begun(self, release: stacks.Release) -> control.ReleaseProgress:
        """Takes the first steps at once, which saves the client a call."""
        if release.HasField("rehearsal"):
            return control.ReleaseProgress(release=without_hidden_fields(release, listed=True), is_new=True)
        await self.releases.advance(release.id)
        release = _find(self.store.snapshot(), release.stack, release.number)
        await self._until_routes_served(release)
        return await self._progress(release, is_new=True)

    async def _until_routes_served(self, release: stacks.Release) -> None:
        changed = (self.store.snapshot().services.get(each.id) for each in release.services if each.routes_changed)
        await asyncio.gather(*(self.until_served(service.spec) for service in changed if service))

    async def _progress(self, release: stacks.Release, *, is_new: bool) -> control.ReleaseProgress:
        def converged(snapshot: Snapshot) -> Iterator[control.ServiceProgress]:
            for entry in release.services:
                if service := snapshot.services.get(entry.id):
                    progress = measure_rollout(snapshot, service, entry.before, self.clock.wall())
                    if progress.outcome == control.OUTCOME_CONVERGED:
                        yield shown_progress(snapshot, service, progress)

        found = await run_scan_in_thread_if_large(
            self.store.snapshot(), lambda each: fitting(converged(each), len(release.services))
        )
        return control.ReleaseProgress(
            release=without_hidden_fields(release, listed=True), is_new=is_new, converged=found
        )


def _find(snapshot: Snapshot, name: str, number: int, *, is_rehearsal: bool = False) -> stacks.Release:
    for release in snapshot.releases.rehearsals_of(name) if is_rehearsal else snapshot.releases.named(name):
        if release.number == number:
            return release
    noun = "rehearsal" if is_rehearsal else "release"
    raise NotFound(f'stack "{name}" has no {noun} {number}; it may have been removed')


def _prepared(
    snapshot: Snapshot, caller: Peer, request: control.DeployStackRequest
) -> tuple[Stack, list[str], control.CheckStackRequest]:
    """Returns the stack as it would be deployed, warnings, and the request that checks its plan. Raises SwarmError."""
    if caller.followed_stack:
        check_and_fill_git_deploy_request(snapshot, caller, request)
    stack = load_stack(snapshot, request.name, request.contents)
    _check_request(snapshot, request, stack)
    for spec in stack.services:
        take_labels(spec)
    stack, warnings = check_and_isolate_stack(snapshot, request, stack)
    planned = plan(stack, current_objects(snapshot), prune=bool(request.pruning))
    refuse(planned.refusals, NOTHING_DEPLOYED)
    return stack, warnings, check_request(stack, planned, b"")


def _check_request(snapshot: Snapshot, request: control.DeployStackRequest, stack: Stack) -> None:
    check_text("name", request.name, maximum=MAX_NAME, empty=False)
    beginning.check_stack_size(snapshot, stack)
    refuse(line_refusals(request.joined_commands), NOTHING_DEPLOYED)
    if not _COMMIT.fullmatch(request.commit):
        raise InvalidArgument(f"commit: {request.commit[:80]!r} is not the hash of a Git commit")
    if not set(request.resolve_image.values()) <= {"always", "changed", "never"}:
        raise InvalidArgument("resolve_image: the values are always, changed and never")
    for each in request.logins:
        check_service_login(each.login)
    for kind in KINDS:
        for spec in stack.specs(kind):
            if kind != "volume" and not stack.owns(spec):
                raise InvalidArgument(f'{kind} "{spec.name[:80]}" needs the label {STACK_LABEL}={stack.name}')
