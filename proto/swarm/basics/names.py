"""Well-known names, ports, paths, capabilities and sysctls, and addresses that are computed instead of stored."""

import ipaddress
import re
import time
from collections.abc import Sequence, Sized
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.v1.types_pb2 import Task

ENROLMENT_PORT = 2377  # for joining hosts; the same port as Docker Swarm's
CLUSTER_PORT = 2378  # managers: control, dispatcher, certificates, Raft; mutual TLS
AGENT_PORT = 7946  # agents: logs and images, for managers; mutual TLS
VXLAN_PORT = 4789
CHOSEN_PORTS = 30_000, 32_767  # the first and the last that the swarm gives to services which name none
WIREGUARD_PORTS = (7947, 7948)  # UDP; a node's keys use them in turn
MANAGER_METRICS_PORT = 9323
AGENT_METRICS_PORT = 9324
MONITORING_PORT = 9325  # managers: the metrics of all nodes, while monitoring is enabled; TLS and a token
MONITORING_SERVER_NAME = "swarm-metrics"  # in the certificate of that port
MONITORING_STACK = "swarm-monitoring"
PROMETHEUS_SERVICE, PROMETHEUS_PORT = f"{MONITORING_STACK}_prometheus", 9090

MARK_PREFIX = 0x53000000  # marks connections to published ports; the low 24 bits are the node's number
MARK_MASK = 0xFF000000
NFT_TABLE = "swarm"  # our other tables of nftables are named swarm_*
BRIDGE_MAC_PREFIX = "02:53:57:"
OLDEST_KERNEL = (5, 16)  # of Linux; published ports need it
NEXT_ADDRESS_DELAY = 0.25  # seconds after which a host's next address is tried too, as IPv6 may be broken (RFC 8305)

STATE_DIRECTORY = Path("/var/lib/swarm")
RUN_DIRECTORY = Path("/run/swarm")
MANAGER_ADDRESSES = "manager.addresses"  # in the run directory: a LocalState, from the agent for its manager
MANAGER_PROBLEMS = "manager.problems"  # in the run directory: a NodeDescription, from the manager for its agent
CONTROL_SOCKET = "control.sock"  # of the manager, in the run directory
NODE_SOCKET = "swarmd.sock"  # of the agent, in the run directory
SOCKET_GROUP = "swarm"

STACK_LABEL = "com.docker.stack.namespace"  # on all that belongs to a stack; its value is the stack's name
AWAITS_CLIENT = "waiting for its client"  # the status message of a one-off task that can start
RUNS_STEP = "running pre-start step"  # how the status message of a task begins during a step
# On a service; "true" or "false": whether it keeps a version that has opened its data.
CLONE_LABEL = "swarm.copy-of"  # on the services of a clone; the name of its original. It only informs clients
DATABASE_LABEL = "swarm.database"
QUORUM_LABEL = "swarm.quorum"  # a name; the tasks of a stack's services with the same one replicate each other
SINGLETON_LABEL = "swarm.singleton"  # "true": a slot of the service never runs twice at the same time
SNAPSHOT_LABEL = "swarm.snapshot"  # "false": a new version of the database starts without a snapshot
HOOK_LABEL = "swarm.hook"  # on a service; its phases as a hook of Helm, such as "post-install,pre-upgrade"
HOOK_WEIGHT_LABEL = "swarm.hook-weight"  # the hooks of a phase run in ascending order
FRESH_LABEL = "swarm.fresh"  # on a volume; "true": a cache, so tasks may start with an empty one on another node
# On a service; the targets, joined by colons, at which it has its image's files in place of a writable mount of the project.
PROJECT_PATHS_LABEL = "swarm.project-paths"
GAPS_LABEL = "swarm.gaps"  # on a service; the keys of its files that ask for a protection which it lacks
DIFFERING_LABEL = "swarm.differing-files"  # on a volume with a copy's versions of files that a comparison has repaired
SLOTS_LABEL = "swarm.each-slot"  # on the volume of one slot; the name with the placeholder, which the files declare
OWNER_LABEL = "swarm.owner"  # on a volume; UID[:GID] that its files get when it is created
SINGLE_WRITER_LABEL = "swarm.single-writer"  # on a volume; "true": only one container at a time may write to it

DEFAULT_CLUSTER_NAME = "default"
DEFAULT_NETWORK = "default"
INGRESS_NETWORK = "ingress"
HOST_NETWORK = "host"  # `--network host`: the task uses the network of its node
NO_NETWORK = "none"
HOST_GATEWAY = "host-gateway"  # `--host NAME:host-gateway`: the address of the task's node
PREDEFINED_NETWORKS = (HOST_NETWORK, NO_NETWORK)  # specs name them, but they are no objects in the store

NODE_METADATA_KEY = "swarm-node-bin"  # of calls that managers forward: the name or id of the node

SNAPSHOT_IMAGES_SUFFIX = ".images"  # after the name of a snapshot: the file with the swarm's own images
UNFINISHED_DEPLOY = "node.labels.stack-deploy==unfinished"  # a constraint that no node meets

HOST_SHUT_DOWN = "its host was shut down"  # status message of a node that announced this before it went down
NODE_LEFT = "the node left the swarm"  # status message of a node that is down because it left
DISK_FILLING = "disk-filling"  # kind of the `HostProblem` that precedes the next one
ADDRESS_LOST = "address-lost"  # kind of the `HostProblem` of a node that others no longer reach at its address
DISK_FULL = "disk-full"  # kind of the `HostProblem` that keeps new tasks away from a node
INCOMPLETE = "report-incomplete"  # the kind of the problem of a node whose report was cut to size
MEMORY_RAN_OUT = "memory-ran-out"  # kind of a `HostProblem` that is only a note
NO_MEMORY_RESERVE = "no-memory-reserve"  # the same

# TLS names that a peer's certificate must carry (subject alternative names, in addition to the node's id).
MANAGER_TLS_NAME = "swarm-manager"
WORKER_TLS_NAME = "swarm-worker"

MAX_HOST_NAME = 63  # characters of a container's host name; the kernel allows 64
OWN_PLACEHOLDERS = (".Task.Index", ".Task.Address", ".Node.Address")  # Docker lacks them
MAX_LOG_TASKS = 1000  # per log request to an agent
_HOST_NAME = re.compile(r"\w([\w-]*\w)?(\.\w([\w-]*\w)?)*", re.ASCII)
_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")

# The position of each is its number in linux/capability.h.
ALL_CAPABILITIES = tuple(
    f"CAP_{name}"
    for name in (
        "CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP",
        "LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER",
        "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE",
        "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP",
        "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF",
        "CHECKPOINT_RESTORE",
    )
)  # fmt: skip
MINIMUM_MEMORY = 6 << 20  # bytes, Docker's minimum; a process cannot start with less
MASKED_PATHS = (
    *("/proc/asound", "/proc/acpi", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats"),
    *("/proc/timer_list", "/proc/timer_stats", "/proc/sched_debug", "/proc/scsi", "/sys/firmware"),
    "/sys/devices/virtual/powercap",
)
READ_ONLY_PATHS = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
DEFAULT_CAPABILITIES = tuple(
    f"CAP_{name}"
    for name in (
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW"),
        *("SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
    )
)
RAW_SOCKETS = "CAP_NET_RAW"
UNNAMED_IMAGE = "swarm-image"  # nodes store those of the swarm's images that have no name under this one
_KERNEL_SYSCTLS = (
    "kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall", "kernel.shmmax", "kernel.shmmni",
    "kernel.shm_rmid_forced", "kernel.domainname",
)  # fmt: skip


def is_domain(text: str) -> bool:
    """Whether `text` consists of labels of letters, digits, `_` and `-`, separated by dots. Any length is allowed."""
    return _HOST_NAME.fullmatch(text) is not None


def is_host_name(text: str) -> bool:
    """Whether `text` is allowed as the host name of a container."""
    return len(text) <= MAX_HOST_NAME and is_domain(text)


def is_node_address(text: str) -> bool:
    """Whether `text` is an IP address that means the same on every host. One with a scope, as in fe80::1%eth0, does not."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text  # any text may follow it


def is_volume_name(text: str) -> bool:
    """Whether `text` is two or more letters, digits, `_`, `.` or `-`. This makes it safe as a directory name, too."""
    return _VOLUME_NAME.fullmatch(text) is not None


def may_be_volume_name(text: str) -> bool:
    """Like `is_volume_name`, but it allows a single character, as a stored volume may have."""
    return is_volume_name(f"{text}_")


def superseded_volume(volume: str, at: float) -> str:
    """The name for earlier contents of a volume. `at`: seconds since the epoch."""
    return f"{volume}.before-{time.strftime('%Y-%m-%dT%H%M%S', time.gmtime(at))}"


def is_superseded_volume(volume: str) -> bool:
    """Whether a volume has contents that a promotion, a move or a restore has replaced. No prune removes it."""
    return is_volume_name(volume) and re.search(r"\.before-\d{4}-\d\d-\d\dT\d{6}$", volume) is not None


def endpoint_mac(address: str) -> str:
    """The MAC of a task's interface, from its IPv4 address: 02:42 and the four bytes, unique within a network."""
    return "02:42:" + ":".join(f"{byte:02x}" for byte in ipaddress.IPv4Address(address).packed)


def bridge_mac(node_number: int) -> str:
    """The MAC of a node's bridges, from `Node.number`. It shows a task which node a published port's traffic came
    through."""
    if not 0 < node_number < 1 << 24:
        raise ValueError(f"node number {node_number} is not in 1 … 2**24-1")
    return BRIDGE_MAC_PREFIX + ":".join(f"{byte:02x}" for byte in node_number.to_bytes(3, "big"))


def task_name(service_name: str, slot: int, node_id: str) -> str:
    """The name of a task: `web.1`, or `web.<node id>` for global services."""
    return f"{service_name}.{slot or node_id}"


def task_labels(task: Task) -> dict[str, str]:
    """The labels by which Docker's clients recognise the container of a task."""
    return {
        "com.docker.swarm.node.id": task.node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.service_name,
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": f"{task_name(task.service_name, task.slot, task.node_id)}.{task.id}",
    }


def capability_name(word: str) -> str:
    """The kernel's name of a capability: `net_admin` → `CAP_NET_ADMIN`, and `all` → `CAP_ALL`."""
    return f"CAP_{word.upper().removeprefix('CAP_')}"


def is_capability(word: str) -> bool:
    """Whether the word is a capability of Linux or ALL, in any case, with or without `CAP_`."""
    return capability_name(word) in (*ALL_CAPABILITIES, "CAP_ALL")


def is_container_sysctl(name: str) -> bool:
    """Whether the sysctl applies only to a container's own namespaces. All others would change the host."""
    return name.startswith(("net.", "fs.mqueue.")) or name in _KERNEL_SYSCTLS


def some_of(names: Sequence[str], most: int = 10) -> str:
    """Lists the first names for a sentence: `a, b and 3 more`. A swarm may have thousands."""
    return ", ".join(names[:most]) + and_more(names, most)


def and_more(things: Sized, shown: int) -> str:
    return f" and {len(things) - shown} more" if len(things) > shown else ""


def split_link(link: str) -> tuple[str, str]:
    """The target and the alias of `db`, `db:alias` or `/db:/web/alias`."""
    target, _, alias = link.removeprefix("/").partition(":")
    return target, (alias or target).rpartition("/")[2]
