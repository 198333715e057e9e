"""The dashboards of the swarm, a node, a stack and a service.

The cluster's metrics move with the leader, so `max by` joins their series. No query invents a 0 where Prometheus knows nothing.
No panel calls a service healthy: that is for the findings, because a crash loop has its tasks most of the time.
"""

from orchestrator.monitoring.panels import libraries
from orchestrator.monitoring.panels.counting import MINUTE, STEP, Counter, container_rate, lifetime
from orchestrator.monitoring.panels.model import (
    CRITICAL,
    NO_LIMITS,
    WARNING,
    Chart,
    Dashboard,
    Exporters,
    Figure,
    TablePanel,
    Thresholds,
    Unit,
)

MOST_SERIES = 20  # that a query returns for one point in time
DAY = 86400
INTERNAL = "Internal requests"  # the section for services without a domain

_SERVICE, _NODE = libraries.SERVICE, 'instance=~"$node"'
_DAEMONS = f'{_NODE}, service=""'  # tasks export `process_*` too
_TARGETS = f"up{{{_SERVICE}}}"
_RESPONSES = Counter("swarm_route_responses_total", _SERVICE)
_LATENCIES = Counter("swarm_route_latency_seconds_bucket", _SERVICE)
_FAILED_PROBES = Counter("swarm_service_failed_probes_total", _SERVICE)
# In the stored history, a series without a term begins with what an earlier leader had already reported.
_FAILED = Counter("swarm_service_tasks_ended_total", f'{_SERVICE}, state!="complete"', from_zero='term!=""')
_DESIRED = f"swarm_service_tasks_desired{{{_SERVICE}}}"
# The history that Prometheus has stored may have only the desired number.
_EXPECTED = f"max by (service) (swarm_service_tasks_expected{{{_SERVICE}}} or {_DESIRED})"
_HEALTHY = f"max by (service) (swarm_service_tasks_healthy{{{_SERVICE}}})"
_MISSING = f"clamp_min({_EXPECTED} - {_HEALTHY}, 0)"

_NONE_WANTED, _FEW_WANTED = Thresholds(((1, CRITICAL),)), Thresholds(((1, WARNING),))
_ERROR_LIMITS = Thresholds(((0.01, WARNING), (0.05, CRITICAL)))  # the alert fires at the second
_LATENCY_LIMITS = Thresholds(((1, WARNING), (2.5, CRITICAL)))
_HOST_LIMITS = Thresholds(((0.75, WARNING), (0.9, CRITICAL)))
_THROTTLING_LIMITS = Thresholds(((0.25, WARNING),))
_EXPIRY_LIMITS = Thresholds(((DAY, WARNING), (7 * DAY, "")), below=CRITICAL)

# The value is the time at which an update or a rollback began, in milliseconds.
_STARTED = f"swarm_service_update_start_timestamp_seconds{{{_SERVICE}}}"
_BEGAN = f"{_STARTED} > 0 and changes({_STARTED}[$__rate_interval]) > 0"
# Clones of stacks have marks only on dashboards that show nothing else.
_CLONE = f"last_over_time(swarm_service_clone_info{{{_SERVICE}}}[10m])"
_UNMARKED = f"{_CLONE} and on () ({_STARTED} unless on (service) {_CLONE})"
UPDATES = f"max by (service) ({_BEGAN} unless on (service) ({_UNMARKED})) * 1000"


def _from(source: str, *charts: Chart) -> tuple[Chart, ...]:
    return tuple(chart._replace(source=source) for chart in charts)


def _top(query: str) -> str:
    return f"topk({MOST_SERIES}, {query})"


def _rate(series: str, by: str = "", window: str = STEP) -> str:
    return f"sum by ({by}) (rate({series}[{window}]))"


def _quantile(share: float, buckets: str) -> str:
    """A query for a quantile of the buckets. The comparison drops the NaN that is the quantile of no observations."""
    return f"histogram_quantile({share}, {buckets}) >= 0"


# ------------------------------------------------------------------------------------------------------------- requests


def _share(code: str, by: str, window: str = STEP) -> str:
    chosen = _RESPONSES.having(f'code="{code}"')
    return f"{chosen.rate(by, window)} / ({_RESPONSES.rate(by, window)} > 0)"


def _latency(share: float, by: str = "le", window: str = STEP) -> str:
    return _quantile(share, _LATENCIES.rate(by, window))


_LATENCY_BUCKETS = f"group by (service, le) ({_LATENCIES.series()})"


def _request_figures(by: str = "") -> tuple[Figure, ...]:
    return (
        Figure("Requests", Unit.PER_SECOND, _RESPONSES.rate(by, MINUTE)),
        Figure("Errors (5xx)", Unit.SHARE, _share("5xx", by, MINUTE), _ERROR_LIMITS),
        Figure("Errors (4xx)", Unit.SHARE, _share("4xx", by, MINUTE)),
        Figure(
            "Latency (p95)",
            Unit.SECONDS,
            _latency(0.95, f"{by}, le" if by else "le", MINUTE),
            _LATENCY_LIMITS,
            _LATENCY_BUCKETS,
        ),
    )


def _service_figures(by: str = "") -> tuple[Figure, ...]:
    """The figures of single services. Without a domain, they are those that the service counts itself.

    Totals never include those, because one visitor's request may cause many internal ones."""
    own = (
        libraries.requests(MINUTE),
        libraries.share("5xx", MINUTE),
        libraries.share("4xx", MINUTE),
        libraries.latency(0.95, MINUTE),
    )
    *counts, latency = (
        figure._replace(query=f"{figure.query} or on ({by}) {query}")
        for figure, query in zip(_request_figures(by), own, strict=True)
    )
    return *counts, latency._replace(buckets=f"{latency.buckets} or on (service) {libraries.latency_buckets()}")


def _request_charts(by: str) -> tuple[Chart, ...]:
    line = f"{{{{{by}}}}}"
    return _from(
        _RESPONSES.series(),
        Chart("Requests", Unit.PER_SECOND, {line: _top(_RESPONSES.rate(by))}, lifetime=lifetime(_DESIRED, by)),
        Chart("Errors (5xx)", Unit.SHARE, {line: _top(_share("5xx", by))}, _ERROR_LIMITS),
        Chart("Errors (4xx)", Unit.SHARE, {line: _top(_share("4xx", by))}),
        Chart(
            "Latency",
            Unit.SECONDS,
            {"p95": _latency(0.95), "p50": _latency(0.5)},
            _LATENCY_LIMITS,
            buckets=_LATENCY_BUCKETS,
        ),
    )


def _internal_chart(title: str, unit: Unit, query: str, limits: Thresholds = NO_LIMITS) -> Chart:
    return Chart(title, unit, {"{{service}}": _top(query)}, limits, source=_TARGETS, host_label="node")


_INTERNAL_CHARTS = (
    _internal_chart("Requests", Unit.PER_SECOND, libraries.requests(STEP))._replace(
        # A task that is not scraped yet distorts a sum, but neither a share nor a percentile.
        tasks=Exporters(_TARGETS, f"swarm_container_memory_bytes{{{_SERVICE}}}", is_rate=True),
        lifetime=lifetime(_TARGETS, "service", is_up=True),
    ),
    _internal_chart("Errors (5xx)", Unit.SHARE, libraries.share("5xx", STEP), _ERROR_LIMITS),
    _internal_chart("Errors (4xx)", Unit.SHARE, libraries.share("4xx", STEP)),
    _internal_chart("Latency (p95)", Unit.SECONDS, libraries.latency(0.95, STEP), _LATENCY_LIMITS)._replace(
        buckets=libraries.latency_buckets()
    ),
)

# ---------------------------------------------------------------------------------------------------------------- tasks

_TASK_FIGURES = (
    Figure("Missing tasks", Unit.COUNT, f"sum({_MISSING})", _NONE_WANTED),
    Figure("Failed tasks", Unit.COUNT, _FAILED.total(), _FEW_WANTED),
)
_OUT_OF_MEMORY = Figure(
    "Out of memory", Unit.COUNT, Counter("swarm_service_oom_kills_total", _SERVICE).total(), _FEW_WANTED
)
_TASK_CHARTS = (
    Chart("Tasks", Unit.COUNT, {"expected": f"sum({_EXPECTED})", "up": f"sum({_HEALTHY})"}),
    Chart(
        "Failed tasks",
        Unit.PER_MINUTE,
        {"{{service}}": _top(f"60 * {_FAILED.rate('service')}")},
        lifetime=lifetime(_DESIRED, "service"),
    ),
    Chart(
        "Failed health checks",
        Unit.PER_MINUTE,
        {"{{service}}": _top(f"60 * {_FAILED_PROBES.rate('service')}")},
        source=_FAILED_PROBES.series(),
        lifetime=lifetime(_DESIRED, "service"),
    ),
)


def _cpu(labels: str, by: str, window: str = STEP) -> str:
    return container_rate(f"swarm_container_cpu_seconds_total{{{labels}}}", by, window)


def _throttled(labels: str, by: str, window: str = STEP) -> str:
    """The share of their scheduling periods in which the containers reached their CPU limits."""
    throttled, periods = (
        _rate(f"swarm_container_cpu_{each}_total{{{labels}}}", by, window) for each in ("throttled_periods", "periods")
    )
    return f"{throttled} / ({periods} > 0)"


def _memory(labels: str, by: str) -> str:
    joined = "max" if by == "task" else "sum"  # during an update, a task and its successor have the same name
    return f"{joined} by ({by}) (swarm_container_memory_bytes{{{labels}}})"


def _container_lifetime(labels: str, by: str = "") -> str:
    return lifetime(f"swarm_container_memory_bytes{{{labels}}}", by)


def _transfers(title: str, labels: str, **metrics: str) -> Chart:
    lines = {
        name: container_rate(f"swarm_container_{metric}_bytes_total{{{labels}}}") for name, metric in metrics.items()
    }
    return Chart(title, Unit.BYTES_PER_SECOND, lines, lifetime=_container_lifetime(labels))


def _usage_charts(labels: str, by: str) -> tuple[Chart, ...]:
    line = f"{{{{{by}}}}}"
    return _from(
        f"swarm_container_memory_bytes{{{labels}}}",
        Chart(
            "CPU (100 % is one core)",
            Unit.CORES,
            {line: _top(_cpu(labels, by))},
            lifetime=_container_lifetime(labels, by),
        ),
        Chart("CPU throttling", Unit.SHARE, {line: _top(_throttled(labels, by))}, _THROTTLING_LIMITS, reaches=1),
        Chart("Memory", Unit.BYTES, {line: _top(_memory(labels, by))}),
        _transfers("Network", labels, received="network_receive", sent="network_transmit"),
    )


_MORE_USAGE = _from(
    f"swarm_container_memory_bytes{{{_SERVICE}}}",
    Chart(
        "Memory, of the limit",
        Unit.SHARE,
        {
            "{{task}}": _top(
                f"max by (task) (swarm_container_memory_bytes{{{_SERVICE}}} / swarm_container_memory_limit_bytes{{{_SERVICE}}})"
            )
        },
        _HOST_LIMITS,
        reaches=1,
    ),
    _transfers("Disk", _SERVICE, read="disk_read", written="disk_written"),
    Chart("Connections from other tasks", Unit.COUNT, {"open": f"sum(swarm_virtual_ip_connections{{{_SERVICE}}})"}),
)
_SERVICES = TablePanel(
    "Services",
    "service",
    "service",
    (
        Figure("Tasks", Unit.COUNT, _EXPECTED),
        Figure("Missing", Unit.COUNT, _MISSING, _NONE_WANTED),
        Figure("Failed", Unit.COUNT, _FAILED.total("service"), _FEW_WANTED),
        *_service_figures("service"),
        Figure("CPU", Unit.CORES, _cpu(_SERVICE, "service", MINUTE)),
        Figure("Throttled", Unit.SHARE, _throttled(_SERVICE, "service", MINUTE), _THROTTLING_LIMITS),
        Figure("Memory", Unit.BYTES, _memory(_SERVICE, "service")),
    ),
)

# ---------------------------------------------------------------------------------------------------------------- hosts


def _host_shares(window: str) -> dict[str, str]:
    shares = {
        "CPU": f"clamp_max(rate(swarm_host_cpu_seconds_total{{{_NODE}}}[{window}]) / swarm_host_cpus{{{_NODE}}}, 1)",
        "Memory": f"swarm_host_memory_used_bytes{{{_NODE}}} / swarm_host_memory_size_bytes{{{_NODE}}}",
        "Disk": f"swarm_host_disk_used_bytes{{{_NODE}}} / swarm_host_disk_size_bytes{{{_NODE}}}",
    }
    return {title: f"max by (instance) ({query})" for title, query in shares.items()}


_HOST_LIFETIME = lifetime(f"swarm_host_cpus{{{_NODE}}}", "instance")
_HOST_CHARTS = tuple(
    Chart(
        title,
        Unit.SHARE,
        {"{{instance}}": _top(query)},
        _HOST_LIMITS,
        reaches=1,
        source=f"swarm_host_cpus{{{_NODE}}}",
        lifetime=_HOST_LIFETIME if title == "CPU" else "",
    )
    for title, query in _host_shares(STEP).items()
)
_HOST_FIGURES = (
    Figure("Running tasks", Unit.COUNT, f'sum by (instance) (swarm_agent_tasks{{{_NODE}, state="running"}})'),
    *(Figure(title, Unit.SHARE, query, _HOST_LIMITS) for title, query in _host_shares(MINUTE).items()),
)
_DOWN = 'label_replace(1 - max by (node) (swarm_node_ready{node=~"$node"}), "instance", "$1", "node", "(.*)")'
_NODE_DOWN = Figure("Down", Unit.COUNT, f"max by (instance) ({_DOWN})", _NONE_WANTED)
_EXPIRIES = " or ".join(
    f"swarm_{each}_expiry_timestamp_seconds"
    for each in ("node_certificate", "issued_certificate", "route_certificate", "ca")
)

# ----------------------------------------------------------------------------------------------------------- dashboards

SWARM = Dashboard(
    (
        Figure("Nodes down", Unit.COUNT, "sum(1 - max by (node) (swarm_node_ready))", _NONE_WANTED),
        Figure(
            "Spare managers",
            Unit.COUNT,
            "sum(swarm_raft_member_reachable) - floor(count(swarm_raft_member_reachable) / 2) - 1",
        ),
        *_TASK_FIGURES,
        *_request_figures(),
        Figure("Cert expires in", Unit.SECONDS, f"min({_EXPIRIES}) - time()", _EXPIRY_LIMITS),
    ),
    {
        "Requests": _request_charts("service"),
        "Hosts": _HOST_CHARTS,
        "Tasks": _TASK_CHARTS,
        "Usage of services": _usage_charts(_SERVICE, "service"),
        "Managers": (
            Chart("Tasks by state", Unit.COUNT, {"{{state}}": "sum by (state) (swarm_tasks)"}),
            Chart(
                "Time until a task runs",
                Unit.SECONDS,
                {
                    f"p{n}": _quantile(n / 100, _rate('swarm_task_scheduling_seconds_bucket{step="running"}', "le"))
                    for n in (95, 50)
                },
                buckets="group by (le) (swarm_task_scheduling_seconds_bucket)",
            ),
            Chart("Elections", Unit.COUNT, {"elections": "max(changes(swarm_raft_term[$__rate_interval]))"}),
        ),
    },
    (_SERVICES, TablePanel("Nodes", "node", "instance", (_NODE_DOWN, *_HOST_FIGURES))),
)
NODE = Dashboard(
    (
        _NODE_DOWN,
        *_HOST_FIGURES,
        Figure(
            "Cert expires in",
            Unit.SECONDS,
            f"min(swarm_node_certificate_expiry_timestamp_seconds{{{_NODE}}}) - time()",
            _EXPIRY_LIMITS,
        ),
    ),
    {
        "Host": _HOST_CHARTS,
        "Usage of services": _usage_charts(_NODE, "service"),
        "Daemons": _from(
            f"swarm_host_cpus{{{_NODE}}}",
            Chart(
                "CPU (100 % is one core)",
                Unit.CORES,
                {"{{job}}": _rate(f"process_cpu_seconds_total{{{_DAEMONS}}}", "job")},
                lifetime=lifetime(f"process_cpu_seconds_total{{{_DAEMONS}}}", "job"),
            ),
            Chart("Memory", Unit.BYTES, {"{{job}}": f"sum by (job) (process_resident_memory_bytes{{{_DAEMONS}}})"}),
            Chart(
                "Time until a task runs",
                Unit.SECONDS,
                {"p95": _quantile(0.95, _rate(f"swarm_agent_task_start_seconds_bucket{{{_NODE}}}", "le"))},
                buckets=f"group by (le) (swarm_agent_task_start_seconds_bucket{{{_NODE}}})",
            ),
        ),
    },
)
STACK = Dashboard(
    (*_TASK_FIGURES, _OUT_OF_MEMORY, *_request_figures()),
    {
        "Requests": _request_charts("service"),
        INTERNAL: _INTERNAL_CHARTS,
        "Tasks": _TASK_CHARTS,
        "Usage": _usage_charts(_SERVICE, "service"),
    },
    (_SERVICES,),
)
SERVICE = Dashboard(
    (Figure("Expected tasks", Unit.COUNT, f"sum({_EXPECTED})"), *_TASK_FIGURES, _OUT_OF_MEMORY, *_service_figures()),
    {
        "Requests": _request_charts("route"),
        INTERNAL: _INTERNAL_CHARTS,
        "Tasks": _TASK_CHARTS,
        "Usage": (*_usage_charts(_SERVICE, "task"), *_MORE_USAGE),
    },
)
REQUESTS = Dashboard(  # only in Grafana
    _request_figures(),
    {
        "Routes": _request_charts("route"),
        "Details": _from(
            _RESPONSES.series(),
            Chart("Requests by status class", Unit.PER_SECOND, {"{{code}}": _RESPONSES.rate("code")}),
            Chart("Requests by proxy", Unit.PER_SECOND, {"{{instance}}": _top(_RESPONSES.rate("instance"))}),
            Chart("Latency (p95)", Unit.SECONDS, {"{{route}}": _top(_latency(0.95, "route, le"))}, _LATENCY_LIMITS),
        ),
    },
)
BY_TYPE = {"swarm": SWARM, "node": NODE, "stack": STACK, "service": SERVICE}
