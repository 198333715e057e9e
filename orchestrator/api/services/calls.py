"""The calls about services: to create, change, watch, move and remove them, and to read their logs."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial

from google.protobuf.message import Message
from swarm.audit.calls import acting_for, current_call
from swarm.basics.errors import InvalidArgument, RegistrySilent, SwarmError
from swarm.identity.authorization import is_team_member
from swarm.rpc.large import is_large, off_loop_if_large
from swarm.rpc.servers import current_peer
from swarm.rules.feature_levels import check_managers
from swarm.specs.https.routes import route_secrets, take_labels
from swarm.specs.images.references import registry_of
from swarm.specs.networking.ports import as_entries, each_port
from swarm.specs.services import check_service_spec
from swarm.specs.storage.replacements import emptying_refusal
from swarm.specs.storage.replicas import may_share_volume
from swarm.specs.teams.ownership import default_network_of
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.audit_pb2 import Actor
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.api import lists, related, views
from orchestrator.api.calls import Context, require_written
from orchestrator.api.credentials import check_service_login, own_auth
from orchestrator.api.images.resolving import HostImages, OwnImage, find_own
from orchestrator.api.images.trust import TrustCalls
from orchestrator.api.listing import fitting
from orchestrator.api.progress import comparison, needed_of_user, shown_progress, summarize, watched_progress
from orchestrator.api.services import port_conflicts, requests
from orchestrator.api.services.image_ports import set_image_ports
from orchestrator.api.services.images import ImageLookup, OwnResolver, fits_no_node
from orchestrator.api.services.one_offs import create_one_off
from orchestrator.api.services.port_conflicts import check_ports_free, check_proxy_ports
from orchestrator.api.traffic import read_traffic
from orchestrator.api.volumes import moves as moving
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.controllers.stall_reason import SLOW
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.images.catalog import can_publish_names, similar_name
from orchestrator.core.images.publishing import publish
from orchestrator.core.images.trust import images_added_to
from orchestrator.core.objects.logins import with_service_login
from orchestrator.core.objects.networks import create_network
from orchestrator.core.queries.lookup import find_service
from orchestrator.core.services import changes as services
from orchestrator.core.services.canaries import with_canary_spec
from orchestrator.core.services.closed_paths import describe_closed_paths
from orchestrator.core.services.declarations.labels import check_boolean_labels
from orchestrator.core.services.edits import forget_failed_edit_if_rolled_back, record_failed_command
from orchestrator.core.services.gate import AdmittedChanges
from orchestrator.core.services.replica_checks import check_replica_volumes, snapshot_for_replica_volume_check
from orchestrator.core.services.routes import check_route_secrets, check_routes, plan_route_removal_from_stack_siblings
from orchestrator.core.services.update_defaults import effective_update_config, gets_default_order_and_failure_action
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.builds import image_rights_of_caller
from orchestrator.core.teams.visibility import visible_service_ids, visible_snapshot
from orchestrator.core.volumes.emptying import (
    find_volume_replacements,
    mounts_dropped_by_change,
    replacements_losing_files,
)
from orchestrator.features.findings.routes.proxies import missing_proxy_findings

COMPARE_INTERVAL = 1.0  # seconds between two readings of the proxies for one watcher
RELEASE_INTERVAL = 1.0  # seconds between two looks at the release for which a watcher waits
WATCH_DELAY_PER_TASK = 1e-4  # seconds between updates for each task of the service, so once a second for 10,000 tasks
SpecRequest = control_pb2.CreateServiceRequest | control_pb2.UpdateServiceRequest


def _check_login(request: SpecRequest) -> None:
    if request.HasField("login"):
        check_service_login(request.login)


def _released(snapshot: Snapshot, request: SpecRequest) -> Snapshot:
    """The state in which the routes that the request takes are free."""
    return (
        snapshot.with_changes(plan_route_removal_from_stack_siblings(snapshot, request.spec))
        if request.take_routes
        else snapshot
    )


class ServiceCalls(TrustCalls):
    """The part of `ControlService` that handles the calls about services."""

    async def CheckImages(
        self, request: control_pb2.CheckImagesRequest, context: Context
    ) -> control_pb2.CheckImagesResponse:
        default = require_cluster(self.store.snapshot()).spec.default_registry
        own = self._own_resolver([], for_team=is_team_member(current_peer()))
        lookup = ImageLookup(
            lambda image: self.resolve(image, ""), default, own, self._similar, asks_registry=not request.only_in_swarm
        )
        response = await lookup.check(request.images)
        if request.HasField("routed"):
            spec, request.routed.dry_run = request.routed.spec, True
            try:
                await self._pin(request.routed, self.store.snapshot().services.by_name(spec.name))
                if may_share_volume(spec):
                    snapshot = self.store.snapshot()
                    check_replica_volumes(snapshot, snapshot_for_replica_volume_check(snapshot, [spec]), [spec.name])
            except RegistrySilent:
                raise  # the client retries
            except SwarmError as error:
                response.missing.append(str(error))
        return response

    async def CreateService(
        self, request: control_pb2.CreateServiceRequest, context: Context
    ) -> control_pb2.CreateServiceResponse:
        await self._check_spec(request.spec)
        check_boolean_labels(request.spec, types_pb2.ServiceSpec())
        warnings = []
        if self._replayed(types_pb2.Service, request.request_id) is None:  # find errors before asking the registry
            await self._add_team_network(request.spec)
            trial = partial(services.create_service, spec=request.spec, ids=self.ids, take_routes=request.take_routes)
            await off_loop_if_large(request, partial(trial, self.store.snapshot()))
            await check_ports_free(self.store.snapshot(), request.spec.ports, self.agent_channel)
            warnings += await self._check_routes(request, types_pb2.ServiceSpec())
        _check_login(request)
        warnings += await self._pin(request, None)
        create = partial(requests.create_service, request=request, ids=self.ids)
        service = require_written(await self._write_spec(request, "", create, warnings))
        return control_pb2.CreateServiceResponse(service=service, warnings=warnings)

    async def CreateOneOff(
        self, request: control_pb2.CreateOneOffRequest, context: Context
    ) -> control_pb2.CreateServiceResponse:
        request.one_off.SetInParent()
        decide = partial(create_one_off, request=request, ids=self.ids)
        about = self._with_stored_spec(request)
        warnings = await self._admit_changes(request.request_id, decide, about=about)
        written = await self._write(types_pb2.Service, request.request_id, decide, about=about)
        return control_pb2.CreateServiceResponse(service=require_written(written), warnings=warnings)

    async def ListServices(
        self, request: control_pb2.ListRequest, context: Context
    ) -> control_pb2.ListServicesResponse:
        return await self._shown(request, lambda snapshot: lists.list_services(snapshot, request))

    async def GetService(self, request: control_pb2.GetRequest, context: Context) -> control_pb2.GetServiceResponse:
        def show(snapshot: Snapshot) -> control_pb2.GetServiceResponse:
            service = find_service(snapshot, request.reference)
            notices = port_conflicts.notices(snapshot, service)
            summary = summarize(TaskCounter(snapshot), service)
            if gets_default_order_and_failure_action(snapshot, service.spec):
                summary.safe_order = (
                    effective_update_config(snapshot, service).order or types_pb2.UPDATE_ORDER_STOP_FIRST
                )
            summary.ignores_start_first = requests.ignores_start_first(snapshot, service)
            response = control_pb2.GetServiceResponse(summary=summary, notices=notices)
            if request.with_related:
                related.attach(response, related.of_service(snapshot, service))
            return response

        return await self._shown(request, show, of_one=True)

    async def UpdateService(
        self, request: control_pb2.UpdateServiceRequest, context: Context
    ) -> control_pb2.UpdateServiceResponse:
        user = (current_call().actor or Actor()).user
        if request.failed_version:
            return await self._note_failure(request, user)
        try:
            return await self._update_service(request, user)
        finally:
            if request.rollback and not request.dry_run:
                await self._forget_undone_failure(request.reference, user)

    async def _update_service(
        self, request: control_pb2.UpdateServiceRequest, user: str
    ) -> control_pb2.UpdateServiceResponse:
        _check_login(request)
        warnings: list[str] = []
        if request.take_routes and (request.rollback or request.promote or not request.version):
            raise InvalidArgument("take_routes: only an update with a spec and a version can take routes")
        current = find_service(self.store.snapshot(), request.reference)
        if request.version and not (request.rollback or request.promote):
            if request.canary_tasks and current.HasField("canary"):  # so that its image stays pinned
                current = with_canary_spec(self.store.snapshot(), current)
            await self._check_spec(request.spec)
            check_boolean_labels(request.spec, current.spec)
            warnings += await self._check_routes(request, current.spec)
            warnings += await self._pin(request, current)
            known = {port.SerializeToString() for port in each_port(current.spec.ports)}
            new_ports = as_entries(
                [port for port in each_port(request.spec.ports) if port.SerializeToString() not in known]
            )
            await check_ports_free(self.store.snapshot(), new_ports, self.agent_channel)
        now = self.clock.wall()
        change = partial(requests.change_service, request=request, now=now, ids=self.ids, user=user)
        warnings += await self._check_emptied(request, current, change)
        if request.rollback or request.promote:
            warnings += await self._admit_changes(request.request_id, lambda snapshot: change(snapshot).changes)
        if request.dry_run:
            preview = partial(requests.preview_change, request=request, now=now, ids=self.ids, user=user)
            response = await run_scan_in_thread_if_large(
                await self._read(), preview, about=self._with_stored_spec(request)
            )
            response.warnings[:] = [*warnings, *response.warnings]
            return response
        written = await self._write_spec(request, current.id, change, warnings)
        service = written or find_service(self.store.snapshot(), request.reference)
        if service.spec.routes != current.spec.routes:
            await self.until_served(service.spec)
        return control_pb2.UpdateServiceResponse(service=service, warnings=warnings)

    async def _check_emptied(
        self,
        request: control_pb2.UpdateServiceRequest,
        service: types_pb2.Service,
        change: Callable[[Snapshot], AdmittedChanges],
    ) -> list[str]:
        """Warns of the paths that would get an empty volume in the place of files, or raises FailedPrecondition."""
        snapshot, spec = self.store.snapshot(), request.spec
        if request.rollback and service.spec.task.container.mounts:
            with suppress(SwarmError):  # the rollback itself reports it
                spec = snapshot.with_changes(change(snapshot).changes).services[service.id].spec
        found = find_volume_replacements(
            snapshot,
            mounts_dropped_by_change(snapshot, [service.spec], [spec] if spec.name == service.spec.name else []),
        )
        found = replacements_losing_files(snapshot, found, await self._volumes.empty(snapshot, found))
        if found and request.keeps_data and not request.dry_run:
            raise emptying_refusal(list(map(str, found)))
        return [each.describe("gets") for each in found]

    async def _note_failure(
        self, request: control_pb2.UpdateServiceRequest, user: str
    ) -> control_pb2.UpdateServiceResponse:
        def decide(snapshot: Snapshot) -> list[Change]:
            return record_failed_command(
                find_service(snapshot, request.reference), request.failed_version, user, self.clock.wall()
            )

        if not request.dry_run:
            with acting_for(Actor()):  # it changes no setting, so the audit log must not show an update
                await self._write(types_pb2.Service, request.request_id, decide)
        return control_pb2.UpdateServiceResponse(service=find_service(self.store.snapshot(), request.reference))

    async def _forget_undone_failure(self, reference: str, user: str) -> None:
        def decide(snapshot: Snapshot) -> list[Change]:
            return forget_failed_edit_if_rolled_back(
                snapshot, find_service(snapshot, reference), user, self.clock.wall()
            )

        with suppress(SwarmError), acting_for(Actor()):  # the caller needs the result of the rollback
            if decide(self.store.snapshot()):
                await self._write(types_pb2.Service, self.ids(), decide)

    async def SetServiceStopped(
        self, request: control_pb2.SetServiceStoppedRequest, context: Context
    ) -> control_pb2.UpdateServiceResponse:
        written = await self._write(
            types_pb2.Service,
            request.request_id,
            lambda snapshot: requests.stop_or_start(
                find_service(snapshot, request.reference), request, self.clock.wall()
            ),
        )
        return control_pb2.UpdateServiceResponse(
            service=written or find_service(self.store.snapshot(), request.reference)
        )

    async def RebalanceServices(
        self, request: control_pb2.RebalanceServicesRequest, context: Context
    ) -> control_pb2.RebalanceServicesResponse:
        now, response = self.clock.wall(), control_pb2.RebalanceServicesResponse()

        def decide(snapshot: Snapshot) -> list[Change]:
            plan = requests.plan_of(snapshot, request.references, now)
            begun = [*plan.begin, *plan.later] if request.dry_run else plan.begin
            moves = fitting(requests.shown_moves(snapshot, begun), requests.MAX_PREVIEWED)
            response.Clear()
            response.moves.extend(moves)
            response.unfinished = bool(plan.begin or plan.later or plan.under_way)
            response.holds.extend(plan.holds[: requests.MAX_PREVIEWED])
            changes, volumes = moving.begin(snapshot, plan.begin[: len(moves)], now, ids=self.ids)
            response.volumes.extend(volumes)
            return changes

        if request.dry_run:
            decide(await self._read())
        else:
            await self._write(types_pb2.Task, request.request_id, decide)
        return response

    async def MoveService(
        self, request: control_pb2.MoveServiceRequest, context: Context
    ) -> control_pb2.MoveServiceResponse:
        response = control_pb2.MoveServiceResponse()

        def decide(snapshot: Snapshot) -> list[Change]:
            changes, planned = moving.move(snapshot, request, self.clock.wall(), ids=self.ids)
            response.CopyFrom(planned)
            return changes

        if request.dry_run:
            decide(await self._read())
        else:
            await self._write(types_pb2.Volume, request.request_id, decide)
            if not response.HasField("service"):  # the request was repeated
                decide(self.store.snapshot())
        return response

    async def ListRevisions(
        self, request: control_pb2.GetRequest, context: Context
    ) -> control_pb2.ListRevisionsResponse:
        return await self._shown(request, lambda snapshot: requests.list_revisions(snapshot, request.reference))

    async def _add_team_network(self, spec: types_pb2.ServiceSpec) -> None:
        """Creates a team's default network at its first use, if `spec` names it."""
        team = self.store.snapshot().teams.owner_of(spec.name)
        if team is None or (name := default_network_of(team.spec)) not in (each.network for each in spec.task.networks):
            return

        def decide(snapshot: Snapshot) -> list[Change]:
            network = types_pb2.NetworkSpec(name=name, driver="overlay")
            return [] if snapshot.networks.named(name) else create_network(snapshot, network, ids=self.ids)

        await self._write(types_pb2.Network, "", decide)

    async def _check_spec(self, spec: types_pb2.ServiceSpec) -> None:
        """Turns the spec's route labels into routes, and validates the spec.

        The check of the request's feature level has not seen the routes that came as labels."""
        take_labels(spec)
        if spec.routes:
            await off_loop_if_large(spec, partial(check_managers, spec, self.forwarder.level()))
        await off_loop_if_large(spec, partial(check_service_spec, spec))

    async def _write_spec(
        self, request: SpecRequest, service_id: str, change: Callable[[Snapshot], AdmittedChanges], warnings: list[str]
    ) -> types_pb2.Service | None:
        """Commits the change of a spec like `_write`, with the request's login, and returns the service.

        Adds the gate's warnings to `warnings`. `service_id` is empty for a new service."""
        latest: list[str] = []

        def decide(snapshot: Snapshot) -> list[Change]:
            changes, latest[:] = change(snapshot)
            return with_service_login(snapshot, changes, service_id, request.login) if request.login.name else changes

        about = request if isinstance(request, control_pb2.CreateServiceRequest) else self._with_stored_spec(request)
        written = await self._write(types_pb2.Service, request.request_id, decide, about=about)
        warnings += latest
        snapshot = self.store.snapshot()
        own = snapshot.services.get(service_id) or snapshot.services.by_name(request.spec.name)
        return own if written and own and written.id != own.id else written  # it may be a service that lost a route

    def _with_stored_spec(self, request: control_pb2.UpdateServiceRequest | control_pb2.CreateOneOffRequest) -> Message:
        """What a request about a service has to check: itself if it is large, or else the stored spec."""
        with suppress(SwarmError):  # the decision reports it
            if not is_large(request):
                return find_service(self.store.snapshot(), request.reference).spec
        return request

    async def _check_routes(self, request: SpecRequest, before: types_pb2.ServiceSpec) -> list[str]:
        """Checks the spec's routes for conflicts, and checks their secrets. Returns warnings about the proxies."""
        snapshot, spec = _released(self.store.snapshot(), request), request.spec
        check_routes(snapshot, spec, before)
        if any(route_secrets(spec.routes)):
            await asyncio.to_thread(check_route_secrets, snapshot, spec, before)
        return await self._proxy_warnings(snapshot) if spec.routes else []

    async def _proxy_warnings(self, snapshot: Snapshot) -> list[str]:
        unserved = [f"{each.problem}; {each.advice}" for each in missing_proxy_findings(snapshot)]
        return [*unserved, *await check_proxy_ports(snapshot, self.agent_channel)]

    async def _pin(
        self,
        request: SpecRequest,
        current: types_pb2.Service | None,
        *,
        has_digest: bool = False,
    ) -> list[str]:
        snapshot, task = self.store.snapshot(), request.spec.task
        default = require_cluster(snapshot).spec.default_registry

        before = current or types_pb2.Service()
        silent: set[str] = set()

        def auth(image: str) -> str:
            return own_auth(snapshot, before.id, request.login, registry_of(image, default))

        async def resolve(image: str) -> ResolveImageResponse:
            try:
                return await self.resolve(image, auth(image))
            except asyncio.CancelledError:
                silent.add(image)
                raise

        found: list[OwnImage] = []
        lookup = ImageLookup(
            resolve,
            default,
            own=self._own_resolver(found, for_team=snapshot.teams.owner_of(request.spec.name) is not None),
            similar=self._similar,
            services=self._seen().services,
            hosts=HostImages(snapshot, self.agent_channel, found, image_rights_of_caller(snapshot, current_peer())),
            asks_registry=not request.no_resolve_image,
            needs_registry=isinstance(request, control_pb2.UpdateServiceRequest) and request.needs_registry,
        )
        warnings = await lookup.pin(task, current.spec.task if current else None, has_digest=has_digest)
        warnings += await lookup.pin_steps(task, before.spec.task)
        warnings += await self._admit_images(images_added_to(current, task), request.login, silent)
        warnings += await set_image_ports(
            snapshot, request.spec, before, self.agent_channel, node_id=self.node_id, auth=auth(task.container.image)
        )
        for own in found:
            warnings += own.warnings
            if own.publish_as is not None and not (
                isinstance(request, control_pb2.UpdateServiceRequest) and request.dry_run
            ):
                decide = partial(publish, offered=own.image, names=own.publish_as, now=self.clock.wall())
                await self._write(types_pb2.Image, self.ids(), decide)
        return [*warnings, *fits_no_node(task, snapshot.nodes)]

    def _similar(self, image: str) -> str:
        return similar_name(self._seen(), image)

    def _own_resolver(self, found: list[OwnImage], *, for_team: bool) -> OwnResolver | None:
        """Returns a resolver for the swarm's own images, or None if the swarm takes no images of its own.

        The resolver adds what it finds to `found`."""

        async def resolve(image: str, digest: str) -> ResolveImageResponse | None:
            snapshot = self.store.snapshot()
            own = await find_own(snapshot, image, digest, self.agent_channel, self.clock.wall(), for_team=for_team)
            if own is None:
                return None
            found.append(own)
            return own.resolved

        return resolve if can_publish_names(self.store.snapshot()) else None

    async def RemoveService(self, request: control_pb2.RemoveRequest, context: Context) -> control_pb2.RemoveResponse:
        warnings: list[str] = []

        def decide(snapshot: Snapshot) -> list[Change]:
            changes = services.remove_service(snapshot, find_service(snapshot, request.reference))
            warnings[:] = describe_closed_paths(snapshot, changes)
            return changes

        written = await self._write(types_pb2.Service, request.request_id, decide)
        return control_pb2.RemoveResponse(
            id=written.id if written is not None else request.reference, warnings=warnings
        )

    async def WatchService(
        self, request: control_pb2.WatchServiceRequest, context: Context
    ) -> AsyncIterator[control_pb2.ServiceProgress]:
        await self._read()
        snapshot, watch = self.store.watch()
        with watch:
            service: types_pb2.Service | None = find_service(
                visible_snapshot(snapshot, current_peer()), request.reference
            )
            shown: control_pb2.ServiceProgress | None = None
            compares, traffic, read_at = request.compare or request.canary, Traffic(), float("-inf")
            while service is not None:
                measuring = partial(watched_progress, service=service, request=request, now=self.clock.wall())
                progress = await run_scan_in_thread_if_large(snapshot, measuring)
                current = await run_scan_in_thread_if_large(
                    snapshot, partial(shown_progress, service=service, progress=progress)
                )
                if not progress.outcome:
                    asking = partial(needed_of_user, service=service, request=request, now=self.clock.wall())
                    current.awaits_user = await run_scan_in_thread_if_large(snapshot, asking)
                compares |= service.update_status.state == types_pb2.UPDATE_STATE_UPDATING
                timeout = progress.stable_in or (None if progress.outcome else SLOW)
                if request.release:
                    timeout = timeout and min(timeout, RELEASE_INTERVAL)
                if compares and service.spec.routes:
                    if progress.outcome or self.clock.monotonic() >= read_at + COMPARE_INTERVAL:
                        traffic = await read_traffic(snapshot, self.agent_channel, service_ids=[service.id])
                        read_at = self.clock.monotonic()
                    current.comparison.CopyFrom(comparison(snapshot, service, traffic))
                    timeout = timeout and min(timeout, COMPARE_INTERVAL)
                if current != shown:
                    if current.converged and service.spec.routes:
                        await self.until_served(service.spec)  # so that its domains answer when the command returns
                    yield current
                    shown = current
                await asyncio.sleep(current.summary.desired * WATCH_DELAY_PER_TASK)
                try:
                    async with asyncio.timeout(timeout):
                        snapshot = await views.next_change_of(watch, service.id)
                except TimeoutError:  # the monitor period is over, or a task has taken long for a step
                    snapshot = self.store.snapshot()
                service = visible_snapshot(snapshot, current_peer()).services.get(service.id)

    async def ServiceLogs(
        self, request: control_pb2.ServiceLogsRequest, context: Context
    ) -> AsyncIterator[control_pb2.LogRecord]:
        from orchestrator.api.services.access_logs import AccessLogStream
        from orchestrator.api.services.logs import LogStream

        stream = AccessLogStream if request.access else LogStream
        async for record in stream(
            self.store, self.agent_channel, request,
            rng=self.rng, now=self.clock.wall(), caller=current_peer(), sessions=self.agent_sessions,
        ).records():  # fmt: skip
            yield record

    async def ListServiceHealth(
        self, request: control_pb2.ListServiceHealthRequest, context: Context
    ) -> control_pb2.ListServiceHealthResponse:
        wanted = visible_service_ids(self.store.snapshot(), current_peer(), request.service_ids)
        if wanted is None:
            return control_pb2.ListServiceHealthResponse()
        return self.health.response(wanted, self.clock.wall())
