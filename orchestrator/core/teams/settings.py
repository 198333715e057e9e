"""Lists the settings that team members may use, and checks specs against these lists.

Any member may set the fields in `_FREE`. Those in `_ALLOWABLE` may need an *allowance*, which an administrator gives
the team. All other fields are forbidden, so a new field is forbidden until it is listed.

A field belongs in `_FREE` if no value of it gives access to a host or to the objects of other owners, or if `admission`
checks who owns what it names. The tables go by message type, so they apply wherever that type occurs.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet
from swarm.basics.names import DEFAULT_CAPABILITIES, HOST_NETWORK, RAW_SOCKETS, capability_name
from swarm.specs.containers.cdi import device_kind
from swarm.specs.storage.volumes import DRIVER
from swarm.specs.syntax.fields import PRIVATE, SLAVE
from swarm.specs.teams.ownership import Allowance, allows, gives_root
from swarm.v1 import types_pb2 as types
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.teams.obstacles import Obstacle, raise_if_obstacles

_FREE = {
    "ServiceSpec": """name labels task mode update rollback endpoint_mode ports schedule depends_on rebalance
        ordered shares_task_id autoscale maintenance clone alerts
        without_effect hides_platforms docker_defaults routes image_ports job_timeout retries_steps
        no_route_check image_database_port""",
    "ServiceMode": "replicated global replicated_job global_job",
    "CloneForm": "replicas env restore",
    "Restore": "args",
    "Autoscale": "max_replicas nano_cpus requests expr target",
    "Alert": "name expr duration summary fails_release",
    "ReplicatedMode": "replicas",
    "ReplicatedJobMode": "total_completions max_concurrent",
    "UpdateConfig": "parallelism all_at_once delay failure_action monitor max_failure_ratio order",
    "PortConfig": "name protocol target_port mode host_ip further_ports",
    "Schedule": "cron time_zone concurrency catch_up",
    "ServiceDependency": "service condition",
    "Route": """domain path port protocol strip_path redirect issuer certificate basic_auth allow sticky max_body_bytes
        timeout rate label label_text strip_auth login allow_origins hold maintenance page""",
    "RouteSecret": "id name",
    "TaskSpec": "container pre_start reservations limits restart placement networks force_update log one_off",
    "Resources": "nano_cpus memory_bytes pids swap_bytes memory_swappiness",
    "GenericResource": "kind count wanted_id",
    "RestartPolicy": "condition delay max_attempts window",
    "Placement": "constraints max_replicas_per_node spread platforms avoid",
    "Avoidance": "service preferred",
    "Platform": "architecture os",
    "NetworkAttachmentConfig": "aliases task_aliases host_aliases container driver_options virtual_ip port_mappings",
    "PortMapping": "protocol port target_port",
    "LogDriver": "options",
    "OneOff": "stdin",
    "ContainerSpec": """image image_digest image_in_swarm command args env directory user groups hostname labels
        stop_signal stop_grace_period health readiness start_timeout mounts read_only tty init capabilities_drop hosts
        dns ulimits secrets configs secret_variables templated_command devices no_new_privileges non_root pre_stop
        service_variables""",
    "HealthConfig": "test url interval timeout start_period start_interval retries delay",
    "PreStop": "url command sleep",
    "ServiceVariables": "env",
    "DnsConfig": "nameservers search options",
    "Ulimit": "soft hard",
    "Device": "container access",
    "FileReference": "id name target uid gid mode mode_is_zero gzip",
    "Mount": """source target read_only volume declared propagation create_source tmpfs_size_bytes tmpfs_mode
        tmpfs_mode_is_zero tmpfs_uid tmpfs_gid tmpfs_exec tmpfs_atime""",
    "VolumeOptions": "no_copy subpath create_subpath shared_as mode spec",
    "VolumeReference": "id name",
    "VolumeSpec": "name labels copies backups",
    "VolumeCopies": "count every failover",
    "BackupPlan": "schedule secret keep_last keep_daily keep_weekly keep_monthly",
    "NetworkSpec": "name labels driver gateway ip_range aux_addresses internal attachable mtu options without_effect",
    "FileSpec": "name labels data template_driver",
    "SourceSpec": """name labels url branch path interval paused generation username password ssh_key known_hosts ca_pem
        webhook_hash files profiles variables prune rehearse build_memory_bytes images""",
    "ImagePolicy": "release min_age interval services generation",
    "BuildOptions": """dockerfile file contexts tags build_args labels target platform no_cache no_cache_stages pull
        hosts output push shm_size_bytes memory_bytes memory_swap_bytes cpu_period cpu_quota cpus
        for_deployment patch_layers ignore_times lists_all_files memory_by_default""",
    "Opening": "reference session_id resume terminal stdin exec copy forward attach",
    "TerminalSize": "rows columns",
    "ExecCommand": "arguments environment directory user",
    "CopyFiles": "path into_task keep_owner follow_link",
    "ForwardPort": "port",
    "AttachTask": "start",
    "Duration": "seconds nanos",
}

_FREE_ULIMITS = {"as", "core", "cpu", "data", "fsize", "nofile", "nproc", "rss", "stack"}


def _restricted_capabilities(container: types.ContainerSpec) -> Iterable[str]:
    """The added capabilities that an administrator must allow.

    Default capabilities other than NET_RAW need no allowance, because hardened services drop all capabilities and then
    add some of the default ones again."""
    added = set(map(capability_name, container.capabilities_add)) - (set(DEFAULT_CAPABILITIES) - {RAW_SOCKETS})
    return (name.removeprefix("CAP_") for name in added)


def _host_paths_needing_allowance(mount: types.Mount) -> Iterable[str]:
    """The host path that an administrator must allow for a bind mount, with `:ro` or `:rshared` if that applies.

    A read-only mount with propagation from the host needs the allowance to write, because what the host mounts there
    later is writable in the container."""
    if mount.type in (types.MOUNT_TYPE_VOLUME, types.MOUNT_TYPE_TMPFS):
        return []
    if mount.propagation in ("", *PRIVATE):
        return [f"{mount.source}:ro" if mount.read_only else mount.source]
    return [mount.source if mount.propagation in SLAVE else f"{mount.source}:rshared"]


def _allowance_values_for_flag(is_used: object) -> Iterable[str]:
    """The values to check for an allowance that takes no value: one empty string if the setting is used, else none."""
    return [""] if is_used else []


# For each field: its allowance, and a function that takes the message and returns the values that need it.
_ALLOWABLE: Mapping[str, Mapping[str, tuple[Allowance, Callable[[Any], Iterable[str]]]]] = {
    "ContainerSpec": {
        "capabilities_add": (Allowance.CAP_ADD, _restricted_capabilities),
        "sysctls": (Allowance.SYSCTL, lambda container: container.sysctls),
        "oom_score_adj": (
            Allowance.OOM_SCORE_ADJ,
            lambda container: _allowance_values_for_flag(container.oom_score_adj < 0),
        ),
        "privileged": (Allowance.PRIVILEGED, lambda container: _allowance_values_for_flag(container.privileged)),
        "host_pid": (Allowance.HOST_PID, lambda container: _allowance_values_for_flag(container.host_pid)),
        "host_ipc": (Allowance.HOST_IPC, lambda container: _allowance_values_for_flag(container.host_ipc)),
    },
    "Mount": {"type": (Allowance.BIND_MOUNT, _host_paths_needing_allowance)},
    "Device": {"host": (Allowance.DEVICE, lambda device: [device.host])},
    "Ulimit": {"name": (Allowance.ULIMIT, lambda limit: {limit.name} - _FREE_ULIMITS)},
    "Resources": {
        "generic": (
            Allowance.GENERIC_RESOURCE,
            lambda it: {each.kind for each in it.generic if not device_kind(each.kind)},
        ),
        "shared": (Allowance.DEVICE, lambda it: {device_kind(each.kind) for each in (*it.shared, *it.generic)} - {""}),
    },
    "LogDriver": {"name": (Allowance.LOG_DRIVER, lambda log: {log.name} - {"", "json-file", "local", "none"})},
    "PortConfig": {
        "published_port": (Allowance.RANDOM_PORT, lambda port: _allowance_values_for_flag(not port.published_port))
    },
    "NetworkAttachmentConfig": {
        "network": (Allowance.HOST_NETWORK, lambda each: _allowance_values_for_flag(each.network == HOST_NETWORK))
    },
    "NetworkSpec": {"subnet": (Allowance.SUBNET, lambda network: {network.subnet} - {""})},
    "VolumeSpec": {
        "driver": (Allowance.VOLUME_DRIVER, lambda volume: {volume.driver} - {"", DRIVER}),
        "options": (Allowance.VOLUME_OPT, lambda volume: _allowance_values_for_flag(volume.options)),
    },
    "VolumeCopies": {
        "before": (Allowance.VOLUME_HOOK, lambda copies: _allowance_values_for_flag(copies.before)),
        "after": (Allowance.VOLUME_HOOK, lambda copies: _allowance_values_for_flag(copies.after)),
    },
    "BackupPlan": {"target": (Allowance.VOLUME_BACKUP, lambda plan: [plan.target])},
    "BuildOptions": {
        "network": (Allowance.HOST_NETWORK, lambda build: _allowance_values_for_flag(build.network == HOST_NETWORK)),
        "ulimits": (Allowance.ULIMIT, lambda build: {each.partition("=")[0] for each in build.ulimits} - _FREE_ULIMITS),
    },
}


_ADVICE_FOR_MEMBERS = {
    Allowance.BIND_MOUNT: "use a volume or a config",
    Allowance.HOST_NETWORK: "leave it out, and give the service a domain",
    Allowance.LOG_DRIVER: "leave it out, and read the logs with `swarmctl service logs`",
    Allowance.RANDOM_PORT: "give the service a domain",
    Allowance.SUBNET: "let the swarm choose the subnet",
}


def fields_members_may_set(message_type: str) -> set[str]:
    """The fields that members may set, with or without an allowance."""
    return {*_FREE.get(message_type, "").split(), *_ALLOWABLE.get(message_type, ())}


def check_settings(team: TeamSpec, message: Message) -> None:
    """Raises PermissionDenied if `message` has settings that the team may not use."""
    raise_if_obstacles(team, obstacles_in_settings(team, message))


def obstacles_in_settings(team: TeamSpec, message: Message, path: str = "") -> Iterator[Obstacle]:
    """Yields a reason to refuse for each setting that the team may not use, also in nested messages."""
    if len(UnknownFieldSet(message)):  # a newer node would apply it
        yield Obstacle("this manager does not know one of the settings; an administrator can upgrade the swarm")
    for allowance, values in _ALLOWABLE.get(message.DESCRIPTOR.name, {}).values():
        for value in sorted(values(message)):
            if not allows(team, allowance, value):
                yield _missing_allowance_obstacle(team, allowance, value)
    listed = fields_members_may_set(message.DESCRIPTOR.name)
    for field, content in message.ListFields():
        if field.name not in listed:
            yield Obstacle(f"only administrators may use {path}{field.name}")
            continue
        is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
        for part in content.values() if is_map else content if field.is_repeated else (content,):
            if isinstance(part, Message):
                yield from obstacles_in_settings(team, part, f"{path}{field.name}.")


def _missing_allowance_obstacle(team: TeamSpec, allowance: Allowance, value: str) -> Obstacle:
    entry = f"{allowance}={value[:200]}".removesuffix("=")
    problem = f"team {team.name} may not use {shlex.quote(entry)}"
    if gives_root(entry):
        problem += ", which can make its members root on the hosts"
    return Obstacle(problem, _ADVICE_FOR_MEMBERS.get(allowance, "leave it out"), f"--allow-add {shlex.quote(entry)}")
