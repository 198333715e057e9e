"""Maps the settings of services and standalone containers to their names in Docker's API and in Compose files."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from google.protobuf.message import Message
from swarm.specs.syntax.setting import field_at
from swarm.v1 import types_pb2 as types

from orchestrator.docker.container_parts import (
    DEVICE_REQUESTS,
    DEVICES,
    EXTRA_HOSTS,
    KEYS,
    LIMIT,
    PORT_BINDINGS,
    SECONDS,
)
from orchestrator.docker.parts import (
    CONFIGS,
    CONTAINER_SPEC,
    GENERIC,
    LIST,
    MOUNTS,
    NETWORKS,
    PAIRS,
    PLATFORMS,
    PORTS,
    RATIO,
    SAME,
    SECRETS,
    SPAN,
    SPREAD,
    ULIMITS,
    Codec,
    choice_of,
)

SECOND = 1_000_000_000  # nanoseconds
UPDATE_DEFAULTS = {
    "Parallelism": 1,
    "FailureAction": "pause",
    "Monitor": 5 * SECOND,
    "Order": "stop-first",
    "MaxFailureRatio": 0,
}


class DockerField(NamedTuple):
    """One setting. Each name is a path.

    `path` is empty if a ServiceSpec says the same in another way or not at all, or if clients of our API's version do not
    know the setting: they would drop it. `compose` is empty if Compose files say the same in another way.
    """

    json: str  # in Docker's API
    path: str  # in a ServiceSpec
    codec: Codec = SAME  # between these two
    compose: str = ""  # in a service of a Compose file
    container: str = ""  # in the body of a request for a standalone container, if it is written there in the same way


def _within(json: str, path: str, compose: str, *fields: DockerField) -> Iterator[DockerField]:
    """The fields of one object, with their whole paths."""
    for field in fields:
        yield DockerField(
            f"{json}.{field.json}",
            field.path and f"{path}.{field.path}",
            field.codec,
            field.compose and f"{compose}{field.compose}",
            field.container,
        )


def _policy(json: str, path: str) -> Iterator[DockerField]:
    return _within(
        json, path, f"deploy.{path}_config.",
        DockerField("Parallelism", "", SAME, "parallelism"),
        DockerField("Delay", "delay", SPAN, "delay"),
        DockerField("FailureAction", "failure_action", choice_of(types.FailureAction), "failure_action"),
        DockerField("Monitor", "monitor", SPAN, "monitor"),
        DockerField("MaxFailureRatio", "max_failure_ratio", RATIO, "max_failure_ratio"),
        DockerField("Order", "order", choice_of(types.UpdateOrder), "order"),
    )  # fmt: skip


FIELDS = (
    DockerField("Name", "name"),
    *_within(
        CONTAINER_SPEC, "task.container", "",
        DockerField("Image", "", SAME, "image"),
        DockerField("Command", "command", LIST, "entrypoint", "Entrypoint"),
        DockerField("Args", "args", LIST, "command", "Cmd"),
        DockerField("Env", "env", LIST, "environment", "Env"),
        DockerField("Labels", "labels", PAIRS, "labels", "Labels"),
        DockerField("Hostname", "hostname", SAME, "hostname", "Hostname"),
        DockerField("Dir", "directory", SAME, "working_dir", "WorkingDir"),
        DockerField("User", "user", SAME, "user", "User"),
        DockerField("Groups", "groups", LIST, "group_add", "HostConfig.GroupAdd"),
        DockerField("TTY", "tty", SAME, "tty", "Tty"),
        DockerField("OpenStdin", "", SAME, "stdin_open"),
        DockerField("ReadOnly", "read_only", SAME, "read_only", "HostConfig.ReadonlyRootfs"),
        DockerField("Privileges.NoNewPrivileges", "no_new_privileges", SAME, "security_opt"),
        DockerField("OomScoreAdj", "", SAME, "oom_score_adj"),
        DockerField("Init", "init", SAME, "init", "HostConfig.Init"),
        DockerField("StopSignal", "stop_signal", SAME, "stop_signal", "StopSignal"),
        DockerField("StopGracePeriod", "stop_grace_period", SPAN, "stop_grace_period"),
        DockerField("Hosts", "hosts", LIST, "extra_hosts"),
        DockerField("DNSConfig.Nameservers", "dns.nameservers", LIST, "dns", "HostConfig.Dns"),
        DockerField("DNSConfig.Search", "dns.search", LIST, "dns_search", "HostConfig.DnsSearch"),
        DockerField("DNSConfig.Options", "dns.options", LIST, "dns_opt", "HostConfig.DnsOptions"),
        DockerField("Sysctls", "sysctls", PAIRS, "sysctls", "HostConfig.Sysctls"),
        DockerField("CapabilityAdd", "capabilities_add", LIST, "cap_add", "HostConfig.CapAdd"),
        DockerField("CapabilityDrop", "capabilities_drop", LIST, "cap_drop", "HostConfig.CapDrop"),
        DockerField("Ulimits", "ulimits", ULIMITS, "ulimits", "HostConfig.Ulimits"),
        DockerField("Mounts", "mounts", MOUNTS, "", "HostConfig.Mounts"),
        DockerField("Secrets", "secrets", SECRETS),
        DockerField("Configs", "configs", CONFIGS),
    ),
    *_within(
        f"{CONTAINER_SPEC}.Healthcheck", "task.container.health", "healthcheck.",
        DockerField("Test", "test", LIST, "test", "Healthcheck.Test"),
        DockerField("Interval", "interval", SPAN, "interval", "Healthcheck.Interval"),
        DockerField("Timeout", "timeout", SPAN, "timeout", "Healthcheck.Timeout"),
        DockerField("StartPeriod", "start_period", SPAN, "start_period", "Healthcheck.StartPeriod"),
        DockerField("StartInterval", "start_interval", SPAN, "start_interval", "Healthcheck.StartInterval"),
        DockerField("Retries", "retries", SAME, "retries", "Healthcheck.Retries"),
    ),
    *_within(
        "TaskTemplate.Resources.Limits", "task.limits", "deploy.resources.limits.",
        DockerField("NanoCPUs", "nano_cpus", SAME, "cpus", "HostConfig.NanoCpus"),
        DockerField("MemoryBytes", "memory_bytes", SAME, "memory", "HostConfig.Memory"),
        DockerField("Pids", "pids", SAME, "pids"),
    ),
    *_within(
        "TaskTemplate.Resources.Reservations", "task.reservations", "deploy.resources.reservations.",
        DockerField("NanoCPUs", "nano_cpus", SAME, "cpus"),
        DockerField("MemoryBytes", "memory_bytes", SAME, "memory"),
        DockerField("GenericResources", "generic", GENERIC, "generic_resources"),
    ),
    *_within(
        "TaskTemplate.RestartPolicy", "task.restart", "deploy.restart_policy.",
        DockerField("Condition", "condition", choice_of(types.RestartCondition), "condition"),
        DockerField("Delay", "delay", SPAN, "delay"),
        DockerField("MaxAttempts", "max_attempts", SAME, "max_attempts"),
        DockerField("Window", "window", SPAN, "window"),
    ),
    *_within(
        "TaskTemplate.Placement", "task.placement", "deploy.placement.",
        DockerField("Constraints", "constraints", LIST, "constraints"),
        DockerField("Preferences", "spread", SPREAD, "preferences"),
        DockerField("MaxReplicas", "max_replicas_per_node", SAME, "max_replicas_per_node"),
        DockerField("Platforms", "platforms", PLATFORMS),
    ),
    DockerField("TaskTemplate.Networks", "task.networks", NETWORKS),
    DockerField("TaskTemplate.LogDriver.Name", "task.log.name", SAME, "logging.driver", "HostConfig.LogConfig.Type"),
    DockerField("TaskTemplate.LogDriver.Options", "task.log.options", PAIRS, "logging.options", "HostConfig.LogConfig.Config"),
    DockerField("TaskTemplate.ForceUpdate", "task.force_update"),
    DockerField("Labels", "labels", PAIRS, "deploy.labels"),
    DockerField("EndpointSpec.Mode", "endpoint_mode", choice_of(types.EndpointMode), "deploy.endpoint_mode"),
    DockerField("EndpointSpec.Ports", "ports", PORTS, "ports"),
    *_policy("UpdateConfig", "update"),
    *_policy("RollbackConfig", "rollback"),
)  # fmt: skip
# The settings of standalone containers: a path in the body of their request, and one in a LocalContainerSpec.
CONTAINER_FIELDS = (
    *(DockerField(each.container, each.path, each.codec) for each in FIELDS if each.container),
    DockerField("OpenStdin", "stdin"),
    DockerField("StdinOnce", "stdin_once"),
    DockerField("Domainname", "host.domain"),
    DockerField("StopTimeout", "task.container.stop_grace_period", SECONDS),
    DockerField("ExposedPorts", "exposed", KEYS),
    DockerField("HostConfig.AutoRemove", "auto_remove"),
    DockerField("HostConfig.RestartPolicy.Name", "restart.name"),
    DockerField("HostConfig.RestartPolicy.MaximumRetryCount", "restart.maximum"),
    DockerField("HostConfig.PortBindings", "ports", PORT_BINDINGS),
    DockerField("HostConfig.PublishAllPorts", "publish_all"),
    DockerField("HostConfig.ExtraHosts", "task.container.hosts", EXTRA_HOSTS),
    DockerField("HostConfig.Devices", "task.container.devices", DEVICES),
    DockerField("HostConfig.OomScoreAdj", "task.container.oom_score_adj"),
    DockerField("HostConfig.PidsLimit", "task.limits.pids", LIMIT),
    DockerField("HostConfig.Privileged", "host.privileged"),
    DockerField("HostConfig.PidMode", "host.pid_mode"),
    DockerField("HostConfig.IpcMode", "host.ipc_mode"),
    DockerField("HostConfig.UTSMode", "host.uts_mode"),
    DockerField("HostConfig.CgroupnsMode", "host.cgroup_mode"),
    DockerField("HostConfig.CgroupParent", "host.cgroup_parent"),
    DockerField("HostConfig.ShmSize", "host.shm_bytes"),
    DockerField("HostConfig.CpusetCpus", "host.cpus"),
    DockerField("HostConfig.CpusetMems", "host.memory_nodes"),
    DockerField("HostConfig.CpuShares", "host.cpu_shares"),
    DockerField("HostConfig.CpuPeriod", "host.cpu_period"),
    DockerField("HostConfig.CpuQuota", "host.cpu_quota"),
    DockerField("HostConfig.MemoryReservation", "host.memory_reservation"),
    DockerField("HostConfig.OomKillDisable", "host.no_oom_kill"),
    DockerField("HostConfig.DeviceCgroupRules", "host.device_rules", LIST),
    DockerField("HostConfig.DeviceRequests", "host.device_requests", DEVICE_REQUESTS),
    DockerField("HostConfig.VolumesFrom", "host.volumes_from", LIST),
    DockerField("HostConfig.StorageOpt.size", "host.storage_bytes"),
)  # fmt: skip
# Service modes: their names in the API, and in flags and Compose files.
MODES = {"Replicated": "replicated", "Global": "global", "ReplicatedJob": "replicated-job", "GlobalJob": "global-job"}


def assign(message: Message, path: str, value: Any) -> None:
    parent_message, name = field_at(message, path)
    if isinstance(value, Message):
        getattr(parent_message, name).CopyFrom(value)
    elif isinstance(value, list):
        getattr(parent_message, name).extend(value)
    elif isinstance(value, dict):
        getattr(parent_message, name).update(value)
    else:
        setattr(parent_message, name, value)
