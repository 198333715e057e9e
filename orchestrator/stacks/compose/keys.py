"""The keys of Compose files: the type of each, and what it means on a swarm.

`to` names the flag of `service create` that does the same. `refused` and `ignored` say why the swarm does not do what a key
asks: a refused key stops the deployment before it begins, and an ignored key causes a warning. `converting` handles
the keys without any of these.

Ignore a key only if that weakens no protection and risks no data. A refusal ends with what to write instead.
"""

from functools import partial

from swarm.specs.containers import cdi
from swarm.specs.networking.networks import port_mapping
from swarm.specs.syntax import quantities
from swarm.specs.syntax.fields import PROPAGATIONS

from orchestrator.stacks.compose import syntaxes
from orchestrator.stacks.compose.policy import POLICY
from orchestrator.stacks.compose.port_ranges import single_ports
from orchestrator.stacks.compose.shapes import (
    Boolean,
    BuildSource,
    Command,
    ExactCommand,
    File,
    HealthTest,
    Hosts,
    Items,
    LineOrWords,
    Number,
    Pairs,
    Record,
    Shape,
    Table,
    Text,
    Texts,
)

PROJECT_DIRECTORY, GAPS = "x-project-directory", "x-gaps"  # `stack config` prints these
LOCAL_ONLY = "this is for local development"
IPV4_ONLY = "overlay networks have only IPv4 addresses"
_FOR_WINDOWS = "this is for Windows; leave it out"
_NO_MODELS = "the swarm runs no models; write a service with the image of a model server"
_OWN_STORE = "the managers store secrets and configs themselves; write file, environment or external"


def _duration() -> Text:
    return Text(quantities.duration)


def _size() -> Text:
    return Text(quantities.byte_count)


def _cpus() -> Text:
    return Text(quantities.nano_cpus)


def _policy(kind: str) -> Record:
    return Record(
        {
            "parallelism": Number().to(f"{kind}-parallelism"),
            "delay": _duration().to(f"{kind}-delay"),
            "failure_action": Text().to(f"{kind}-failure-action"),
            "monitor": _duration().to(f"{kind}-monitor"),
            "max_failure_ratio": Text().to(f"{kind}-max-failure-ratio"),
            "order": Text(words=("stop-first", "start-first")).to(f"{kind}-order"),
        }
    )


def _files(kind: str) -> Items:
    """The shape of a service's list of secrets or configs. `kind` is "secret" or "config"."""
    reference = Record(
        {"source": Text(), "target": Text(), "uid": Text(), "gid": Text(), "mode": Text(syntaxes.file_mode)},
        "source",
        ("source",),
    )
    return Items(reference, syntaxes.target_key).to(kind, partial(syntaxes.file_words, f"{kind}s"))


PORT = Record(
    {
        "name": Text(),
        "target": Number(),
        "published": Text(),
        "protocol": Text(words=("tcp", "udp")),
        "mode": Text(words=("ingress", "host")),
        "host_ip": Text(),
        "app_protocol": Text().ignored("has no effect on a swarm"),
    },
    syntaxes.port,
    required=("target",),
    defaults={"protocol": "tcp", "mode": "ingress"},
)

VOLUME = syntaxes.Volume(
    {
        "type": Text(words=("volume", "bind", "tmpfs", "image", "npipe", "cluster")),
        "source": Text(),
        "target": Text(),
        "read_only": Boolean(),
        "consistency": Text().ignored("is for Docker on a Mac"),
        "bind": Record(
            {
                "propagation": Text(words=PROPAGATIONS),
                "create_host_path": Boolean(),
                "x-on-node": Boolean().about("The path is on the node, even if the project has it too"),
                "selinux": Text().ignored("the swarm sets no SELinux labels"),
                "recursive": Text().refused(
                    "a mount always has the mounts below it, and read_only covers them; leave it out",
                    "enabled",
                    "readonly",
                ),
            }
        ),
        "volume": Record(
            {
                "nocopy": Boolean(),
                "subpath": Text(),
                "labels": Pairs(),
                "x-create-subpath": Boolean().for_manifests(),
                "x-mode": Text(syntaxes.file_mode).for_manifests(),
                "x-shared-as": Text().for_manifests(),
            }
        ),
        "tmpfs": Record(
            {
                "size": _size(),
                "mode": Text(syntaxes.file_mode),
                "x-exec": Boolean().about("Programs in the tmpfs may run"),
            }
        ),
        "image": Record({"subpath": Text()}),
    },
    syntaxes.volume,
    required=("type", "target"),
)

MAC_ADDRESS = Text().refused(
    "the swarm chooses the addresses of tasks; leave it out, or write network_mode: host for those of the node"
)

NETWORK_OF_SERVICE = Record(
    {
        "aliases": Texts(),
        "x-task-aliases": Texts().for_manifests(),
        "x-host-aliases": Texts().for_manifests(),
        "x-ports": Items(Text(port_mapping)).for_manifests(),
        "priority": Number().ignored("all networks of a task are equal"),
        "gw_priority": Number().ignored("all networks of a task are equal"),
        "ipv4_address": Text(),  # the service's virtual IP
        "ipv6_address": Text().ignored(IPV4_ONLY),
        "link_local_ips": Texts().refused(
            "the swarm chooses the addresses of tasks; write ipv4_address for a fixed one"
        ),
        "mac_address": MAC_ADDRESS,
        "interface_name": Text().refused("the swarm names the interfaces of tasks eth0, eth1 and so on; leave it out"),
        "driver_opts": Pairs().refused(
            "overlay networks have no options for one service; leave it out, or write sysctls beside image"
        ),
    }
)

# An extension: Compose has no schedules.
SCHEDULE = Record({
    "cron": Text().to("schedule"),
    "time_zone": Text().to("schedule-time-zone"),
    "concurrency": Text().to("schedule-concurrency"),
    "catch_up": _duration().to("schedule-catch-up"),
}, "cron", required=("cron",))  # fmt: skip

ALERT = Record({
    "expr": Text().about("PromQL; the alert fires while it yields any series"),
    "for": _duration().about("How long the expression must hold first"),
    "summary": Text().about("One sentence that says what is wrong"),
    "fails_release": Boolean().about("An update in this stack fails if the alert begins to fire"),
}, "expr", required=("expr",))  # fmt: skip

DEVICE_REQUEST = Record({
    "driver": Text(words=(*cdi.GPU_DRIVERS, "cdi")),
    "capabilities": Texts(),
    "count": Text(),
    "device_ids": Texts(),
    "options": Pairs().refused("the node's CDI files decide what a container gets; leave it out"),
}, "count")  # fmt: skip

DEPLOY = Record({
    "mode": Text(words=("replicated", "global", "replicated-job", "global-job")),
    "x-schedule": SCHEDULE.about("When this job runs, as a cron expression"),
    "x-timeout": _duration().to("job-timeout"),
    "x-autoscale": Record({
        "max": Number().to("autoscale-max"),
        "cpus": _cpus().to("autoscale-cpu"),
        "requests": Number().to("autoscale-requests"),
        "expr": Text().to("autoscale-expr"),
        "target": Text().to("autoscale-target"),
    }, required=("max",)).about("Scale by load, from replicas up to max"),
    "x-ordered": Boolean().to("ordered"),
    "x-max-concurrent": Number().to("max-concurrent"),
    "x-domains": Shape().refused("it has no effect under deploy; write it beside image"),
    "replicas": Number(),
    "labels": Pairs().to("label", syntaxes.pair_words),
    "endpoint_mode": Text(words=("vip", "dnsrr")).to("endpoint-mode"),
    "placement": Record({
        "constraints": Texts().to("constraint"),
        "preferences": Items(Record({"spread": Text()}, required=("spread",))).to("placement-pref", syntaxes.preference_words),
        "max_replicas_per_node": Number().to("replicas-max-per-node"),
        "x-avoid": Texts().about("Keep the tasks off the nodes of these services: SERVICE[=preferred]"),
    }),
    "resources": Record({
        "limits": Record({
            "cpus": _cpus().to("limit-cpu"),
            "memory": _size().to("limit-memory"),
            "pids": Number().to("limit-pids"),
        }),
        "reservations": Record({
            "cpus": _cpus().to("reserve-cpu"),
            "memory": _size().to("reserve-memory"),
            "generic_resources": Items(
                Record({
                    "discrete_resource_spec": Record({"kind": Text(), "value": Number()}, required=("kind", "value")),
                }, required=("discrete_resource_spec",))
            ).to("generic-resource", syntaxes.resource_words),
            "devices": Items(DEVICE_REQUEST, id).to("gpus", syntaxes.gpu_words),
        }),
    }),
    "restart_policy": Record({
        "condition": Text(words=("none", "on-failure", "any")).to("restart-condition"),
        "delay": _duration().to("restart-delay"),
        "max_attempts": Number().to("restart-max-attempts"),
        "window": _duration().to("restart-window"),
    }),
    "update_config": _policy("update"),
    "rollback_config": _policy("rollback"),
})  # fmt: skip

HEALTH = Record(
    {
        "test": HealthTest(),
        "x-url": Text().to("health-url"),
        "disable": Boolean(),
        "interval": _duration().to("health-interval"),
        "timeout": _duration().to("health-timeout"),
        "retries": Number().to("health-retries"),
        "start_period": _duration().to("health-start-period"),
        "start_interval": _duration().to("health-start-interval"),
        "x-delay": _duration().to("health-delay").for_manifests(),
    }
)

READINESS = Record(
    {
        "url": Text().to("ready-url"),
        "command": LineOrWords().to("ready-cmd"),
        "interval": _duration().to("ready-interval"),
        "timeout": _duration().to("ready-timeout"),
        "retries": Number().to("ready-retries"),
        "delay": _duration().to("ready-delay"),
    },
    "url",
)

DEPENDENCY = Record(
    {
        "condition": Text(words=("service_started", "service_healthy", "service_completed_successfully")),
        "required": Boolean(),
        "restart": Boolean().ignored("the swarm replaces the tasks of changed services only", False),
    },
    required=("condition",),
    defaults={"required": "true"},
)
ENV_FILE = Record(
    {"path": File(), "required": Boolean(), "format": Text(words=("raw",))}, "path", ("path",), {"required": "true"}
)

_NOT_IN_BUILDS = "builds do not support it; leave it out"
BUILD = Record({
    "context": BuildSource(),
    "additional_contexts": Pairs(item=BuildSource()),
    "dockerfile": Text(),
    "dockerfile_inline": Text(),
    "args": Pairs(bare=None),
    "labels": Pairs(),
    "target": Text(),
    "no_cache": Boolean(),
    "no_cache_filter": Texts(),
    "pull": Boolean(),
    "tags": Texts(),
    "platforms": Texts(),
    "secrets": Items(
        Record(
            {
                "source": Text(),
                "target": Text(),
                **{key: Text().ignored("set it in RUN --mount=type=secret") for key in ("uid", "gid", "mode")},
            },
            "source",
            ("source",),
        ),
        lambda node: node.get("target") or node.get("source"),
    ),
    "ssh": Pairs(bare=None, item=File()),
    "network": Text(),
    "extra_hosts": Hosts(),
    "shm_size": _size(),
    "ulimits": Table(syntaxes.Ulimit()),
    **{key: Shape().ignored("the build host uses its own build cache") for key in ("cache_from", "cache_to")},
    **{key: Shape().refused(_NOT_IN_BUILDS, False) for key in ("privileged", "provenance", "sbom")},
    "entitlements": Shape().refused(_NOT_IN_BUILDS, ["network.host"]),
    "isolation": Shape().refused(_NOT_IN_BUILDS, "default"),
}, "context")  # fmt: skip

# Keys of a service that a step can also have, under `x-container`.
CONTAINER = {
    "x-templated-command": Boolean().for_manifests(),
    "entrypoint": Command().to("entrypoint", syntaxes.shell_line),
    "x-non-root": Boolean().to("non-root").for_manifests(),
    "group_add": Texts().to("group"),
    "cap_add": Texts().to("cap-add"),
    "cap_drop": Texts().to("cap-drop"),
    "privileged": Boolean().to("privileged"),
    "read_only": Boolean().to("read-only"),
    "security_opt": Texts().about("no-new-privileges keeps the processes from gaining privileges"),
    "volumes": Items(VOLUME, syntaxes.target_key),
    "secrets": _files("secret"),
    "configs": _files("config"),
}

PRE_START_STEP = Record({
    "command": Command(),
    "image": Text(),
    "user": Text(),
    "working_dir": Text(),
    "environment": Pairs(bare=None),
    "privileged": Boolean(),
    "per_replica": Boolean(),
    "x-container": Record(CONTAINER).for_manifests(),
    "x-retry": Boolean().for_manifests(),
    "x-timeout": _duration().about("How long the step may take"),
})  # fmt: skip

PRE_STOP = Record({
    "command": Command().to("pre-stop", syntaxes.shell_line),
    "x-url": Text().to("pre-stop-url"),
    "x-sleep": _duration().to("pre-stop-sleep"),
    **{
        key: Shape().refused("the hook runs with the settings of its container; leave it out", False)
        for key in ("user", "privileged", "working_dir", "environment")
    },
})  # fmt: skip

SERVICE = Record({
    **CONTAINER,
    "image": Text(),
    "build": BUILD,
    "command": Command(),
    "environment": Pairs(bare=None),
    "x-service-variables": Pairs().for_manifests(),
    "x-path-constraints": Table(Texts()).for_manifests(),
    "env_file": Items(ENV_FILE, lambda node: node.get("path"), alone=True),
    "labels": Pairs().to("container-label", syntaxes.pair_words),
    "label_file": Texts().refused("the swarm reads no files of labels; write them under labels"),
    "annotations": Pairs().refused("containers have no annotations; write them under labels"),
    "working_dir": Text().to("workdir"),
    "user": Text().to("user"),
    "hostname": Text().to("hostname"),
    "domainname": Text().refused("tasks have no separate domain name; write the full name under hostname"),
    "stop_signal": Text().to("stop-signal"),
    "stop_grace_period": _duration().to("stop-grace-period"),
    "extra_hosts": Hosts().to("host"),
    "dns": Texts().to("dns", syntaxes.filled_words),
    "dns_search": Texts().to("dns-search", syntaxes.search_words),
    "dns_opt": Texts().to("dns-option", syntaxes.filled_words),
    "healthcheck": HEALTH,
    "x-readiness": READINESS.about("A task gets requests only while this check passes"),
    "x-start-timeout": _duration().to("start-timeout"),
    "x-clone": Record({"replicas": Number(), "environment": Pairs(bare=None), "restore": ExactCommand()}).about(
        "The smaller form of this service in previews and rehearsals"
    ),
    "x-alerts": Table(ALERT).about("Alerts on the metrics of this stack, by name"),
    "x-shares-task-id": Boolean().for_manifests(),
    "x-route-check": Boolean().to("no-route-check", lambda checks, _: not checks).about(
        "Whether a new task must answer / without 5xx (default: true)"
    ),
    "devices": Texts(),
    "oom_score_adj": Number().to("oom-score-adj"),
    "sysctls": Pairs().to("sysctl", syntaxes.pair_words),
    "ulimits": Table(syntaxes.Ulimit()).to("ulimit", syntaxes.ulimit_words),
    "tty": Boolean().to("tty"),
    "stdin_open": Boolean().ignored("services have no interactive input; use `swarmctl exec`", False),
    "init": Boolean().to("init"),
    "ports": Items(PORT, syntaxes.port_key, single_ports).to("publish", syntaxes.port_words),
    "x-domains": Texts().to("domain"),
    "expose": Texts(),  # services on one network reach all ports of each other
    "tmpfs": Texts(),
    "shm_size": _size(),
    "networks": Table(NETWORK_OF_SERVICE, null=True, listed=True),
    "network_mode": Text(),
    "logging": syntaxes.Logging({
        "driver": Text().to("log-driver"),
        "options": Pairs().to("log-opt", syntaxes.pair_words),
    }),
    "depends_on": Table(DEPENDENCY, listed=True, from_list={"condition": "service_started"}),
    "deploy": DEPLOY,
    "restart": Text(),
    "scale": Number(),
    "mem_limit": _size().to("limit-memory"),
    "mem_reservation": _size().to("reserve-memory"),
    "mem_swappiness": Number().to("memory-swappiness"),
    "memswap_limit": Text().about("The limit of memory and swap together (-1: unlimited swap)"),
    "cpus": _cpus().to("limit-cpu"),
    "pids_limit": Number().to("limit-pids"),
    "extends": Record({"file": File(), "service": Text()}, "service", ("service",)),
    "profiles": Texts(),
    "platform": Text().to("constraint", syntaxes.platform_constraint),
    "pull_policy": Text().ignored("nodes pull an image if they do not have it"),
    "pull_refresh_after": Text().ignored("nodes pull an image if they do not have it"),
    "container_name": Text(),  # a name under which others find the service
    "links": Texts(),  # services on one network find each other by their names
    "external_links": Texts().refused("services find each other only on a common network; put both on an external one"),
    "attach": Boolean().ignored(LOCAL_ONLY),
    "develop": Shape().ignored(LOCAL_ONLY),
    "volumes_from": Texts().refused("a task cannot take the mounts of another; name the same volume in both services"),
    "pid": Text().to("pid"),
    "ipc": Text().to("ipc", lambda mode, _: "private" if mode == "shareable" else mode),  # no task can join it
    "uts": Text().refused('each task has its own host name; write hostname: "{{.Node.Hostname}}" for that of the node'),
    "cgroup": Text().ignored("a task sees only its own cgroup; mount /sys/fs/cgroup for those of the node", "private"),
    "cgroup_parent": Text().refused("the swarm chooses the cgroups of tasks; write limits under deploy.resources"),
    "userns_mode": Text().refused("the swarm has no user namespaces; leave it out, and write user to avoid root", "host"),
    "isolation": Text().refused(_FOR_WINDOWS, "default"),
    "credential_spec": Shape().refused(_FOR_WINDOWS),
    "device_cgroup_rules": Texts().refused("a task gets only the devices that it names; write them under devices"),
    "runtime": Text().refused("the swarm has one runtime; write gpus: all for GPUs, or leave it out", "runc"),
    "storage_opt": Shape().refused(
        "the swarm does not limit a container's files; leave it out, or write read_only: true and a tmpfs with a size"
    ),
    "blkio_config": Shape().refused("the swarm does not limit the speed of disks; leave it out"),
    "gpus": Items(DEVICE_REQUEST, id, alone=True).to("gpus", syntaxes.gpu_words),
    "provider": Shape().refused("the swarm runs only containers; write image or build"),
    "models": Shape().refused(_NO_MODELS),
    "use_api_socket": Boolean().refused("tasks cannot reach the swarm's API; run `swarmctl docker-api` beside them", False),
    "pre_start": Items(PRE_START_STEP, id),
    "post_start": Shape().refused("the swarm runs no hook after the start; use pre_start or the command"),
    "pre_stop": Items(PRE_STOP, id),
    "oom_kill_disable": Boolean().refused(
        "the kernel may kill any task; write oom_score_adj: -500 to have others killed first", False
    ),
    "mac_address": MAC_ADDRESS,
    "cpu_shares": Text().ignored("deploy.resources.reservations.cpus sets the share of a task", "0"),
    **{
        key: Text().refused("the swarm limits only the CPU time of a task; write cpus, as in cpus: 1.5")
        for key in ("cpu_count", "cpu_percent", "cpu_period", "cpu_quota", "cpuset")
    },
    **{
        key: Text().refused("tasks get no real-time scheduling; write deploy.resources.reservations.cpus")
        for key in ("cpu_rt_runtime", "cpu_rt_period")
    },
})  # fmt: skip

NETWORK = syntaxes.Declaration(
    {
        "name": Text(),
        "external": Boolean(),
        "driver": Text().refused(
            "the swarm has overlay networks only; leave it out, or write network_mode: host in the services",
            "overlay",
            "bridge",
            "default",
        ),
        "driver_opts": Pairs(),
        "internal": Boolean(),
        "attachable": Boolean(),
        "labels": Pairs(),
        "enable_ipv4": Boolean().refused("overlay networks always have IPv4 addresses; leave it out", True),
        "enable_ipv6": Boolean().ignored(IPV4_ONLY, False),
        "ipam": Record(
            {
                "driver": Text().refused(
                    "the swarm allocates the addresses; leave it out, and write a subnet under config", "default"
                ),
                "options": Pairs().refused(
                    "the swarm allocates the addresses; leave it out, and write a subnet under config"
                ),
                "config": Items(
                    Record(
                        {
                            "subnet": Text(),
                            "gateway": Text(),
                            "ip_range": Text(),
                            "aux_addresses": Pairs(),
                        }
                    ),
                    lambda node: node.get("subnet"),
                ),
            }
        ),
    }
)
VOLUME_OF_STACK = syntaxes.Declaration({
    "name": Text(), "external": Boolean(), "driver": Text(), "driver_opts": Pairs(), "labels": Pairs(),
    "x-copies": Record({
        "count": Number(),
        "every": Text().about("Time between two copies"),
        "failover": Text().about("Continue from a copy when the volume's node has been down for this time"),
        "before": Text(),
        "after": Text(),
    }, "count", ("count",)).about("How many other nodes keep a copy of this volume"),
    "x-backups": Record({
        "to": Text(), "secret": Text(), "schedule": Text(), "keep": syntaxes.Retention(),
    }, required=("to", "secret")).about("Scheduled backups of this volume"),
})  # fmt: skip
_FILE = {
    "name": Text(), "external": Boolean(), "file": File(), "environment": Text(), "content": Text(), "labels": Pairs(),
    "x-encoding": Text(words=("base64",)).about("How the content is encoded"),
    "x-sops": Boolean().about("Whether to decrypt the file with SOPS"),
    "template_driver": Text(words=("golang",)),
    "driver": Text().refused(_OWN_STORE),
    "driver_opts": Pairs().refused(_OWN_STORE),
}  # fmt: skip

INCLUDE = Record({"path": Texts(), "project_directory": File(), "env_file": Texts()}, "path", ("path",))

GAP = Record({
    "key": Text(), "message": Text(), "services": Texts(), "field": Text(), "volume": Text(),
    "opens": Items(Record(
        {"target": Number(), "protocol": Text(), "published": Number(), "route": Text()}, required=("target",)
    )),
}, required=("key", "message"))  # fmt: skip

MODEL = Record(
    {
        "name": Text(),
        "version": Text(),
        PROJECT_DIRECTORY: Text(syntaxes.absolute_path).for_manifests(),
        GAPS: Items(GAP).for_manifests(),
        "include": Items(INCLUDE),
        "x-context": Shape().about("The only contexts in which the stack may be deployed"),
        "x-release": POLICY.about("How each change reaches production: rehearsal, checks, proof of backups"),
        "services": Table(SERVICE),
        "networks": Table(NETWORK, null=True),
        "volumes": Table(VOLUME_OF_STACK, null=True),
        "secrets": Table(syntaxes.Declaration(_FILE)),
        "configs": Table(syntaxes.Declaration(_FILE)),
        "models": Shape().refused(_NO_MODELS),
    }
)
