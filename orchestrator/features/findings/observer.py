"""Collects a manager's own observations, such as traffic and unreachable nodes, and computes the findings."""

import asyncio
import itertools
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from swarm.basics.clock import Clock
from swarm.concurrency.cancellation import run_shielded
from swarm.concurrency.timers import sleep_about
from swarm.rpc.silence import Examine, SilenceCause
from swarm.rules.traffic import WINDOW
from swarm.v1.overview_pb2 import Finding
from swarm.v1.site_certificates_pb2 import SiteProblem
from swarm.v1.traffic_pb2 import Traffic
from swarm.v1.types_pb2 import NODE_STATE_DOWN, HostProblem

from orchestrator.core.consensus import Consensus, Member
from orchestrator.core.queries.standby import may_belong_to_original_swarm
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.faults import STRICT, Faults
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.features.findings import Observed, all_findings
from orchestrator.features.findings.cluster.managers import unreachable_voter_ids
from orchestrator.features.findings.cluster.nodes import (
    count_recent_unexplained_node_failures,
    times_when_nodes_recently_went_down,
)
from orchestrator.features.findings.cluster.silence import address_to_probe, is_down_without_heartbeats
from orchestrator.features.findings.dates import FindingDates
from orchestrator.features.findings.finding import (
    ExpressionResult,
    FailingService,
    ManagerStateComparison,
    ReadingKey,
    UnscrapedService,
)
from orchestrator.features.findings.routes.traffic import (
    RECENT_WINDOW,
    SHORT_WINDOW,
    failing_services,
    has_failed_requests,
    traffic_of_shortest_usable_window,
)

TRAFFIC_INTERVAL = 5.0  # seconds between two questions to the proxies
FOLLOWER_ROUNDS = 6  # a follower asks only once in so many intervals while no service fails
MANAGERS_INTERVAL = 5.0  # seconds between two looks at the other managers, which only date their loss
SILENCE_INTERVAL = 5.0  # seconds between two rounds
START_INTERVAL = 0.25  # seconds between two looks at the nodes after this manager has started
FIRST_REPORTS = TRAFFIC_INTERVAL + 1.0  # seconds in which nodes that have connected report their tasks and requests
DATES_INTERVAL = 5.0  # least seconds between two searches for new findings
DATES_IDLE = 60.0  # seconds after which one follows although the store has not changed
DATES_LOAD_FACTOR = 50  # a large swarm waits this many times the duration of a search
MAX_EXAMINED = 10  # silent nodes in one round


class Observer:
    """Computes the findings of this manager.

    Other components set these attributes. `undelivered` says why notifications do not arrive. `stale_records` says why
    the proxies' DNS records are outdated. `unscraped` has the services whose metrics Prometheus cannot read, and
    `readings` the state of their alerts."""

    def __init__(
        self,
        store: Store,
        consensus: Consensus,
        clock: Clock,
        problems: Callable[[], Mapping[str, Sequence[HostProblem]]] = dict,
        certificate_expiry: Callable[[], float] = lambda: math.inf,
        *,
        faults: Faults = STRICT,
        dates_file: Path | None = None,
    ) -> None:
        self.dates = FindingDates(dates_file)
        self._faults = faults
        self._certificate_expiry = certificate_expiry
        self._problems = problems
        self._store = store
        self._consensus = consensus
        self._clock = clock
        self.undelivered: Mapping[str, str] = {}
        self.unscraped: Mapping[str, UnscrapedService] = {}
        self.readings: dict[ReadingKey, ExpressionResult] = {}
        self.stale_records: dict[str, SiteProblem] = {}
        self.control_faults, self.assignment_faults = Faults(), Faults()
        self.compared: dict[Member, ManagerStateComparison] = {}
        self._failing: dict[str, FailingService] = {}
        self._has_just_started = False
        self._reached_at: dict[str, float] = {}
        self._silences: dict[str, SilenceCause] = {}  # by node id; the node that was examined last comes last

    def observed(self) -> Observed:
        lost = count_recent_unexplained_node_failures(self._store.history, self._clock.wall())
        return Observed(
            self._consensus.status(),
            has_expired=self._certificate_expiry() <= self._clock.wall(),
            has_just_started=self._has_just_started,
            losses=lost,
            lost_at=times_when_nodes_recently_went_down(self._store.history, self._clock.wall()),
            dates=self.dates.as_dict(),
            undelivered=self.undelivered,
            stale_records=dict(self.stale_records),
            failing=self._failing,
            unscraped=self.unscraped,
            readings=dict(self.readings),
            reached_at=self._reached_at,
            silences=dict(self._silences),
            problems=self._problems(),
            faults=(*self.control_faults.found, *self.assignment_faults.found),
            own_faults=self._faults.fork(),
            compared=dict(self.compared),
        )

    async def watch_traffic(self, read: Callable[[Snapshot, float], Awaitable[Traffic]]) -> None:
        """Polls the proxies' request counts, and records which services fail.

        Every manager runs this, so that a new leader has the same findings as the old one. The second argument of
        `read` is the length of the time window in seconds."""
        for number in itertools.count():
            leadership = self._consensus.leadership()
            if leadership.is_leader or not leadership.leader_id or self._failing or number % FOLLOWER_ROUNDS == 0:
                traffic, recent = await read(self._store.snapshot(), WINDOW), Traffic()
                if has_failed_requests(traffic):
                    traffic = traffic_of_shortest_usable_window(
                        traffic, await read(self._store.snapshot(), SHORT_WINDOW)
                    )
                    recent = await read(self._store.snapshot(), RECENT_WINDOW)
                before, now = self._failing, self._clock.wall()
                decide = partial(failing_services, traffic=traffic, recent=recent, before=before, now=now)
                self._failing = await run_scan_in_thread_if_large(self._store.snapshot(), decide)
            await sleep_about(TRAFFIC_INTERVAL)

    async def watch_for_first_node_reports(self, are_node_states_current: Callable[[], bool]) -> None:
        """Keeps `Observed.has_just_started` true until the nodes have reported their current state and tasks.

        This runs only once, at the manager's start, because a later change of the leader misses no reports."""
        self._has_just_started = True
        while not are_node_states_current():  # no event announces it
            await sleep_about(START_INTERVAL)
        if any(self._store.snapshot().tasks.service_ids()):
            await asyncio.sleep(FIRST_REPORTS)
        self._has_just_started = False

    async def update_dates_periodically(self) -> None:
        """Computes the findings periodically, so that their dates are right even if no user asks for the status."""
        _, watch = self._store.watch()
        with watch:
            await asyncio.sleep(DATES_INTERVAL)
            while True:
                began = self._clock.monotonic()
                await self.update_finding_dates()
                await asyncio.sleep(max(DATES_INTERVAL, DATES_LOAD_FACTOR * (self._clock.monotonic() - began)))
                await run_shielded(asyncio.to_thread(self.dates.save))
                await watch.next_within(DATES_IDLE)

    async def update_finding_dates(self) -> None:
        """Records the dates of new findings, and forgets those of findings that are over.

        Nothing is forgotten while there is no leader, or just after this manager's start, because the manager cannot
        tell then whether a problem is over."""
        is_informed = bool(self._consensus.leadership().leader_id) and not self._has_just_started
        found = await self.findings()
        if is_informed:
            self.dates.keep_only(found)

    async def watch_manager_reachability(self) -> None:
        """Notes when each manager was last reachable. Without a quorum, the store cannot record that."""
        while True:
            now, before = self._clock.wall(), self._reached_at
            self._reached_at = {
                each.member.node_id: now if each.reachable else before.get(each.member.node_id, 0.0)
                for each in self._consensus.status().members
            }
            await sleep_about(MANAGERS_INTERVAL)

    async def watch_silent_nodes(self, examine: Examine) -> None:
        """Probes unresponsive nodes to find the cause. Each round probes up to MAX_EXAMINED nodes, in rotation."""
        while True:
            await sleep_about(SILENCE_INTERVAL)
            addresses = self._addresses_of_silent_nodes()
            self._silences = {id_: found for id_, found in self._silences.items() if id_ in addresses}
            chosen = [*sorted(addresses.keys() - self._silences.keys()), *self._silences][:MAX_EXAMINED]
            for id_, found in zip(
                chosen, await asyncio.gather(*(examine(addresses[id_]) for id_ in chosen)), strict=True
            ):
                self._silences.pop(id_, None)
                self._silences[id_] = found

    def _addresses_of_silent_nodes(self) -> dict[str, str]:
        """The addresses of the nodes that are unresponsive for an unknown reason, by node id.

        Empty on a follower that has a leader, because the leader answers `status`."""
        snapshot, leadership = self._store.snapshot(), self._consensus.leadership()
        if leadership.leader_id and not leadership.is_leader:
            return {}
        lost = unreachable_voter_ids(self._consensus.status())
        nodes = filter(None, map(snapshot.nodes.get, {*snapshot.nodes.ids_in_state(NODE_STATE_DOWN), *lost}))
        silent = (
            node
            for node in nodes
            if (node.id in lost or is_down_without_heartbeats(node))
            and not may_belong_to_original_swarm(snapshot, node)
        )
        return {node.id: address for node in silent if (address := address_to_probe(node))}

    async def findings(self) -> list[Finding]:
        """Computes the current findings with their dates, the most urgent first."""
        now = self._clock.wall()
        found = await run_scan_in_thread_if_large(
            self._store.snapshot(), partial(all_findings, observed=self.observed(), now=now)
        )
        self.dates.fill_in_missing_dates(found, now)
        return found
