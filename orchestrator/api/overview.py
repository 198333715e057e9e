"""The gRPC service `Overview`, which serves the swarm's events, audit log, findings and traffic."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Any

import grpc
from swarm.audit.methods import TYPES
from swarm.audit.queue import AuditQueue
from swarm.basics.clock import Clock
from swarm.basics.errors import NotLeader, PermissionDenied, from_rpc
from swarm.basics.ids import IdSource
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff, retry
from swarm.identity.authorization import is_team_member
from swarm.identity.peers import LOCAL_PEER, Peer
from swarm.rpc.servers import RpcServer, current_peer
from swarm.v1 import dashboards_pb2, monitoring_pb2, overview_pb2, teams_pb2, traffic_pb2, types_pb2
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.overview_pb2_grpc import OverviewServicer, OverviewStub, add_OverviewServicer_to_server

from orchestrator.api import views
from orchestrator.api.audit import list_audit
from orchestrator.api.dashboards.prometheus import Prometheus
from orchestrator.api.events import list_events
from orchestrator.api.forecasts import Forecasts
from orchestrator.api.forwarding.forwarder import Forwarder, ServedBy
from orchestrator.api.nodes.agents import AgentChannel
from orchestrator.api.nodes.losses import only_here, removal_warnings
from orchestrator.api.nodes.reads import AgentReader, AskSessions, no_sessions
from orchestrator.api.nodes.running import ask_what_runs
from orchestrator.api.services.explain import explain_service
from orchestrator.api.traffic import read_traffic
from orchestrator.api.usage_history import read_node_usage, read_usage
from orchestrator.core.consensus import Consensus, Member
from orchestrator.core.controllers.progress import TaskCounter
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.monitoring import changes_to_turn_monitoring_on_or_off, token_for_task_metrics
from orchestrator.core.queries.lookup import find, find_node, find_service
from orchestrator.core.services.quotas import team_usage
from orchestrator.core.store import Snapshot, Store, Transactions, kinds
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.visibility import VisibilityFilter, visible_service_ids, visible_snapshot
from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.findings.cluster.leaderless import tasks_not_confirmed_by_agents
from orchestrator.features.findings.cluster.managers import voting_manager_ids
from orchestrator.features.findings.finding import STEP
from orchestrator.features.findings.observer import Observer
from orchestrator.features.findings.scope import find_scope, findings_in_scope
from orchestrator.features.findings.storage.backups import backup_ages
from orchestrator.features.findings.teams import visible_findings
from orchestrator.features.forecast.maintenance import maintenance_status_of
from orchestrator.features.notifications.notifier import Notifier

READ_TIMEOUT = 5.0  # seconds to confirm leadership with a majority
RECORD_TIMEOUT = 5.0  # seconds for one attempt to record an event
DEDUPLICATION_WINDOW = 60.0  # seconds
MAX_FINDINGS = 1000
MAX_REPORTED = 1000  # audit records in one call; more than a queue holds
_RECORDING = Backoff(first=0.1, maximum=2.0, attempts=8)
Context = grpc.aio.ServicerContext[Any, Any]


@dataclass(eq=False)
class OverviewService(OverviewServicer):
    """The servicer."""

    store: Store
    transactions: Transactions
    consensus: Consensus
    _: KW_ONLY
    clock: Clock
    observer: Observer
    notifier: Notifier
    agent_channel: AgentChannel
    audit: AuditQueue
    agent_sessions: AskSessions = no_sessions

    def __post_init__(self) -> None:
        self._agents = AgentReader(self.store, self.agent_channel, self.agent_sessions)
        self._forecasts = Forecasts()
        self._prometheus = Prometheus(self.agent_channel)

    def register(self, server: RpcServer, forwarder: Forwarder) -> None:
        """Serves all methods on `server`."""
        routes = {"ReportAudit": ServedBy.ANYWHERE, "GetDashboard": ServedBy.ANYWHERE}
        forwarder.register(server, add_OverviewServicer_to_server, self, routes, admit=self._flush_audit)

    async def _flush_audit(self, request: object) -> None:
        """Lets users see at once what they have just done through this manager."""
        if isinstance(request, overview_pb2.ListAuditRequest):
            await self.audit.flush()

    async def _read(self) -> Snapshot:
        """A snapshot that contains everything that was committed before the call. Raises Unavailable."""
        await self.consensus.read_barrier(timeout=READ_TIMEOUT)
        return self.store.snapshot()

    async def GetStatus(
        self, request: overview_pb2.GetStatusRequest, context: Context
    ) -> overview_pb2.GetStatusResponse:
        snapshot = self.store.snapshot() if request.stale else await self._read()
        observed = self.observer.observed()
        if not observed.consensus.leader_id:
            observed = replace(observed, answers=await ask_what_runs(snapshot, self.agent_channel))
        now = self.clock.wall()
        read = partial(status_of, observed=observed, now=now, caller=current_peer(), reference=request.reference)
        status = await run_scan_in_thread_if_large(snapshot, read)
        self.observer.dates.fill_in_missing_dates(status.findings, now)
        return status

    async def GetForecast(
        self, request: overview_pb2.ForecastRequest, context: Context
    ) -> overview_pb2.ForecastResponse:
        snapshot = await self._read()
        return await self._forecasts.get(snapshot, request, self.consensus.status(), current_peer(), self.clock.wall())

    async def GetMaintenance(
        self, request: overview_pb2.MaintenanceRequest, context: Context
    ) -> overview_pb2.Maintenance:
        snapshot = await self._read()
        node, consensus, now = find_node(snapshot, request.reference), self.consensus.status(), self.clock.wall()
        if request.only_data:
            return overview_pb2.Maintenance(
                only_here=await run_scan_in_thread_if_large(snapshot, partial(only_here, node=node))
            )
        found = await run_scan_in_thread_if_large(
            snapshot, lambda state: maintenance_status_of(state, node, consensus, now)
        )
        found.losses.extend(
            await run_scan_in_thread_if_large(snapshot, lambda state: list(removal_warnings(state, node)))
        )
        return found

    async def GetTraffic(self, request: traffic_pb2.TrafficRequest, context: Context) -> traffic_pb2.Traffic:
        snapshot = self.store.snapshot()
        if (wanted := visible_service_ids(snapshot, current_peer(), request.service_ids)) is None:
            return traffic_pb2.Traffic()
        return await read_traffic(snapshot, self.agent_channel, request.seconds, wanted)

    async def GetUsageHistory(
        self, request: monitoring_pb2.UsageHistoryRequest, context: Context
    ) -> monitoring_pb2.UsageHistory:
        snapshot = self.store.snapshot()
        if request.node:
            if is_team_member(current_peer()):
                raise PermissionDenied("members of teams cannot see what a whole node uses; ask an administrator")
            node = find_node(snapshot, request.node)
            return await read_node_usage(node, self._agents, request.seconds, self.clock.wall())
        service = find_service(visible_snapshot(snapshot, current_peer()), request.service_id)
        return await read_usage(snapshot, self._agents, service, request.seconds, self.clock.wall())

    async def ListTeamUsage(
        self, request: teams_pb2.ListTeamUsageRequest, context: Context
    ) -> teams_pb2.ListTeamUsageResponse:
        seen = visible_snapshot(await self._read(), current_peer())
        named = [find(seen, kinds.TEAM, reference) for reference in request.references]
        teams = named or sorted(seen.teams, key=lambda team: team.spec.name)
        usages = await run_scan_in_thread_if_large(seen, lambda state: [team_usage(state, team.spec) for team in teams])
        return teams_pb2.ListTeamUsageResponse(teams=usages)

    async def GetDashboard(
        self, request: dashboards_pb2.DashboardRequest, context: Context
    ) -> dashboards_pb2.Dashboard:
        from orchestrator.api.dashboards.reading import read_dashboard  # loads all panels

        return await read_dashboard(self.store.snapshot(), self._prometheus, current_peer(), request, self.clock.wall())

    async def SetMonitoring(
        self, request: monitoring_pb2.SetMonitoringRequest, context: Context
    ) -> monitoring_pb2.SetMonitoringResponse:
        await self._read()
        await self.transactions.update(
            partial(changes_to_turn_monitoring_on_or_off, enabled=request.enabled, now=self.clock.wall())
        )
        keys = require_cluster(self.store.snapshot()).monitoring
        token = token_for_task_metrics(keys) if request.scrapes_tasks else keys.token
        return monitoring_pb2.SetMonitoringResponse(token=token, certificate_pem=keys.certificate_pem)

    async def Notify(self, request: overview_pb2.NotifyRequest, context: Context) -> overview_pb2.NotifyResponse:
        if request.off:
            await self.notifier.stop(request.team)
            return overview_pb2.NotifyResponse()
        return overview_pb2.NotifyResponse(receiver=await self.notifier.test(request.url, request.team))

    async def ExplainService(
        self, request: overview_pb2.ExplainServiceRequest, context: Context
    ) -> overview_pb2.ExplainServiceResponse:
        snapshot = await self._read()
        service = find_service(visible_snapshot(snapshot, current_peer()), request.reference)
        return explain_service(snapshot, service.id, self.clock.wall())

    async def ListEvents(
        self, request: overview_pb2.ListEventsRequest, context: Context
    ) -> AsyncIterator[overview_pb2.ListEventsResponse]:
        await self._read()
        caller = current_peer()

        def is_seen(event: types_pb2.Event) -> bool:
            name = event.attributes.get("name", "")
            return not is_team_member(caller) or VisibilityFilter(self.store.snapshot(), caller).sees(event.type, name)

        async with aclosing(list_events(self.store.history, request, self.clock.wall, is_seen)) as responses:
            async for response in responses:
                yield response

    async def RecordEvent(
        self, request: overview_pb2.RecordEventRequest, context: Context
    ) -> overview_pb2.RecordEventResponse:
        await _commit(self.transactions, request)
        return overview_pb2.RecordEventResponse()

    async def ListAudit(
        self, request: overview_pb2.ListAuditRequest, context: Context
    ) -> overview_pb2.ListAuditResponse:
        await self.audit.flush()
        await self._read()
        return await asyncio.to_thread(list_audit, self.store.audit.serialized_records(), request)

    async def ReportAudit(
        self, request: overview_pb2.ReportAuditRequest, context: Context
    ) -> overview_pb2.ReportAuditResponse:
        """Adds the caller's records to the audit log.

        A node's records carry its name, because root on that node can invent them."""
        caller = current_peer()
        node = (self.store.snapshot().nodes.name_of(caller.name) or caller.name) if caller.is_node else ""
        for record in request.records[:MAX_REPORTED]:
            if record.type in TYPES:
                record.node = node
                self.audit.add(record)
        return overview_pb2.ReportAuditResponse()


async def _commit(transactions: Transactions, request: overview_pb2.RecordEventRequest) -> None:
    events = [request.event] if request.HasField("event") else []
    await transactions.commit((), events=events, audit=request.audit, request_id=request.request_id)


@dataclass(eq=False)
class EventRecorder:
    """Records events that no change of the state shows. Works on any manager: followers ask the leader."""

    consensus: Consensus
    transactions: Transactions
    members: Callable[[], tuple[Member, ...]]
    channel_to: Callable[[Member], grpc.aio.Channel]
    _: KW_ONLY
    clock: Clock
    ids: IdSource
    rng: random.Random

    def __post_init__(self) -> None:
        self._recent: dict[bytes, float] = {}  # events, and when they were recorded

    async def record(self, event: types_pb2.Event) -> None:
        """Retries for some seconds. Raises Unavailable if there is no leader.

        Writes equal events only once within DEDUPLICATION_WINDOW. So a forwarded port is one event, not one for each
        connection."""
        now, key = self.clock.monotonic(), event.SerializeToString(deterministic=True)
        self._recent = {other: at for other, at in self._recent.items() if at > now - DEDUPLICATION_WINDOW}
        if key in self._recent:
            return
        self._recent[key] = now
        request = overview_pb2.RecordEventRequest(event=event, request_id=self.ids())
        await retry(lambda: self._attempt(request), backoff=_RECORDING, rng=self.rng)

    async def record_audit(self, records: Sequence[AuditRecord]) -> None:
        """Like `record`, for the audit log."""
        request = overview_pb2.RecordEventRequest(audit=records, request_id=self.ids())
        await retry(lambda: self._attempt(request), backoff=_RECORDING, rng=self.rng)

    async def _attempt(self, request: overview_pb2.RecordEventRequest) -> None:
        leadership = self.consensus.leadership()
        if leadership.ready:
            await _commit(self.transactions, request)
            return
        leader = next((member for member in self.members() if member.node_id == leadership.leader_id), None)
        if leader is None:
            raise NotLeader("no leader is known")
        try:
            await OverviewStub(self.channel_to(leader)).RecordEvent(request, timeout=RECORD_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            raise from_rpc(error, f"manager {leader.node_id}") from error


def status_of(
    snapshot: Snapshot, observed: Observed, now: float, caller: Peer = LOCAL_PEER, reference: str = ""
) -> overview_pb2.GetStatusResponse:
    """The swarm's status as the caller may see it. `now` is the wall-clock time.

    With the `reference` of a stack or a service, it covers only that. Raises NotFound, InvalidArgument (ambiguous)."""
    visible = visible_snapshot(snapshot, caller)
    scope = find_scope(visible, reference) if reference else None
    services = [service for service in (scope.services if scope else visible.services) if not service.removing]
    status = overview_pb2.GetStatusResponse(
        leader=snapshot.nodes.name_of(observed.consensus.leader_id),
        managers=len(voting_manager_ids(observed.consensus)),
        nodes=len(snapshot.nodes),
        services=len(services),
        only_teams=is_team_member(caller),
        stack=scope.stack if scope else "",
        service=scope.services[0].spec.name if scope and not scope.stack else "",
    )
    guard = observed.own_faults.guard
    with guard("the summary of the swarm"):
        counts, visibility = TaskCounter(snapshot), VisibilityFilter(snapshot, caller)
        missing = Counter(task.service_id for task in tasks_not_confirmed_by_agents(snapshot, observed.answers))
        for service in services:
            with guard(STEP, kinds.SERVICE, service.id):
                status.running_tasks += counts.of(service).running - missing[service.id]
        status.encryption.CopyFrom(views.encryption(snapshot))
        ages = (each for each in backup_ages(snapshot, now) if visibility.sees("stack", each.name))
        status.backups.extend(each for each in ages if not scope or each.name == scope.name_in_backup_list)
    findings = visible_findings(snapshot, all_findings(snapshot, observed, now), caller, now)
    if scope:
        findings = findings_in_scope(snapshot, findings, scope, has_leader=bool(observed.consensus.leader_id))
    status.findings.extend(findings[:MAX_FINDINGS])
    return status
