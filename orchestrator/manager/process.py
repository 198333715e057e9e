"""The manager process: creates its parts, starts them and stops them in the right order.

At the start, the manager loads the certificate and the store and opens the cluster port. The port comes first because
the manager can only catch up if the other members of the log can reach it. The manager then starts the log, creates or
joins the cluster, and opens the enrolment port, the local socket and the metrics. From then on it serves agents and
users, whether it leads or not. Work that only the leader does starts and stops with the leadership. It is in two lists:
`_core_loops`, and `_platform_loops` for what is built on the core.

On shutdown, the manager sends its agents to other managers, transfers the leadership and closes its ports. If the log
fails permanently, for example because of a damaged disk or an entry of a newer version, the process exits with that
error.
"""

import asyncio
import contextlib
import logging
import random
import signal
from collections.abc import Iterable
from dataclasses import replace
from functools import partial

import grpc
from swarm.audit.queue import LAST_SEND_TIMEOUT, AuditQueue
from swarm.basics.clock import SystemClock
from swarm.basics.errors import FailedPrecondition, HistoryCut, SwarmError
from swarm.basics.ids import id_source, stocked_id_source
from swarm.basics.names import MANAGER_PROBLEMS, MONITORING_PORT
from swarm.concurrency.supervision import Loop, Supervisor
from swarm.host import durable, footprint
from swarm.host.labs import in_lab
from swarm.host.paths import exists
from swarm.host.readiness import announce_ready
from swarm.identity.peers import Role
from swarm.identity.tokens import new_secret
from swarm.monitoring.service import MetricsService
from swarm.network.addresses import join_address, split_address
from swarm.rpc.probe import Probe
from swarm.rpc.servers import RpcServer
from swarm.rpc.silence import examine
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1.audit_pb2 import AuditRecord
from swarm.v1.control_pb2_grpc import add_ManagerLockServicer_to_server
from swarm.v1.dispatcher_pb2_grpc import add_SessionReadsServicer_to_server
from swarm.v1.enrolment_pb2_grpc import add_CertificatesServicer_to_server, add_EnrolmentServicer_to_server
from swarm.v1.image_peers_pb2_grpc import add_ImageTrackerServicer_to_server
from swarm.v1.inside_pb2_grpc import add_InsideServicer_to_server
from swarm.v1.monitoring_pb2_grpc import add_MetricsServicer_to_server
from swarm.v1.raft_pb2 import HashStateRequest, StateHashes
from swarm.v1.raft_pb2_grpc import add_ManagerStateServicer_to_server
from swarm.v1.system_pb2_grpc import add_SystemServicer_to_server
from swarm.v1.types_pb2 import Node, RaftSettings, ServiceSpec
from swarm.version import VERSION

from orchestrator.api.control import ControlService
from orchestrator.api.dashboards.prometheus import Prometheus
from orchestrator.api.forwarding.channels import PeerChannels, agent_address
from orchestrator.api.forwarding.forwarder import Forwarder, ServedBy
from orchestrator.api.health_history import HealthHistory
from orchestrator.api.images.tracker import TrackerService, agent_has_image, permitted
from orchestrator.api.nodes.inside import InsideService
from orchestrator.api.nodes.proxy import NodeCalls
from orchestrator.api.nodes.reads import AgentReader
from orchestrator.api.nodes.system import SystemService
from orchestrator.api.overview import EventRecorder, OverviewService
from orchestrator.api.stacks.webhooks import WebhooksService
from orchestrator.api.traffic import read_traffic
from orchestrator.api.users.login import LoginService
from orchestrator.api.users.sessions import UsersService
from orchestrator.api.users.site_logins import SiteLoginService
from orchestrator.backups.clone_agents import Agents
from orchestrator.backups.read_back import BackupReader
from orchestrator.backups.release_snapshots import ReleaseSnapshots
from orchestrator.backups.restores import StackRestores
from orchestrator.backups.scheduled import ScheduledBackups
from orchestrator.core.consensus import Leadership, Member
from orchestrator.core.controllers.loop import BARRIER_TIMEOUT, ControlLoop
from orchestrator.core.dispatcher.reads.service import SessionReads
from orchestrator.core.dispatcher.service import DispatcherService
from orchestrator.core.identity.certificates import UnlistedCertificateRecorder
from orchestrator.core.identity.enrolment import CertificatesService, EnrolmentService
from orchestrator.core.identity.rotation import RotationFinisher
from orchestrator.core.identity.users.rights import with_current_rights
from orchestrator.core.queries.proxies import may_run_proxy_at_address
from orchestrator.core.queries.standby import may_belong_to_original_swarm
from orchestrator.core.raft import RaftConfig, RaftNode
from orchestrator.core.raft.admission import ask_supported_feature_level
from orchestrator.core.raft.config import CompactionPolicy, Timings
from orchestrator.core.store import Store, Transactions, collector, levels
from orchestrator.core.store.events import leader_event
from orchestrator.core.store.faults import Faults
from orchestrator.core.teams.visibility import is_hidden_from
from orchestrator.features.delivery.clones.keeping import CloneKeeper
from orchestrator.features.delivery.requests.approval import conclude_rehearsal
from orchestrator.features.delivery.requests.keeping import keep_request_stages_current
from orchestrator.features.delivery.sources.budget import WorkspaceCache
from orchestrator.features.delivery.sources.follower import SourceFollower
from orchestrator.features.delivery.sources.workers import SandboxedSourceProcesses
from orchestrator.features.findings.observer import Observer
from orchestrator.features.https.keeper import CertificateKeeper
from orchestrator.features.https.records import DnsRecordKeeper
from orchestrator.features.notifications.notifier import Notifier
from orchestrator.manager.alert_judge import AlertJudge
from orchestrator.manager.autolock import AutoLock, NotLocked
from orchestrator.manager.autoscaler import Autoscaler
from orchestrator.manager.backups import Backups
from orchestrator.manager.bootstrap import ClusterLost, commit_bootstrap, is_bootstrapping
from orchestrator.manager.callers import CallerChecks
from orchestrator.manager.clocks.agreement import ClockAgreement, ask_time
from orchestrator.manager.clocks.certificate import keep_valid
from orchestrator.manager.clocks.stored_times import correct_times
from orchestrator.manager.comparison import ManagerStateService, StateComparer, ask_hashes
from orchestrator.manager.images import AgentImages
from orchestrator.manager.joining import Joining
from orchestrator.manager.judge import Judge
from orchestrator.manager.keys import ManagerKeys
from orchestrator.manager.leadership import LeaderWork
from orchestrator.manager.migration.steps import Migration
from orchestrator.manager.old_managers import OldManagerRuns, OldManagers, swarm_level
from orchestrator.manager.options import RunOptions
from orchestrator.manager.problems import publish_problems
from orchestrator.manager.roles import RoleKeeper, why_unwanted
from orchestrator.manager.serving import until_served
from orchestrator.manager.upgrades import FeatureKeeper
from orchestrator.prometheus.expression_watch import ExpressionWatch
from orchestrator.prometheus.expressions import CONCURRENT_STACKS
from orchestrator.prometheus.monitoring_port import MonitoringPort
from orchestrator.prometheus.scrape_watch import watch_scrapes
from orchestrator.prometheus.server import ManagerMetrics

log = logging.getLogger(__name__)

READY_TIMEOUT = 20.0  # seconds to wait for the cluster's state before reporting that this manager is ready
ASK_TIMEOUT = 3.0  # seconds in which another manager must report its feature level
# Seconds between Raft's heartbeats in an idle swarm. Fewer than those for which followers wait for a leader whose event loop is
# blocked, because it cannot hear their checks.
QUIET_PERIODS = 5


class Manager:
    """One manager. `run` returns after SIGTERM or SIGINT, and raises if the manager cannot continue."""

    def __init__(self, options: RunOptions, keys: ManagerKeys, supervisor: Supervisor) -> None:
        """Raises FailedPrecondition if `keys` are not a manager's, HistoryCut if the swarm continued without this one."""
        paths = options.paths
        if exists(paths.superseded):
            raise HistoryCut(paths.superseded.read_text().strip())
        self._options = options
        self._supervisor = supervisor
        self._clock = SystemClock()
        self._examine = partial(examine, clock=self._clock)
        self._rng = random.Random()
        self._keys = self._tls = keys
        me = self._tls().peer
        if me.role is not Role.MANAGER:
            raise FailedPrecondition(f"the certificate in {paths.certificates.directory} is not that of a manager")
        self._node_id = me.name
        self._member = Member(me.name, join_address(options.advertise, options.cluster_port))
        self._stop = asyncio.Event()
        self._failure: SwarmError | None = None
        self._recorded_term = 0
        self.store = Store()
        self.consensus = self._make_consensus()
        transactions = partial(Transactions, self.consensus, self.store, proposer=self._node_id, clock=self._clock)
        self._migration = Migration(self.store, transactions(), self._clock, id_source())
        self._transactions = transactions(is_migrated=self._migration.is_done)
        self._joining = Joining(self.consensus, options.join, self._tls, self._rng, file=options.paths.addresses)
        self._old_managers = OldManagers(
            self.store,
            lambda at: ask_supported_feature_level(at, self._tls(), ASK_TIMEOUT),
            lambda at: swarm_level(at, self._tls(), ASK_TIMEOUT),
        )
        self._channels = PeerChannels(self._tls, is_barred=self._is_barred)
        self._clocks = ClockAgreement(self.consensus, self._ask_time, self._clock, self._node_id)
        self._images = AgentImages(options.agent_socket)
        self._observer = Observer(
            self.store,
            self.consensus,
            self._clock,
            lambda: {me.name: supervisor.problems()},
            lambda: keys().peer.expires_at,
            faults=Faults(),
            dates_file=options.paths.manager / "findings.json",
        )
        prometheus = Prometheus(self._channels.to_agent, CONCURRENT_STACKS)  # its own, so that no dashboard delays it
        self._expressions = ExpressionWatch(self.store, prometheus.find, self._clock, self._observer.readings)
        self._notifier = Notifier(
            self.store, self._transactions, self.consensus, self._observer, clock=self._clock, rng=self._rng
        )
        self._dispatcher = DispatcherService(
            self.store,
            self.consensus,
            self._transactions,
            node_id=self._node_id,
            tls=self._tls,
            clock=self._clock,
            ids=id_source(),
            rng=self._rng,
            probe=lambda node: Probe(agent_address(node), self._clock.monotonic),
            faults=self._observer.assignment_faults,
        )
        self._reads = SessionReads(self._dispatcher.hub, self._other_managers, self._is_barred)
        agents = AgentReader(self.store, self._channels.to_agent, self._reads.ask)
        self._unlisted = UnlistedCertificateRecorder(self.store, self._transactions, clock=self._clock)
        self._backups = Backups(self.consensus, paths.manager)
        has_image = partial(agent_has_image, self._channels.to_agent)
        self._tracker = TrackerService(self.store.snapshot, has_image, clock=self._clock)
        self._health = HealthHistory(options.paths.manager / "health.jsonl")
        self._metrics = ManagerMetrics(
            self.store,
            self.consensus,
            lambda: self._dispatcher.hub.session_count,
            self._observer,
            clock=self._clock,
        )
        self._control = self._make_control()
        workspaces = WorkspaceCache(self.store, paths.manager)
        self._sources = SourceFollower(
            self.store,
            self._transactions,
            self._clock,
            id_source(),
            SandboxedSourceProcesses(self.store, self._clock, lambda: split_address(self.consensus.member.address)),
            workspaces,
        )
        self._leader_work = LeaderWork(
            self.consensus.leadership,
            self._prepare_to_lead,
            self._core_loops() | self._platform_loops(workspaces, agents),
            supervisor,
            self._clock,
        )
        self.consensus.on_leadership(self._leader_work.leadership_changed)
        self.consensus.on_leadership(self._log_leadership)
        self._events = EventRecorder(
            self.consensus,
            self._transactions,
            self.consensus.members,
            lambda member: self._channels.to(member.address, member.node_id),
            clock=self._clock,
            ids=id_source(),
            rng=self._rng,
        )
        self._audit = AuditQueue(self._events.record_audit, self._clock)
        self._cluster, self._enrolment, self._local = self._make_servers()

    def _core_loops(self) -> dict[str, Loop]:
        """Returns the leader's loops that every swarm needs: they run its tasks, and keep its managers and its CA."""
        store, transactions = self.store, self._transactions
        return {
            "scheduling": self._control_loop,
            "leader event": self._record_leadership,
            "comparison of clocks": replace(self._clocks, ask=self._ask_time_once).run,
            "stored times": partial(correct_times, store, transactions, self._clock),
            "roles": RoleKeeper(store, transactions, self.consensus, self._node_id).run,
            "feature level": self._make_feature_keeper().run,
            "delay of the clean-up": self._migration.end_cleanup_delay,
            "comparison of states": StateComparer(store, self.consensus, self._ask_hashes, self._observer.compared).run,
            "CA rotation": RotationFinisher(store, transactions, clock=self._clock, new_secret=new_secret).run,
            "user certificates": self._unlisted.run,
        }

    def _platform_loops(self, workspaces: WorkspaceCache, reader: AgentReader) -> dict[str, Loop]:
        """Returns the leader's loops that are built on the core: delivery, backups, images, HTTPS and so on."""
        store, transactions, clock, supervisor = self.store, self._transactions, self._clock, self._supervisor
        releases, to_agent = self._control.releases, self._channels.to_agent
        cloning = Agents(to_agent, partial(to_agent, patient=True))
        return {
            # delivery
            "releases": partial(releases.run, supervisor),
            "release history": releases.reap,
            "requests of stacks": partial(keep_request_stages_current, releases),
            "sources": partial(self._sources.run, supervisor),
            "workspaces of sources": workspaces.run,
            "clones of stacks": partial(CloneKeeper(releases, cloning, conclude_rehearsal).run, supervisor),
            # backups
            "snapshots of releases": partial(ReleaseSnapshots(releases, Agents(to_agent)).run, supervisor),
            "restores of stacks": partial(StackRestores(releases, to_agent, self._rng).run, supervisor),
            "backups": ScheduledBackups(store, transactions, to_agent, self._backups.saved, clock).run,
            "reading backups back": BackupReader(store, transactions, to_agent, clock).run,
            # images
            "image updates": partial(self._control.follow_images, supervisor),
            "image signatures": self._control.verify_needed_images,
            "image tracker": self._tracker.run,
            # HTTPS
            "site certificates": CertificateKeeper(
                store, transactions, clock=clock, ids=id_source(), in_lab=in_lab()
            ).run,
            "DNS records": DnsRecordKeeper(store, clock, self._observer.stale_records).run,
            # reactions to what the swarm observes
            "update verdicts": Judge(store, transactions, to_agent, clock).run,
            "release conditions": AlertJudge(store, transactions, self._expressions.find_prometheus, clock).run,
            "autoscaling": Autoscaler(store, transactions, reader, clock, self._expressions.total_of).run,
            "notifications": self._notifier.run,
        }

    def _make_consensus(self) -> RaftNode:
        paths = self._options.paths
        if not is_bootstrapping(paths) and not any(paths.raft.glob("*")) and not self._options.join:
            raise FailedPrecondition(
                f"{paths.raft} is empty, so this manager needs the address of another one to become a member (--join)"
            )
        config = RaftConfig(
            state_directory=paths.raft,
            member=self._member,
            tls=self._tls,
            initial_members=(self._member,) if is_bootstrapping(paths) else (),
            data_key=self._keys.log_key,
            timings=Timings(quiet_periods=QUIET_PERIODS),
            compaction=CompactionPolicy(
                chosen_entries=lambda: self._raft_settings().snapshot_interval,
                chosen_keep_entries=lambda: self._raft_settings().kept_entries,
            ),
            feature_level=SUPPORTED,
            required_level=lambda: levels.write_level_of(self.store.snapshot().cluster),
            why_unwanted=lambda node_id: why_unwanted(self.store.snapshot(), node_id),
        )
        node = RaftNode(config, self.store)
        node.on_failure(self._fail)
        return node

    def _raft_settings(self) -> RaftSettings:
        cluster = self.store.snapshot().cluster
        return RaftSettings() if cluster is None else cluster.spec.raft

    def _level(self) -> int:
        """The swarm's feature level. A manager that has not received the state yet leaves the check to the leader."""
        cluster = self.store.snapshot().cluster
        return SUPPORTED if cluster is None else levels.write_level_of(cluster)

    def _make_control(self) -> ControlService:
        channels = self._channels
        forwarder = Forwarder(
            self.consensus,
            lambda member: channels.to(member.address, member.node_id),
            rng=self._rng,
            level=self._level,
        )
        return ControlService(
            self.store,
            self._transactions,
            self.consensus,
            forwarder,
            resolve=self._images.resolve,
            agent_channel=channels.to_agent,
            agent_sessions=self._reads.ask,
            until_served=partial(until_served, self.store, self._dispatcher.hub.wait_for_watermark),
            clock=self._clock,
            ids=id_source(),
            rng=self._rng,
            node_id=self._node_id,
            version=VERSION,
            save_snapshot=self._backups.chunks,
            health=self._health,
            enrolment_port=self._options.enrolment_port,
        )

    def _make_servers(self) -> tuple[RpcServer, RpcServer, RpcServer]:
        """The servers of the cluster port, the enrolment port and the local socket, with their services."""
        callers = CallerChecks(self.store, self.consensus, self._unlisted, self._clock)

        def is_proxy_node(address: str) -> bool:
            return may_run_proxy_at_address(self.store.snapshot(), address)

        cluster = RpcServer(
            audit=self._audit.add,
            hides=lambda peer, name: is_hidden_from(self.store.snapshot(), peer, name),
            is_proxy_node=is_proxy_node,
            is_revoked=callers.is_revoked,
            waits_for=lambda peer: peer.is_user,  # they upload images; nodes transfer nothing to managers
            with_rights=lambda peer: with_current_rights(self.store.snapshot(), peer, self._clock.wall()),
            is_demoted=callers.is_demoted,
            call_priority=self._transactions.call_priority,
        )
        enrolment = RpcServer(anonymous=True, audit=self._audit.add, is_proxy_node=is_proxy_node)
        local = RpcServer(audit=self._audit.add, call_priority=self._transactions.call_priority)
        channels, forwarder = self._channels, self._control.forwarder
        overview = OverviewService(
            self.store,
            self._transactions,
            self.consensus,
            clock=self._clock,
            observer=self._observer,
            notifier=self._notifier,
            audit=self._audit,
            agent_channel=channels.to_agent,
            agent_sessions=self._reads.ask,
        )
        inside = InsideService(self.store, self.consensus, channels.to_agent, self._events.record, self._reads.ask)
        patiently = partial(channels.to_agent, patient=True)
        node_calls = NodeCalls(self.store.snapshot, channels.to_agent, partial(permitted, self._to_self), patiently)
        system = SystemService(
            self.store,
            channels.to_agent,
            clock=self._clock,
            ids=id_source(),
            sessions=self._reads.ask,
            examine=self._examine,
        )
        joining = EnrolmentService(
            self.store,
            self._transactions,
            clock=self._clock,
            ids=id_source(),
            is_current=self.consensus.is_current,
            check_clock=self._clocks.check,
            live_managers=lambda: [each.member.node_id for each in self.consensus.status().members if each.reachable],
        )
        renewing = CertificatesService(
            self.store, self._transactions, clock=self._clock, check_clock=self._clocks.check
        )
        users = UsersService(self.store, self._transactions, clock=self._clock, ids=id_source())
        logins = LoginService(
            self.store, self._transactions, clock=self._clock, ids=id_source(), cluster_port=self._options.cluster_port
        )
        for server in (cluster, local):
            users.register(server, forwarder)
            self._control.register(server)
            overview.register(server, forwarder)
            add_InsideServicer_to_server(inside, server.server)
            add_SystemServicer_to_server(system, server.server)
            server.server.add_generic_rpc_handlers((node_calls,))
        site_logins = SiteLoginService(
            self._transactions, partial(self._control.until_served, ServiceSpec()), self._clock
        )
        for server in (cluster, enrolment):
            site_logins.register(server, forwarder)
            WebhooksService(self._sources.trigger).register(server, forwarder)
            logins.register(server, forwarder)
            forwarder.register(
                server, add_EnrolmentServicer_to_server, joining, {"GetSource": ServedBy.ANYWHERE}, admit=joining.admit
            )
        forwarder.register(cluster, add_CertificatesServicer_to_server, renewing, admit=renewing.admit)
        forwarder.register(cluster, add_ImageTrackerServicer_to_server, self._tracker)
        add_MetricsServicer_to_server(MetricsService(partial(self._metrics.page, with_reasons=True)), cluster.server)
        self._dispatcher.register(cluster)
        add_SessionReadsServicer_to_server(self._reads, cluster.server)
        self.consensus.register(cluster)
        add_ManagerStateServicer_to_server(ManagerStateService(self.store, self._clock), cluster.server)
        add_ManagerLockServicer_to_server(NotLocked(), local.server)
        return cluster, enrolment, local

    def _to_self(self) -> grpc.aio.Channel:
        """A channel to this manager itself, whose forwarder finds the leader."""
        return self._channels.to(self.consensus.member.address, self._node_id)

    def _is_barred(self, node: Node) -> bool:
        return may_belong_to_original_swarm(self.store.snapshot(), node)

    def _other_managers(self) -> list[grpc.aio.Channel]:
        others = (member for member in self.consensus.members() if member.node_id != self._node_id)
        return [self._channels.to(member.address, member.node_id) for member in others]

    async def _ask_hashes(self, member: Member, request: HashStateRequest) -> StateHashes:
        return await self._channels.call_once(member.address, member.node_id, partial(ask_hashes, request=request))

    async def _ask_time(self, member: Member) -> float:
        return await ask_time(self._channels.to(member.address, member.node_id))

    async def _ask_time_once(self, member: Member) -> float:
        return await self._channels.call_once(member.address, member.node_id, ask_time)

    def _make_feature_keeper(self) -> FeatureKeeper:
        return FeatureKeeper(
            self.store,
            self._transactions,
            self.consensus.members,
            lambda member: ask_supported_feature_level(member.address, self._tls(), ASK_TIMEOUT),
            self._node_id,
        )

    async def _prepare_to_lead(self) -> None:
        """Checks the clock, migrates old data, and commits the first transaction of a new, recovered or restored cluster."""
        paths = self._options.paths
        if await self._clocks.hand_over_if_outvoted():
            await asyncio.Event().wait()  # until the end of the leadership cancels this
        if self._recorded_term == self.consensus.leadership().term:  # the cancelled work may have left proposals
            await self._transactions.barrier(timeout=BARRIER_TIMEOUT)
        await commit_bootstrap(paths, self.store, self._transactions)
        await self._migration.run()
        if exists(paths.recovery):
            from orchestrator.manager.offline import commit_cut

            await commit_cut(paths, self.store, self._transactions, self.consensus.members(), self._clock.wall())

    async def _record_leadership(self) -> None:
        if (term := self.consensus.leadership().term) != self._recorded_term:
            await self._events.record(leader_event(self.store.snapshot(), self._node_id, term))
            self._recorded_term = term

    async def _control_loop(self) -> None:
        faults = self._observer.control_faults
        try:
            await ControlLoop(self.store, self._transactions, self._clock, stocked_id_source(), faults=faults).run()
        finally:
            self._observer.control_faults = Faults()

    def _log_leadership(self, leadership: Leadership) -> None:
        log.info("term %d: the leader is %s", leadership.term, leadership.leader_id or "not known")

    # ------------------------------------------------------------------------------------------------------------ running

    async def run(self, earlier: Iterable[AuditRecord] = ()) -> None:
        """Runs the manager until it is stopped. Raises SwarmError if the manager cannot start or continue.

        `earlier` are the records of the calls that it served while it was locked."""
        for record in earlier:
            self._audit.add(record)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGHUP, self._joining.reload)
        options = self._options
        self._cluster.listen_tls(join_address(options.listen, options.cluster_port), self._tls)
        self._enrolment.listen_tls(join_address(options.listen, options.enrolment_port), self._tls)
        self._local.listen_unix(options.paths.control_socket)
        loops = self._loops()
        tasks: list[asyncio.Task[None]] = []
        try:
            await self._cluster.start()
            await self.consensus.start(self._check_stored)
            collector.exempt_store_from_gc()
            tasks.append(asyncio.create_task(self._supervisor.run(loops, fatal=(ClusterLost, OldManagerRuns))))
            await self._enrolment.start()
            await self._local.start()
            tasks.append(asyncio.create_task(self._announce_ready()))
            await self._until_stopped(tasks)
        finally:
            await self._shut_down(tasks)

    async def _check_stored(self, commands: Iterable[bytes], members: Iterable[Member]) -> None:
        addresses = {member.node_id: member.address for member in members}
        others = [address for node_id, address in addresses.items() if node_id != self._node_id]
        await self._old_managers.check_at_start(commands, others if addresses else self._options.join)

    def _loops(self) -> dict[str, Loop]:
        """The loops that run whether this manager leads or not."""
        loops: dict[str, Loop] = {
            **self._dispatcher.hub.loops(),
            "leadership": self._leader_work.run,
            "Raft membership": self._joining.run,
            "old managers": partial(self._old_managers.watch, lambda: self._manager_addresses()[1:]),
            "audit log": self._audit.run,
            "health samples": partial(self._health.watch, self.store, self._clock),
            "health history": self._health.keep,
            "traffic": partial(
                self._observer.watch_traffic,
                lambda snapshot, seconds: read_traffic(snapshot, self._channels.to_agent, seconds),
            ),
            "first reports": partial(
                self._observer.watch_for_first_node_reports, self._dispatcher.are_node_states_current
            ),
            "dates of findings": self._observer.update_dates_periodically,
            "other managers": self._observer.watch_manager_reachability,
            "causes of silence": partial(self._observer.watch_silent_nodes, self._examine),
            "garbage collection": footprint.keep_small,
            "leader alerts": partial(self._notifier.report_leader_loss_and_return, self._node_id),
            "autolock": AutoLock(self._keys, self.store, self._manager_addresses, clock=self._clock, rng=self._rng).run,
            "certificate date": partial(
                keep_valid, self._keys, self._options.paths.certificates, self.store, self._clock
            ),
            "failure reports": partial(publish_problems, self._supervisor, self._options.paths.run / MANAGER_PROBLEMS),
            "task counters": self._metrics.count,
            "monitoring port": self._make_monitoring_port().run,
            "scrapes": partial(watch_scrapes, self.store, self._channels.to_agent, self._observer, self._clock),
            "expressions": self._expressions.run,
        }
        if (options := self._options).metrics:
            loops["metrics"] = partial(
                self._metrics.serve, options.metrics, options.metrics_token, options.paths.certificates
            )
        return loops

    def _manager_addresses(self) -> list[str]:
        """The addresses of all managers, with this one first."""
        return list(dict.fromkeys(member.address for member in (self.consensus.member, *self.consensus.members())))

    async def _until_stopped(self, tasks: list[asyncio.Task[None]]) -> None:
        """Waits for a signal, or until the log or a task fails. Raises the failure."""
        stop = asyncio.create_task(self._stop.wait())
        waiting: set[asyncio.Task[None] | asyncio.Task[bool]] = {stop, *tasks}
        try:
            while not stop.done():
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in done - {stop}:
                    task.result()  # raises if the task failed; announcing readiness returns normally
        finally:
            stop.cancel()
        if self._failure is not None:
            raise self._failure

    def _fail(self, failure: SwarmError) -> None:
        self._failure = failure
        self._stop.set()

    def _record_cut(self) -> None:
        """Marks this manager as superseded if the swarm has continued without it.

        The mark is permanent, so that the managers left behind cannot form a majority again. Blocks."""
        if isinstance(self._failure, HistoryCut):
            try:
                durable.write_atomically(self._options.paths.superseded, f"{self._failure}\n".encode())
            except OSError as error:  # after its next start, the other managers refuse it again
                log.error("cannot record that this manager was superseded: %s", error)

    async def _shut_down(self, tasks: list[asyncio.Task[None]]) -> None:
        await asyncio.to_thread(self._record_cut)
        await self._audit.flush(LAST_SEND_TIMEOUT)
        self._dispatcher.shut_down()
        await self.consensus.stop(transfer=self._failure is None)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(self._cluster.stop(), self._enrolment.stop(), self._local.stop())
        await self._channels.close()
        await self._images.close()

    async def _announce_ready(self) -> None:
        """Reports that this manager serves, once it has the cluster's state or READY_TIMEOUT has passed."""
        if self._options.ready_fd is None:
            return
        with self.store.changes() as watch, contextlib.suppress(TimeoutError):
            async with asyncio.timeout(READY_TIMEOUT):
                while self.store.snapshot().cluster is None:
                    await watch.next()
        announce_ready(self._options.ready_fd)
        log.info("manager %s serves at %s", self._node_id, self.consensus.member.address)

    def _make_monitoring_port(self) -> MonitoringPort:
        return MonitoringPort(
            self._options.listen,
            MONITORING_PORT,
            self.store,
            to_agent=self._channels.to_agent,
            to_manager=lambda node: self._channels.to(node.manager.address, node.id),
        )
