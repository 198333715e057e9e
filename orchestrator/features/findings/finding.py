"""Defines the fields and kinds of findings, and `Observed`, which holds a manager's own observations.

A *finding* is one entry of `swarmctl status`: a problem or a note about one object, with advice. A *check* is a function that
makes findings.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Literal, NamedTuple, NewType

from swarm.basics.clock import timestamp
from swarm.rpc.silence import SilenceCause
from swarm.text.advice import without_arrow
from swarm.v1.overview_pb2 import Finding
from swarm.v1.site_certificates_pb2 import SiteProblem
from swarm.v1.system_pb2 import Running
from swarm.v1.types_pb2 import HostProblem, Notice

from orchestrator.core.consensus import ConsensusStatus, Member
from orchestrator.core.store.faults import STRICT, Fault, Faults
from orchestrator.core.store.hashes import Difference

# Severities, the most urgent first. A note is not a problem: the state is intended or temporary.
CRITICAL = "critical"  # a service, data or the control of the swarm is lost, or will be after the next failure
WARNING = "warning"
NOTE = "note"
SEVERITIES = (CRITICAL, WARNING, NOTE)
STEP = "the search for problems"  # how a message names this code if a check raises

# `tests/simulation/advice/test_kinds.py` says for each kind how its advice is tried.
Kind = Literal[
    "address-doubled", "address-excluded", "address-unheld", "backup-failed", "backup-missing",
    "backup-partial", "backups-damaged", "backups-unread", "restoring", "files-left-behind", "files-set-aside", "stops-first",
    "backups-elsewhere", "ca-expiring", "ca-rotation", "canary", "canary-failed", "cannot-encrypt", "certificate-expired",
    "cloned", "contents-conflict", "contents-ignored", "contents-set-aside", "copies-late", "copies-slow", "copies-unusable",
    "comparison-overdue", "copy-differs", "copy-failed", "copy-in-use", "file-unreadable",
    "crashing", "crowded", "deploy-unfinished", "deployment-failed", "down", "drained",
    "egress-refused", "exited", "no-node", "majority-on-one-host",
    "writes-to-image", "ignored-protection", "closed-path", "finishing",
    "cleanup-waits", "few-managers", "held", "hides-host-network", "holds-release", "home-lost", "image-failed", "image-lost",
    "image-one-holder", "image-refused", "image-unreachable", "ipv6-unencrypted", "job-failed", "key-rotation",
    "lacks-tasks", "left", "maintenance", "mixed-versions", "moving", "near-limit", "needs-approval", "new-image", "no-console",
    "no-leader", "no-majority", "no-proxy", "no-relay", "no-team-limits", "not-listening", "not-ready", "not-removed",
    "notifications", "no-room", "other-contents", "others-ahead",
    "paused", "plain-ingress", "plugin-failed", "pools-exhausted", "proxy-constraint", "proxy-dns", "rehearsal", "restarting",
    "restore-unfinished", "rolled-back", "server-errors", "size-limit", "stalled", "standby", "starting", "stopped",
    "superseded", "team-constraint", "unconnected", "unfit", "unreachable", "unstable", "untrusted-image", "update-paused",
    "out-of-memory", "upgrade-running", "upgrade-unfinished", "waits-for-data", "wireguard-go", "without-vote",
    "backups-ahead", "runs-ahead", "just-started", "not-checked", "not-compared", "set-aside", "state-differs", "too-old",
    "replicas-differ", "renamed-host", "shared-name", "invalid-label", "not-scraped",
    "bad-expression", "no-monitoring", "slow-responses",
]  # fmt: skip
# A kind that is not listed above, because it has a port or a role in it, or comes from an agent or a certificate issuer.
OpenKind = NewType("OpenKind", str)

type Key = tuple[str, str, str]  # identifies a problem
type ReadingKey = tuple[str, str]  # the id of a service, and which of its expressions
type Answers = Mapping[str, Running | None]  # what agents run, by node id; None: the node does not answer


class RequestCounts(NamedTuple):
    """Counts the recent HTTP requests of a service, and how many of them failed."""

    responses: int
    errors: int  # of these responses
    closed: int  # further requests, which got no response
    blamed: frozenset[str]  # ids of the revisions that caused the failures
    is_silent: bool  # no task answered, so the proxies made all these responses

    @property
    def total(self) -> int:
        return self.responses + self.closed

    @property
    def failed(self) -> int:
        return self.errors + self.closed


class FailingService(NamedTuple):
    """A service that fails many requests. Times are wall-clock times.

    The service is reported only if most requests fail (`is_mostly`), or if the failures persist (`is_lasting`)."""

    since: float
    seen_at: float
    requests: RequestCounts
    is_mostly: bool = False
    is_lasting: bool = False
    is_idle: bool = False  # it has had no request since `seen_at`


class FailedScrape(NamedTuple):
    task_id: str
    port: int
    reason: str


class UnscrapedService(NamedTuple):
    """A service that has the label `prometheus.port`, but whose metrics Prometheus does not get through the agents.

    Either the scrapes fail, or Prometheus does not attempt them. Times are wall-clock times."""

    since: float
    seen_at: float
    failures: Sequence[FailedScrape] = ()  # none if Prometheus does not try
    is_direct: bool = False  # Prometheus reads it over a network, as it did in earlier releases


class ExpressionProblem(Enum):
    """Why the PromQL expression of an alert or of autoscaling has no effect."""

    REFUSED = auto()
    TOO_COSTLY = auto()
    NO_METRIC = auto()
    NO_VALUE = auto()
    SEVERAL_SERIES = auto()


@dataclass(frozen=True)
class ExpressionResult:
    """Prometheus's last result for one PromQL expression of a service. Times are wall-clock times."""

    firing_since: float | None = None
    trouble: ExpressionProblem | None = None
    missing: Sequence[str] = ()  # the metrics that have no series
    troubled_since: float = 0.0
    seen_at: float = 0.0


class ManagerStateComparison(NamedTuple):
    """The result of comparing a Raft follower's copy of the replicated state with the leader's copy."""

    difference: Difference | None = None  # None if it is not known
    misses: int = 0  # failed attempts in a row, while the follower was reachable
    why: str = ""  # why the last attempt failed
    is_other_version: bool = False  # the cause of all these misses


@dataclass(frozen=True)
class Observed:
    """A manager's own observations that are not in the replicated state, such as its Raft status and failing requests."""

    consensus: ConsensusStatus
    has_expired: bool = field(default=False, kw_only=True)  # this manager's own certificate
    has_just_started: bool = field(default=False, kw_only=True)  # so the store may still have the state from before
    losses: Mapping[str, int] = field(default_factory=dict)  # node id → how often the node went down recently
    lost_at: Sequence[float] = field(default=(), kw_only=True)  # when any node went down recently, even on purpose
    dates: Mapping[Key, float] = field(default_factory=dict, kw_only=True)  # when the known findings first appeared
    undelivered: Mapping[str, str] = field(default_factory=dict)  # why notifications fail, by team; "" is the swarm
    stale_records: Mapping[str, SiteProblem] = field(default_factory=dict)  # by a name of `--proxy-dns`
    failing: Mapping[str, FailingService] = field(default_factory=dict)  # by service id
    unscraped: Mapping[str, UnscrapedService] = field(default_factory=dict, kw_only=True)  # by service id
    readings: Mapping[ReadingKey, ExpressionResult] = field(default_factory=dict, kw_only=True)
    reached_at: Mapping[str, float] = field(default_factory=dict)  # node id → when that manager was last reachable
    silences: Mapping[str, SilenceCause] = field(default_factory=dict, kw_only=True)  # by the id of a silent node
    answers: Answers = field(default_factory=dict)  # only without a leader
    # Of this manager, by its node id. Its agent reports them too, but a failed loop may keep that report from the store.
    problems: Mapping[str, Sequence[HostProblem]] = field(default_factory=dict)
    faults: Sequence[Fault] = ()  # of the control loop and the assignments
    own_faults: Faults = STRICT  # guards the computation of these findings
    compared: Mapping[Member, ManagerStateComparison] = field(default_factory=dict)  # only on the leader


# One outage of a service may pass through several of these kinds.
_OUTAGE = frozenset(
    ("down", "lacks-tasks", "stalled", "crashing", "waits-for-data", "update-paused", "not-listening", "server-errors")
)


def key_of(found: Finding | Notice) -> Key:
    """The key that identifies a problem over time. All kinds of outage of one service share one key."""
    return found.type, found.name, "" if found.type == "service" and found.kind in _OUTAGE else found.kind


def most_urgent_first(findings: Iterable[Finding]) -> list[Finding]:
    """Sorts the findings by severity, and keeps the order within each."""
    return sorted(findings, key=lambda each: SEVERITIES.index(each.severity))


def finding(
    type_: str,
    name: str,
    kind: Kind | OpenKind,
    problem: str,
    advice: str,
    *,
    severity: str = WARNING,
    since: float = 0.0,
) -> Finding:
    """Makes a finding.

    `problem` completes a sentence that begins with the type and the name, as in "service web" + "is down". The commands in
    `advice` come from `swarm.text.advice`. `kind` must stay stable, because it identifies the finding in alerts and
    notifications. `since` is the wall-clock time at which the problem began. If that is not known, leave it out, and the
    module `dates` adds it."""
    name, problem = without_arrow(name), without_arrow(problem)  # nodes write parts of both
    made = Finding(
        type=type_, name=name, kind=kind, problem=problem, advice=advice, severity=severity, note=severity == NOTE
    )
    if since:
        made.since.CopyFrom(timestamp(since))
    return made
