"""Declares every metric. The tables in docs/reference/metrics.md are generated from here."""

from dataclasses import dataclass, field

from swarm.monitoring.exposition import Metric


@dataclass
class MetricSection:
    """The metrics that the same daemons serve. `text` says which daemons these are."""

    title: str
    text: str
    metrics: list[Metric] = field(default_factory=list)

    def counter(self, name: str, text: str, *labels: str) -> Metric:
        return self._declare(Metric(f"{name}_total", "counter", text, labels))

    def gauge(self, name: str, text: str, *labels: str) -> Metric:
        return self._declare(Metric(name, "gauge", text, labels))

    def histogram(self, name: str, text: str, *labels: str) -> Metric:
        return self._declare(Metric(name, "histogram", text, labels))

    def _declare(self, metric: Metric) -> Metric:
        self.metrics.append(metric)
        return metric


SERVICE = ("service", "stack")  # `stack` is empty for services that belong to no stack
CONTAINER = (*SERVICE, "task", "task_id")

_cluster = MetricSection(
    "The cluster",
    "Only the leader serves these, so `sum()` counts nothing twice. Its counters and histograms start at 0 when its"
    " process starts.",
)
OBJECTS = _cluster.gauge("swarm_objects", "Objects in the store.", "kind")
NODES = _cluster.gauge("swarm_nodes", "Nodes by state and role.", "state", "role")
NODE_READY = _cluster.gauge(
    "swarm_node_ready", "1 if the node is ready, 0 if it is down. Not for nodes that left.", "node", "availability"
)
MEMBER_REACHABLE = _cluster.gauge(
    "swarm_raft_member_reachable", "1 if the manager is reachable from the leader, else 0. A majority must be.", "node"
)
FINDING = _cluster.gauge(
    "swarm_finding",
    "1 for each line of `swarmctl status`, except those that come from Prometheus. "
    "The severity is critical, warning or note; a note is no problem.",
    "type",
    "name",
    "finding",
    "severity",
    "team",
)
FINDING_TEXTS = _cluster.gauge(
    "swarm_finding_info",
    "1 for each problem, with its reason and the advice. These texts change while it lasts, so do not alert on this metric. "
    "Only on the monitoring port.",
    "type",
    "name",
    "finding",
    "reason",
    "advice",
)
SERVICE_TEAM = _cluster.gauge("swarm_service_team_info", "1 for each service that a team owns.", *SERVICE, "team")
SERVICE_CLONE = _cluster.gauge("swarm_service_clone_info", "1 for each service of a preview or rehearsal.", *SERVICE)
VOLUME_BACKUP = _cluster.gauge(
    "swarm_volume_backup_timestamp_seconds",
    "Point in time of a volume's newest backup; 0 if it has none.",
    "volume",
)
VOLUME_READ_BACK = _cluster.gauge(
    "swarm_volume_backup_read_timestamp_seconds",
    "When a part of a volume's backups was last read back and found intact; 0 if never.",
    "volume",
)
VOLUME_COPY = _cluster.gauge(
    "swarm_volume_copy_timestamp_seconds",
    "Point in time of a node's copy of a volume; reported every two minutes.",
    "volume",
    "node",
)
VOLUME_COPY_COMPARED = _cluster.gauge(
    "swarm_volume_copy_compared_timestamp_seconds",
    "When a comparison of a node's copy with its volume last finished; 0 if never.",
    "volume",
    "node",
)
VOLUME_COPY_DIFFERING = _cluster.gauge(
    "swarm_volume_copy_differing_files",
    "Files of a node's copy that are known to differ from the volume, until they are repaired.",
    "volume",
    "node",
)
TASKS = _cluster.gauge("swarm_tasks", "Tasks by observed state.", "state")
TASK_SCHEDULING = _cluster.histogram(
    "swarm_task_scheduling_seconds", "Time from a task's creation until it was assigned, and until it ran.", "step"
)
TASK_STATE = _cluster.histogram(
    "swarm_task_state_seconds", "Time that tasks spent in a state, counted when they leave it.", "state"
)
TASKS_DESIRED = _cluster.gauge(
    "swarm_service_tasks_desired", "Tasks that the service should have, without completed ones. 0 for jobs.", *SERVICE
)
TASKS_EXPECTED = _cluster.gauge(
    "swarm_service_tasks_expected",
    "Tasks that the service should be running. Unlike the desired number, it does not fall in an outage. 0 for jobs.",
    *SERVICE,
)
TASKS_RUNNING = _cluster.gauge("swarm_service_tasks_running", "Running tasks of the service.", *SERVICE)
TASKS_HEALTHY = _cluster.gauge(
    "swarm_service_tasks_healthy", "Running tasks whose health check, if they have one, succeeds.", *SERVICE
)
TASKS_SERVING = _cluster.gauge(
    "swarm_service_tasks_serving", "Tasks that the service's name, virtual IPs and published ports lead to.", *SERVICE
)
TASKS_ENDED = _cluster.counter(
    "swarm_service_tasks_ended",
    "Tasks that exited by themselves in this leader's term: complete, failed or rejected.",
    *SERVICE,
    "state",
    "term",
)
JOB_FAILED = _cluster.gauge(
    "swarm_service_job_failed", "1 if the job's last finished run failed, 0 if it completed.", *SERVICE
)
UPDATE_STATE = _cluster.gauge(
    "swarm_service_update_state",
    "1 for the state of the last update: updating, paused, completed, rollback-started, rollback-paused or"
    " rollback-completed.",
    *SERVICE,
    "state",
)
UPDATE_SECONDS = _cluster.gauge(
    "swarm_service_update_duration_seconds", "Duration of the last update or rollback.", *SERVICE
)
UPDATE_START = _cluster.gauge(
    "swarm_service_update_start_timestamp_seconds", "When the last update or rollback began; 0 without one.", *SERVICE
)
CA_EXPIRY = _cluster.gauge("swarm_ca_expiry_timestamp_seconds", "When the CA's certificate expires.")
SITE_EXPIRY = _cluster.gauge(
    "swarm_route_certificate_expiry_timestamp_seconds", "When the certificate of a domain expires.", "domain", "issuer"
)
ISSUED_EXPIRY = _cluster.gauge(
    "swarm_issued_certificate_expiry_timestamp_seconds",
    "When a certificate of `cert issue` expires, unless it is revoked.",
    "name",
    "role",
)

_manager = MetricSection("Managers", "Each manager serves these about itself.")
RAFT_LEADER = _manager.gauge("swarm_raft_is_leader", "1 if this manager leads.")
RAFT_HAS_LEADER = _manager.gauge("swarm_raft_has_leader", "1 if this manager knows a leader.")
RAFT_TERM = _manager.gauge("swarm_raft_term", "The current term. Each election raises it.")
RAFT_COMMITTED = _manager.gauge("swarm_raft_commit_index", "Index of the last committed entry.")
RAFT_APPLIED = _manager.gauge("swarm_raft_applied_index", "Index of the last entry in this manager's store.")
SESSIONS = _manager.gauge("swarm_dispatcher_sessions", "Agents with a session at this manager.")

_agent = MetricSection("Agents", "Each agent serves these about its node. Counters start at 0 when `swarmd` starts.")
AGENT_TASKS = _agent.gauge("swarm_agent_tasks", "Tasks of this node by observed state.", "state")
AGENT_CONNECTED = _agent.gauge("swarm_agent_session_connected", "1 while there is a session with a manager.")
AGENT_SESSIONS = _agent.counter("swarm_agent_sessions", "Sessions that began.")
AGENT_HEARTBEATS = _agent.counter("swarm_agent_heartbeats", "Heartbeats sent.")
AGENT_UNACKNOWLEDGED = _agent.gauge(
    "swarm_agent_statuses_unacknowledged", "Task statuses that no manager has confirmed."
)
AGENT_NETWORKS = _agent.gauge(
    "swarm_agent_networks_applied_index", "Index of the assignments that the networks correspond to."
)
MANAGER_RESTARTS = _agent.counter(
    "swarm_agent_manager_restarts", "Times that the node's manager process exited unexpectedly."
)
TASK_START = _agent.histogram("swarm_agent_task_start_seconds", "Time from a task's assignment until it ran.")
IMAGES = _agent.counter(
    "swarm_agent_images_ensured", "Images that tasks needed, by result: ok (present or pulled) or failed.", "result"
)
IMAGE_SOURCES = _agent.counter(
    "swarm_agent_images_fetched", "Missing images that the node got, by source: peer or registry.", "source"
)
FAILED_PROBES = _agent.counter("swarm_service_failed_probes", "Failed health checks on this node.", *SERVICE)
OOM_KILLS = _agent.counter(
    "swarm_service_oom_kills", "Processes of tasks on this node that the kernel killed for lack of memory.", *SERVICE
)
VIRTUAL_IP_CONNECTIONS = _agent.gauge(
    "swarm_virtual_ip_connections",
    "Open TCP connections from this node's tasks to the service's virtual IPs, for services that they have called.",
    "service",
)
CPU = _agent.counter("swarm_container_cpu_seconds", "CPU time that the container used.", *CONTAINER)
CPU_PERIODS = _agent.counter(
    "swarm_container_cpu_periods",
    "Scheduling periods, usually of 100 ms, in which the container ran. Absent without a CPU limit.",
    *CONTAINER,
)
THROTTLED_PERIODS = _agent.counter(
    "swarm_container_cpu_throttled_periods", "Periods in which it reached its CPU limit, and had to wait.", *CONTAINER
)
MEMORY = _agent.gauge(
    "swarm_container_memory_bytes", "Memory that the container uses, without the inactive page cache.", *CONTAINER
)
MEMORY_LIMIT = _agent.gauge(
    "swarm_container_memory_limit_bytes",
    "The container's memory limit. Absent without a limit below the node's memory.",
    *CONTAINER,
)
PROCESSES = _agent.gauge("swarm_container_processes", "Processes and threads in the container.", *CONTAINER)
RECEIVED = _agent.counter("swarm_container_network_receive_bytes", "Bytes that the container received.", *CONTAINER)
SENT = _agent.counter("swarm_container_network_transmit_bytes", "Bytes that the container sent.", *CONTAINER)
DISK_READ = _agent.counter("swarm_container_disk_read_bytes", "Bytes that the container read from disks.", *CONTAINER)
DISK_WRITTEN = _agent.counter("swarm_container_disk_written_bytes", "Bytes that it wrote to disks.", *CONTAINER)
DISK_SIZE = _agent.gauge("swarm_disk_size_bytes", "Size of the file system that holds the agent's state directory.")
DISK_FREE = _agent.gauge("swarm_disk_free_bytes", "Free space of that file system.")
HOST_CPU = _agent.counter("swarm_host_cpu_seconds", "CPU time that the whole host used since it started, on all CPUs.")
HOST_CPUS = _agent.gauge("swarm_host_cpus", "CPUs of the host.")
HOST_MEMORY = _agent.gauge("swarm_host_memory_used_bytes", "Memory of the host that is not available to new programs.")
HOST_MEMORY_SIZE = _agent.gauge("swarm_host_memory_size_bytes", "Memory of the host.")
HOST_OOM_KILLS = _agent.counter(
    "swarm_host_oom_kills", "Processes that the kernel killed for lack of memory since the boot, in containers or not."
)
HOST_DISK = _agent.gauge(
    "swarm_host_disk_used_bytes", "Used space of the fullest disk that holds images, volumes or containers."
)
HOST_DISK_SIZE = _agent.gauge("swarm_host_disk_size_bytes", "Size of that disk, without the space reserved for root.")
NODE_EXPIRY = _agent.gauge(
    "swarm_node_certificate_expiry_timestamp_seconds",
    "When the node's certificate expires. The agent renews it earlier.",
)

_proxy = MetricSection(
    "Proxies",
    "The agents of proxy nodes serve these. `route` is a route's domain and path. Counters start at 0 when `swarmd` starts.",
)
PROXY_UP = _proxy.gauge("swarm_proxy_up", "1 if HAProxy runs, 0 if it should run and does not.")
ROUTE_RESPONSES = _proxy.counter(
    "swarm_route_responses",
    "Responses by status class, 1xx to 5xx. Includes those that the proxy made itself, such as 502, 503 and 504.",
    "service",
    "route",
    "code",
)
ROUTE_LATENCY = _proxy.histogram(
    "swarm_route_latency_seconds",
    "Time from a request's headers until those of the task's response. The sum is estimated from the buckets.",
    "service",
    "route",
)

_process = MetricSection("Processes", "Every manager and agent serves these about its own process.")
_process.counter("process_cpu_seconds", "CPU time that the process used.")
_process.gauge("process_resident_memory_bytes", "Resident memory.")
_process.gauge("process_virtual_memory_bytes", "Virtual memory.")
_process.gauge("process_open_fds", "Open file descriptors.")
_process.gauge("process_max_fds", "How many file descriptors it may open.")
_process.gauge("process_start_time_seconds", "When the process started, in seconds since 1970.")

SECTIONS = (_cluster, _manager, _agent, _proxy, _process)
