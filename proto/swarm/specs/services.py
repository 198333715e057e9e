"""The settings of a service, and the functions that create, change and check a spec with them.

The command line, Compose files and the API use this module. To add a setting, add a line to a section below or in
`containers`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import HOST_NETWORK, NO_NETWORK, PREDEFINED_NETWORKS
from swarm.specs.alerts import Alerts
from swarm.specs.clone_form import check_clone_form
from swarm.specs.containers import devices
from swarm.specs.containers.file_paths import files_of
from swarm.specs.containers.health import READINESS
from swarm.specs.containers.log_drivers import LogDriver
from swarm.specs.containers.pre_start import PreStart
from swarm.specs.containers.settings import CONTAINER
from swarm.specs.containers.task_parts import as_service, containers_of
from swarm.specs.https.routes import Maintenance, Routes
from swarm.specs.images.platforms import show_platforms
from swarm.specs.images.references import split_reference
from swarm.specs.networking.networks import SHARED, parse_attachment, target_of
from swarm.specs.networking.ports import Ports, check_entries, mapping_key, show_port
from swarm.specs.scheduling.autoscaling import AUTOSCALE, check_autoscale
from swarm.specs.scheduling.avoidance import Avoid, avoidance, show_avoidance
from swarm.specs.scheduling.constraints import MAX_CONSTRAINTS, check_constraint, check_key
from swarm.specs.scheduling.modes import MAX_REPLICAS, MaxConcurrent, Mode, Replicas, check_job, mode_name, replicas_of
from swarm.specs.scheduling.schedules import SCHEDULE
from swarm.specs.syntax import fields
from swarm.specs.syntax.checks import (
    MAX_NAME,
    check_count,
    check_labels,
    check_line,
    check_name,
    check_range,
    in_field,
    refuse,
)
from swarm.specs.syntax.setting import Flag, Given, Many, One, Pairs, Section, Setting, SettingContext, Switch, unique
from swarm.specs.syntax.values import Choice, Count, Cpus, Memory, Number, Ratio, Span, Swap, Text
from swarm.specs.templates import SAMPLE, expand_container, expanded_command, task_budget
from swarm.v1 import types_pb2 as types

MAX_NETWORKS = 64
MAX_ALIASES = 256
MAX_ALIAS = 253  # characters; the limit of a DNS name
MAX_PORT_MAPPINGS = 64  # each is a rule in every container of the network
MAX_PREFERENCES = 64  # each adds a level to the scheduler's tree
MAX_PLATFORMS = 64
MAX_SPEC_BYTES = 512 << 10  # a transaction of at most 1 MiB holds the spec twice (service and revision)


class Name(One):
    """The name, which is chosen when a service is created and cannot change."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return super().flags(new=new) if new else ()

    def check(self, spec: types.ServiceSpec) -> None:
        check_name(self.path, spec.name)


class Parallelism(One):
    """How many tasks an update replaces at a time. On the command line, 0 means all."""

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        super().apply(spec, given, context)
        if self.flag in given:
            policy = self.owner(spec)
            policy.all_at_once = policy.parallelism == 0

    def check(self, spec: types.ServiceSpec) -> None:
        super().check(spec)
        if self.owner(spec).all_at_once and self.value(spec):
            raise refuse(f"{self.path.partition('.')[0]}.all_at_once", "cannot be combined with a parallelism")

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return ("all",) if self.owner(spec).all_at_once else super().show(spec, names)


class Labels(Pairs):
    """The labels of a service. Those that have become routes are removed by `Routes`."""

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        of_routes = {route.label for route in spec.routes if route.label}
        removed = [key for key in given.get(self.rm) or () if key in spec.labels or key not in of_routes]
        super().apply(spec, {**given, self.rm: removed}, context)


class Networks(Many):
    """The networks of a service. Stored specs use network ids; the API finds them for a new service."""

    def parsed(self, texts: Iterable[str], where: str, context: SettingContext) -> list[Any]:
        found = [parse_attachment(text, where) for text in texts]
        for attachment in found:
            attachment.network = _network_id(attachment.network, context)
        return found

    def without(self, items: list[Any], word: str, context: SettingContext) -> list[Any]:
        left = super().without(items, _network_id(word, context), context)
        if len(left) == len(items):
            raise FailedPrecondition(f"--{self.rm} {word}: the service does not use this network")
        return left

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        found = [names.get(attachment.network, target_of(attachment)) for attachment in spec.task.networks]
        return (", ".join(found),) if found else ()


def _network_id(name: str, context: SettingContext) -> str:
    return name if name in PREDEFINED_NETWORKS or name.startswith(SHARED) else context.network_id(name)


class WindowsOnly(Setting):
    """Flags that matter only on Windows. Like Docker, we accept the default isolation on Linux."""

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return (
            Flag("credential-spec", "SPEC", "Windows only; not supported"),
            Flag("isolation", "default", "Windows only; accepts only default"),
        )

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        if "credential-spec" in given:
            raise InvalidArgument("--credential-spec is for Windows containers; the hosts of a swarm run Linux")
        if given.get("isolation", "default") not in ("", "default"):
            raise InvalidArgument(
                f"--isolation {given['isolation']!r} is for Windows containers; Linux supports only default"
            )


class Force(Setting):
    """Replaces the tasks of a service even if nothing changed."""

    title = "Forced updates"

    def flags(self, *, new: bool) -> Sequence[Flag]:
        return () if new else (Flag("force", "", "Replace the tasks even if nothing changed; run a job again"),)

    def apply(self, spec: types.ServiceSpec, given: Given, context: SettingContext) -> None:
        if given.get("force"):
            spec.task.force_update += 1

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return (str(spec.task.force_update),) if spec.task.force_update else ()


class Platforms(Setting):
    """The platforms of the image. The API resolves them, so there is no flag."""

    title = "Platforms"

    def check(self, spec: types.ServiceSpec) -> None:
        platforms = spec.task.placement.platforms
        check_count("task.placement.platforms", len(platforms), MAX_PLATFORMS)
        for each in platforms:
            check_line("task.placement.platforms", f"{each.os}/{each.architecture}")

    def show(self, spec: types.ServiceSpec, names: Mapping[str, str]) -> Iterable[str]:
        return (show_platforms(spec.task.placement.platforms),) if spec.task.placement.platforms else ()


_CONDITION = Choice(types.DependencyCondition)


def dependency(text: str, where: str) -> types.ServiceDependency:
    """Parses `db` or `db=healthy`."""
    service, _, condition = text.partition("=")
    parsed: Any = _CONDITION.parse(condition or "started", where)
    return types.ServiceDependency(service=service, condition=parsed)


def show_dependency(each: types.ServiceDependency) -> str:
    return f"{each.service}={_CONDITION.show(each.condition) or 'started'}"


def check_dependency(field: str, each: types.ServiceDependency) -> None:
    check_name(f"{field}.service", each.service)
    if each.condition:
        _CONDITION.check(f"{field}.condition", each.condition)


def check_attachment(field: str, attachment: types.NetworkAttachmentConfig) -> None:
    if not attachment.network:
        raise refuse(field, "a network's name is empty")
    if attachment.container:
        check_line(f"{field}.container", attachment.container)
        if attachment.network != NO_NETWORK:
            raise refuse(f"{field}.container", f"needs the network {NO_NETWORK}")
    check_labels(f"{field}.driver_options", attachment.driver_options)
    check_count(f"{field}.aliases", len(attachment.aliases) + len(attachment.task_aliases), MAX_ALIASES)
    hosts = attachment.host_aliases
    check_count(f"{field}.host_aliases", len(hosts), MAX_ALIASES)
    for alias in (*attachment.aliases, *attachment.task_aliases, *hosts, *hosts.values()):
        has_short_labels = all(len(label) <= MAX_NAME for label in alias.split("."))
        check_name(f"{field}.aliases", alias, dots=True, maximum=MAX_ALIAS if has_short_labels else MAX_NAME)
    field, mappings = f"{field}.port_mappings", attachment.port_mappings
    check_count(field, len(mappings), MAX_PORT_MAPPINGS)
    unique(field, [f"{port}/{protocol}" for protocol, port in map(mapping_key, mappings)], "port {} is mapped twice")
    for port in (port for each in mappings for port in (each.port, each.target_port)):
        check_range(field, port, 1, 65535)


def preference(text: str, where: str) -> str:
    """Refuses unknown attributes. The API accepts them, because Docker's does."""
    key = fields.spread(text, where)
    check_line(where, key)
    with in_field(where):
        check_key(key)
    return key


def _without_spaces(text: str, where: str = "") -> str:
    return "".join(text.split())


def _policy(kind: str, title: str, actions: Choice) -> Section:
    """The settings for updates or for rollbacks."""
    return Section(title, (
        Parallelism(f"{kind}-parallelism", f"{kind}.parallelism", Count(MAX_REPLICAS),
            f"Tasks replaced at a time in {title.lower()} (0: all; default 1)", title="Parallelism", unset="1"),
        One(f"{kind}-delay", f"{kind}.delay", Span(), "Delay before the next tasks are replaced", title="Delay"),
        One(f"{kind}-failure-action", f"{kind}.failure_action", actions, f"Action if the {kind} fails",
            title="On failure", unset="pause"),
        One(f"{kind}-monitor", f"{kind}.monitor", Span(), "How long a new task is watched for failure (default 5s)",
            title="Monitor", unset="5s"),
        One(f"{kind}-max-failure-ratio", f"{kind}.max_failure_ratio", Ratio(),
            f"Failure ratio tolerated in {title.lower()}, 0 to 1", title="Max failure ratio", unset="0"),
        One(f"{kind}-order", f"{kind}.order", Choice(types.UpdateOrder),
            "Stop the old task first, or start the new one first", title="Order",
            unset="stop-first"),
    ))  # fmt: skip


SECTIONS = (
    Section("", (
        Name("name", "name", Text("NAME"), "Service name (default: the image's name, numbered if it is taken)", title="Name"),
        Labels("label", "labels", "Label of the service", noun="a label of the service", short="l", title="Label",
            check=check_labels, lines=True),
        Mode(),
        Replicas(),
        MaxConcurrent("max-concurrent", "mode.replicated_job.max_concurrent", Count(MAX_REPLICAS),
            "Maximum tasks of a job that run at a time (default: all)", title="Max concurrent"),
        *SCHEDULE,
        One("job-timeout", "job_timeout", Span(minimum=1), "Stop and fail a run of a job after this time (0s: never)",
            title="Job timeout"),
        Force(),
        Many("depends-on", "depends_on", "SERVICE[=CONDITION]",
            "Wait until another service is started (default), healthy or completed", noun="a service to wait for",
            title="Depends on", removed="SERVICE", parse=dependency, key=lambda each: each.service,
            show=show_dependency, check=check_dependency, completes="service"),
        Switch("ordered", "ordered", "Start replicas one by one; update and remove the highest first", title="Ordered"),
    )),
    AUTOSCALE,
    Section("Placement", (
        Many("constraint", "task.placement.constraints", "EXPRESSION", "Where tasks may run: node.labels.zone==a",
            noun="a constraint", title="Constraint", key=_without_spaces, parse_removed=_without_spaces,
            check=check_constraint, maximum=MAX_CONSTRAINTS, lines=True, completes="constraint"),
        Many("placement-pref", "task.placement.spread", "PREFERENCE", "How to spread: spread=node.labels.zone",
            noun="a preference", title="Spread over", parse=preference, parse_removed=fields.spread,
            show_removed="spread={}".format, check=check_line, maximum=MAX_PREFERENCES),
        Avoid("avoid", "task.placement.avoid", "SERVICE[=preferred]", "Keep the tasks off the nodes of another service",
            noun="a service to avoid", title="Avoid", removed="SERVICE", parse=avoidance, key=lambda each: each.service,
            show=show_avoidance, maximum=MAX_CONSTRAINTS, completes="service"),
        One("replicas-max-per-node", "task.placement.max_replicas_per_node", Count(),
            "Maximum tasks per node (0: unlimited)", title="Max per node"),
        Platforms(),
        One("rebalance", "rebalance", Choice(types.Rebalance),
            "auto: move tasks automatically to new and recovered nodes", title="Rebalance"),
    )),
    Section("Restart policy", (
        One("restart-condition", "task.restart.condition", Choice(types.RestartCondition),
            "When to replace a task that exited (default any; jobs: on-failure)", title="Condition",
            unset="any"),
        One("restart-delay", "task.restart.delay", Span(), "Delay before a replacement (default: backoff)", title="Delay",
            unset="growing with each failure"),
        One("restart-max-attempts", "task.restart.max_attempts", Count(), "Give up after this many replacements",
            title="Max attempts", unset="unlimited"),
        One("restart-window", "task.restart.window", Span(), "Period in which the attempts are counted", title="Window"),
    )),
    _policy("update", "Updates", Choice(types.FailureAction)),
    _policy("rollback", "Rollbacks", Choice(types.FailureAction, {"rollback": "a rollback cannot roll back"})),
    CONTAINER,
    READINESS,
    Section("Reservations", (
        One("reserve-cpu", "task.reservations.nano_cpus", Cpus(), "CPUs that a node must have free for a task",
            title="CPUs"),
        One("reserve-memory", "task.reservations.memory_bytes", Memory(), "Memory that a node must have free for a task",
            title="Memory"),
        Many("generic-resource", "task.reservations.generic", "KIND=COUNT", "Other resources to reserve: nvidia.com/gpu=2",
            noun="a generic resource", removed="KIND", title="Generic", parse=devices.reserved,
            key=lambda resource: resource.kind, show=devices.show_resource, check=devices.check_reserved),
    )),
    Section("Limits", (
        One("limit-cpu", "task.limits.nano_cpus", Cpus(), "CPU limit of a task", title="CPUs"),
        One("limit-memory", "task.limits.memory_bytes", Memory(), "Memory limit of a task", title="Memory"),
        One("memory-swap", "task.limits.swap_bytes", Swap(),
            "Swap in addition to the memory limit (-1: unlimited)", title="Swap"),
        One("memory-swappiness", "task.limits.memory_swappiness", Number(-1, 100),
            "How readily the kernel swaps a task out, 0 to 100 (-1: the host's setting)", title="Swappiness"),
        One("limit-pids", "task.limits.pids", Count(), "Process limit of a task (0: unlimited)", title="Processes"),
    )),
    Section("", (
        PreStart(),
        Alerts(),
        LogDriver(),
        WindowsOnly(),
        Networks("network", "task.networks", "NETWORK",
            "Network to join: NAME or name=NAME,alias=ALIAS, or host, none or container:NAME",
            noun="a network", title="Networks", key=target_of, check=check_attachment,
            maximum=MAX_NETWORKS, completes="network"),
        One("endpoint-mode", "endpoint_mode", Choice(types.EndpointMode), "What the service's name resolves to",
            title="Endpoint mode", unset="vip"),
        Ports("publish", "ports", "PORTS", "8080:80, 53:53/udp, 127.0.0.1:8080:80 or published=8080,target=80,mode=host",
            noun="a published port", short="p", title="Port", show=show_port, lines=True),
        Routes(),
        Maintenance("maintenance", "maintenance", "Let its domains answer 503, while its tasks keep running",
            title="Maintenance"),
    )),
)  # fmt: skip


def settings() -> Iterator[Setting]:
    """All settings of a service."""
    for section in SECTIONS:
        yield from section.settings


def flags(*, new: bool) -> list[Flag]:
    """The flags for a new service, or for a change of an existing one."""
    return [flag for setting in settings() for flag in setting.flags(new=new)]


def new_spec(image: str, arguments: Iterable[str], given: Given, context: SettingContext) -> types.ServiceSpec:
    """The spec of a new service. Settings that are not given get their defaults."""
    spec = types.ServiceSpec(name=given["name"] if "name" in given else name_of_image(image))
    spec.task.container.image = image
    spec.task.container.args.extend(arguments)
    return changed_spec(spec, {"mode": "replicated", **given}, context)


def changed_spec(spec: types.ServiceSpec, given: Given, context: SettingContext) -> types.ServiceSpec:
    """A copy of `spec` with the given changes. Everything else stays the same."""
    changed = types.ServiceSpec()
    changed.CopyFrom(spec)
    for setting in settings():
        setting.apply(changed, given, context)
    return changed


def name_of_image(image: str) -> str:
    """The default service name: `web` from `registry:5000/team/web:1.2@sha256:…`."""
    name = split_reference(image).basename
    if not name:
        raise InvalidArgument(f"{image!r} is not an image; write NAME[:TAG], as in nginx:1.27")
    return name


def check_service_spec(spec: types.ServiceSpec) -> None:
    """Checks a spec without looking at the rest of the cluster. Raises InvalidArgument for the first problem."""
    check_entries(spec.ports)  # first, because this error is clearer than the one about size
    if spec.ByteSize() > MAX_SPEC_BYTES:
        raise refuse("spec", f"is {spec.ByteSize()} bytes large; at most {MAX_SPEC_BYTES} are allowed")
    expanded = types.ServiceSpec()
    expanded.CopyFrom(spec)
    budget, values = task_budget(), replace(SAMPLE, labels=dict(spec.labels))
    for container in containers_of(expanded.task):
        container.CopyFrom(expand_container(container, values, budget))
        with in_field("task.container"):
            expanded_command(container, values, lambda kind, name: b"", budget)
    for setting in settings():
        setting.check(expanded)
    _check_together(spec)
    for number, step in enumerate(spec.task.pre_start):
        with in_field(f"task.pre_start[{number}]"):
            check_service_spec(as_service(spec, step))


def _check_together(spec: types.ServiceSpec) -> None:
    """Checks settings that exclude each other."""
    check_job(spec)
    check_autoscale(spec)
    check_clone_form(spec)
    limits, reserved = spec.task.limits, spec.task.reservations
    container = spec.task.container
    targets = [*(mount.target.rstrip("/") for mount in container.mounts), *(path for path, _ in files_of(container))]
    unique("task.container", targets, "two of its mounts, secrets and configs have the target {!r}")
    if spec.task.placement.max_replicas_per_node and replicas_of(spec) is None:
        raise refuse(
            "task.placement.max_replicas_per_node", "is for replicated services; a global one has one task per node"
        )
    if spec.ordered and mode_name(spec) != "replicated":
        raise refuse("ordered", "is for replicated services, whose tasks have numbers")
    _check_networks(spec)
    if limits.HasField("swap_bytes") and not limits.memory_bytes:
        raise refuse("task.limits.swap_bytes", "a swap limit needs a memory limit")
    if container.host_ipc and any(not key.startswith("net.") for key in container.sysctls):
        raise refuse("task.container.sysctls", "would change the host, whose IPC namespace the service uses")
    if limits.generic or limits.shared:
        raise refuse("task.limits.generic", "generic resources can be reserved, but not limited")
    if reserved.HasField("swap_bytes") or reserved.HasField("memory_swappiness"):
        raise refuse("task.reservations", "swap can be limited, but not reserved")
    if reserved.pids:
        raise refuse("task.reservations.pids", "processes can be limited, but not reserved")
    if limits.nano_cpus and reserved.nano_cpus > limits.nano_cpus:
        raise refuse("task.reservations.nano_cpus", "reserves more CPUs than its limit allows")
    if limits.memory_bytes and reserved.memory_bytes > limits.memory_bytes:
        raise refuse("task.reservations.memory_bytes", "reserves more memory than its limit allows")


def _check_networks(spec: types.ServiceSpec) -> None:
    """Checks `host`, `none` and `container:NAME`. These tasks have no address of their own, so ports and aliases are not
    possible."""
    names = [target_of(attachment) for attachment in spec.task.networks]
    has_mappings = any(attachment.port_mappings for attachment in spec.task.networks)
    if has_mappings and spec.endpoint_mode == types.ENDPOINT_MODE_DNSRR:
        raise refuse("task.networks", "port mappings need a virtual IP; use the endpoint mode vip")
    special = next((name for name in names if name in PREDEFINED_NETWORKS or name.startswith(SHARED)), None)
    if special is None:
        return
    first = spec.task.networks[0]
    if len(names) > 1 or first.aliases or first.task_aliases or first.host_aliases:
        raise refuse("task.networks", f"{special} can be combined neither with other networks nor with aliases")
    if spec.ports or has_mappings:
        reason = {
            HOST_NETWORK: "its processes listen on the host's ports",
            NO_NETWORK: "they would be unreachable",
        }.get(special, f"publish them with {special.removeprefix(SHARED)}")
        raise refuse("ports", f"a service with the network {special} cannot publish ports: {reason}")
    if special == HOST_NETWORK and any(key.startswith("net.") for key in spec.task.container.sysctls):
        raise refuse("task.container.sysctls", "net.… would change the host, whose network the service uses")
    if special == f"{SHARED}{spec.name}":
        raise refuse("task.networks", f"{special} is the service itself; name another service or a container")
    box = spec.task.container
    if special.startswith(SHARED) and (
        box.hosts or box.dns.ByteSize() or any(key.startswith("net.") for key in box.sysctls)
    ):
        raise refuse("task.networks", f"{special} brings its own hosts, name servers and net.… sysctls; set them there")
