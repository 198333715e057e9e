"""Decides whether a node can run a task, and explains why not.

If there are several reasons against a node, only the first one is reported. `explain_no_suitable_node` turns the counts of
all nodes into the sentence that `service ps` shows.
"""

import enum
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace

from swarm.basics.names import DISK_FULL, some_of
from swarm.rules.feature_levels import Need, needed_level
from swarm.specs.containers.cdi import show_shared
from swarm.specs.containers.devices import show_resource
from swarm.specs.images.platforms import runs_on, show_platform, show_platforms
from swarm.specs.networking.ports import port_keys
from swarm.specs.scheduling.constraints import Constraint, parse_constraint
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    NODE_STATE_READY,
    Avoidance,
    Node,
    Platform,
    Resources,
    ServiceSpec,
    Task,
    TaskSpec,
)

from orchestrator.core.queries.mesh_keys import RequiredMeshKey, mesh_key_for_tasks
from orchestrator.core.queries.plugins import volume_driver_on_node, volume_plugins_of
from orchestrator.core.queries.pods import sidecars_of
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.replica_volumes import volumes_keeping_replicas_apart
from orchestrator.core.queries.tallies import NodeTally
from orchestrator.core.queries.task_networks import is_ingress_port
from orchestrator.core.store import Snapshot
from orchestrator.core.store.tables import node_name


class Reason(enum.Enum):
    """Why a node cannot run a task. The values complete the phrases "1 node …" and "2 nodes …"."""

    DOWN = ("is not ready", "are not ready")
    DRAINED = ("is drained", "are drained")
    PAUSED = ("is paused", "are paused")
    SHUTTING_DOWN = ("is shutting down", "are shutting down")
    DISK = ("has a full disk", "have full disks")
    CONSTRAINT = ("does not meet the constraint", "do not meet the constraints")
    PLATFORM = ("has an unsupported platform", "have an unsupported platform")
    VERSION = ("runs a version that is too old", "run a version that is too old")
    ENCRYPTION_ERROR = ("cannot encrypt", "cannot encrypt")
    NO_KEY = ("has no encryption key yet", "have no encryption key yet")
    PLUGIN = ("lacks a volume plugin", "lack a volume plugin")
    CPU = ("has too little CPU", "have too little CPU")
    MEMORY = ("has too little memory", "have too little memory")
    GENERIC = ("lacks free resources", "lack free resources")
    AVOIDED = ("runs a service that must stay apart from it", "run a service that must stay apart from it")
    HOST_PORT = ("uses the host port already", "use the host port already")
    REPLICAS = ("has reached the limit of replicas per node", "have reached the limit of replicas per node")


_UNAVAILABLE = {AVAILABILITY_DRAIN: Reason.DRAINED, AVAILABILITY_PAUSE: Reason.PAUSED}


@dataclass
class Refusals:
    """Counts the unsuitable nodes by reason, and collects details for `explain_no_suitable_node`."""

    counts: dict[Reason, int] = field(default_factory=dict)
    most_memory: int = 0
    most_cpus: int = 0
    constraints: dict[str, None] = field(default_factory=dict)
    platforms: set[str] = field(default_factory=set)  # of the nodes that the image does not fit
    encryption_error: str = ""  # of the first node that has one, with its name
    avoided: set[str] = field(default_factory=set)  # names of services
    missing_plugin: str = ""
    plugin_error: str = ""  # of the first node that has a broken plugin

    def add(self, reason: Reason) -> None:
        self.counts[reason] = self.counts.get(reason, 0) + 1


@dataclass(frozen=True)
class NodeRequirements:
    """What the tasks of one version (*revision*) of a service require of a node."""

    constraints: Sequence[Constraint]
    resources: Resources
    max_replicas_per_node: int
    version: Need  # an older agent would run the tasks without that field
    platforms: Sequence[Platform] = ()  # of the image; empty: unknown
    key: RequiredMeshKey | None = None  # if the tasks join an encrypted network
    plugins: Sequence[str] = ()  # of their volumes
    avoid: Sequence[Avoidance] = ()
    exclusive_volume: str = ""  # of a database; it is why a node may have only one replica

    @property
    def suitability_cache_key(self) -> Hashable:
        """A cache key of the requirements that `why_node_is_unsuitable` checks. Equal keys accept the same nodes."""
        platforms = tuple(each.SerializeToString() for each in self.platforms)
        generation = self.key and self.key.generation
        return tuple(self.constraints), platforms, self.version.level, generation, tuple(self.plugins)

    def why_node_is_unsuitable(self, node: Node, refusals: Refusals, *, has_data: bool = False) -> Reason | None:
        """Why the node cannot run the tasks, or None. Free resources and ports are left to `why_node_has_no_room`.

        `has_data` says that the task's data is on this node. A full disk is then accepted, because it is better for the
        task than an empty volume elsewhere."""
        if node.status.state != NODE_STATE_READY:
            return Reason.DOWN
        if node.spec.availability in _UNAVAILABLE or node.description.shutting_down:
            return _UNAVAILABLE.get(node.spec.availability, Reason.SHUTTING_DOWN)
        if not has_data and any(problem.kind == DISK_FULL for problem in node.description.problems):
            return Reason.DISK
        for constraint in self.constraints:
            if not constraint.allows(node):
                refusals.constraints[f"{constraint.key} {'==' if constraint.equal else '!='} {constraint.value}"] = None
                return Reason.CONSTRAINT
        if not runs_on(self.platforms, node.description):
            refusals.platforms.add(show_platform(node.description))
            return Reason.PLATFORM
        is_old = self.version.level > node.description.feature_level
        return (
            Reason.VERSION
            if is_old
            else self._missing_encryption_key_reason(node, refusals) or self._missing_plugin_reason(node, refusals)
        )

    def _missing_plugin_reason(self, node: Node, refusals: Refusals) -> Reason | None:
        for name in self.plugins:
            driver = volume_driver_on_node(node, name)
            if not driver.ready:
                refusals.missing_plugin = name
                if driver.name and not refusals.plugin_error:
                    refusals.plugin_error = f"{name} on {node_name(node)} {driver.error or 'is starting'}"
                return Reason.PLUGIN
        return None

    def _missing_encryption_key_reason(self, node: Node, refusals: Refusals) -> Reason | None:
        if self.key is None or self.key.is_met_by(node):
            return None
        if error := node.description.mesh.error:
            refusals.encryption_error = refusals.encryption_error or f"{node_name(node)}: {error}"
            return Reason.ENCRYPTION_ERROR
        return Reason.NO_KEY

    def why_node_has_no_room(self, tally: NodeTally, task: Task, refusals: Refusals) -> Reason | None:
        """Why the node has no room for the task, or None. `tally` counts the node's tasks and free resources.

        The node may lack resources or host ports, run the maximum number of replicas, or break an anti-affinity rule.
        A node that fails this check also fails it for all identical tasks that the scheduler places next."""
        if (self.avoid or tally.avoided) and (names := tally.conflicting_services(task.service_name, self.avoid)):
            refusals.avoided.update(names)
            return Reason.AVOIDED
        return self._lack_of_room_reason(tally, task, refusals)

    def _lack_of_room_reason(self, tally: NodeTally, task: Task, refusals: Refusals) -> Reason | None:
        if self.resources.nano_cpus > tally.nano_cpus:
            refusals.most_cpus = max(refusals.most_cpus, tally.nano_cpus)
            return Reason.CPU
        if self.resources.memory_bytes > max(0, tally.memory_bytes):
            refusals.most_memory = max(refusals.most_memory, tally.memory_bytes)
            return Reason.MEMORY
        if (self.resources.generic or self.resources.shared) and tally.choose_generic_resources(self.resources) is None:
            return Reason.GENERIC
        if task.host_ports and any(key in tally.host_ports for key in port_keys(task.host_ports)):
            return Reason.HOST_PORT
        if self.max_replicas_per_node and tally.by_service.get(task.service_id, 0) >= self.max_replicas_per_node:
            return Reason.REPLICAS
        return None


def requirements_of_spec(spec: TaskSpec, key: RequiredMeshKey | None = None) -> NodeRequirements:
    return NodeRequirements(
        [parse_constraint(text) for text in spec.placement.constraints],
        spec.reservations,
        spec.placement.max_replicas_per_node,
        needed_level(spec),
        spec.placement.platforms,
        key,
        avoid=spec.placement.avoid,
    )


def all_node_requirements(snapshot: Snapshot, service_id: str, spec: TaskSpec) -> NodeRequirements:
    """The requirements of the task spec, and those that come from the service's networks, ports, volumes and team.

    For a service with low priority, the CPU and memory reservations are left out."""
    demand = replace(
        requirements_of_spec(spec, mesh_key_for_tasks(snapshot, service_id, spec)),
        plugins=volume_plugins_of(snapshot, spec),
    )
    service = snapshot.services.get(service_id)
    if service and (
        ranges := [port for port in service.spec.ports if port.further_ports and not is_ingress_port(port)]
    ):
        demand = replace(demand, version=max(demand.version, needed_level(ServiceSpec(ports=ranges))))
    if service and has_low_priority(snapshot, service.spec.name):  # see `scheduler.preemption`
        demand = replace(
            demand, resources=Resources(generic=spec.reservations.generic, shared=spec.reservations.shared)
        )
    pod = (service, *sidecars_of(snapshot, service_id)) if service and spec.container.mounts else ()
    if name := next((name for each in pod for name in volumes_keeping_replicas_apart(snapshot, each)), ""):
        demand = replace(demand, max_replicas_per_node=1, exclusive_volume=name)
    team = snapshot.teams.owner_of(service.spec.name) if service else None
    if team is None:
        return demand
    return replace(demand, constraints=[*demand.constraints, *map(parse_constraint, team.spec.constraints)])


def explain_unsuitable_node(reason: Reason, refusals: Refusals, demand: NodeRequirements) -> str:
    """Why one node was refused, for example `has too little memory (1 GiB wanted, 100 MiB free)`."""
    return reason.value[0] + _details_in_parentheses(reason, 1, refusals, demand)


def explain_no_suitable_node(refusals: Refusals, demand: NodeRequirements) -> str:
    """Says why no node is suitable.

    For example `no suitable node: 2 nodes are drained, 1 node has too little memory (1 GiB wanted, 512 MiB free)`."""
    if not refusals.counts:
        return "no suitable node: the swarm has no nodes"
    parts = []
    for reason, count in sorted(refusals.counts.items(), key=lambda item: (-item[1], item[0].name)):
        words = f"1 node {reason.value[0]}" if count == 1 else f"{count} nodes {reason.value[1]}"
        parts.append(words + _details_in_parentheses(reason, count, refusals, demand))
    return f"no suitable node: {', '.join(parts)}"


def _details_in_parentheses(reason: Reason, count: int, refusals: Refusals, demand: NodeRequirements) -> str:
    """The details, in parentheses, of why `count` nodes cannot run the task. Empty if the reason says it all."""
    detail = _describe_mismatch(reason, refusals, demand) or _describe_lack_of_room(reason, count, refusals, demand)
    return f" ({detail})" if detail else ""


def _describe_mismatch(reason: Reason, refusals: Refusals, demand: NodeRequirements) -> str:
    """Names the constraint, platform, feature, plugin or encryption key that the nodes lack. Empty for other reasons."""
    detail = ""
    match reason:
        case Reason.CONSTRAINT:
            detail = ", ".join(refusals.constraints)
        case Reason.PLATFORM:
            of_nodes = ", ".join(sorted(refusals.platforms))
            detail = f"{of_nodes}; the image has {show_platforms(demand.platforms)}" if demand.platforms else of_nodes
        case Reason.VERSION:
            detail = f"it does not support {demand.version.field}"
        case Reason.PLUGIN:
            detail = refusals.plugin_error or f"{refusals.missing_plugin} is not installed or not enabled"
        case Reason.ENCRYPTION_ERROR:
            detail = refusals.encryption_error
        case Reason.NO_KEY if demand.key is not None:
            detail = f'network "{demand.key.network}" is encrypted'
    return detail


def _describe_lack_of_room(reason: Reason, count: int, refusals: Refusals, demand: NodeRequirements) -> str:
    """Says which resources are too low on the `count` nodes, or which tasks are in the way. Empty for other reasons."""
    most = "" if count == 1 else "at most "
    match reason:
        case Reason.MEMORY:
            free, wanted = max(0, refusals.most_memory), demand.resources.memory_bytes
            return f"{format_bytes(wanted)} wanted, {most}{format_bytes(free)} free"
        case Reason.CPU:
            free, wanted = max(0, refusals.most_cpus), demand.resources.nano_cpus
            return f"{wanted / 1e9:g} wanted, {most}{free / 1e9:g} free"
        case Reason.GENERIC:
            names = [*map(show_resource, demand.resources.generic), *map(show_shared, demand.resources.shared)]
            return f"{', '.join(names)} wanted"
        case Reason.AVOIDED:
            return some_of(sorted(refusals.avoided), 3)
        case Reason.REPLICAS:
            why = f", because each replica of a database needs its own volume {demand.exclusive_volume}"
            return f"{demand.max_replicas_per_node}{why if demand.exclusive_volume else ''}"
    return ""


def format_bytes(count: int) -> str:
    """Formats a size, for example `512 MiB` or `1.5 GiB`."""
    for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if count >= size:
            return f"{round(count / size, 1):g} {unit}"
    return f"{count} B"
