"""Describes the container of a *sandbox*, in which the leader runs Git and `stack deploy` on untrusted repositories.

The container's root is a tmpfs with some directories of the host, read-only. It has the system call filter of our other
containers. There is no /proc, so a link in a repository cannot expose the memory or the descriptors of a process. The
runtime itself needs /proc, so a fixed first step unmounts it, and then gives up all privileges.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, NamedTuple

from swarm.host import seccomp

from orchestrator.features.delivery.sources.confined import limits
from orchestrator.features.delivery.sources.confined.limits import USER

RUNTIMES = ("crun", "runc")  # the first one that is installed
_FIRST_STEP = (
    "umount --no-mtab --lazy /proc && rmdir /proc && unset PWD && "
    f'exec setpriv --reuid={USER} --regid={USER} --clear-groups --bounding-set=-all -- "$@"'
)
_FIRST_CAPABILITIES = ("CAP_SYS_ADMIN", "CAP_SETUID", "CAP_SETGID", "CAP_SETPCAP")
HOST_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
WORKSPACE_ON_HOST = "/dev/shm"  # in the mount namespace of a workspace; each host has it, and no program lies below it
_CGROUPS = Path("/sys/fs/cgroup")


class Mount(NamedTuple):
    source: str
    destination: str
    mode: str  # "ro" or "rw"


class WorkspaceView(NamedTuple):
    """The parts of a workspace (a Git checkout with its cache) that are mounted in a sandbox, and the sandbox's working
    directory."""

    mounts: tuple[Mount, ...]
    directory: str


NOTHING = WorkspaceView((), "/tmp")
WHOLE = WorkspaceView((Mount(WORKSPACE_ON_HOST, limits.WORKSPACE, "rw"),), limits.FILES)
ONLY_FILES = WorkspaceView((Mount(f"{WORKSPACE_ON_HOST}/files", "/checkout", "ro"),), "/checkout")


def launch_settings(container: Mapping[str, Any], host: str, ports: Iterable[int]) -> dict[str, Any]:
    """Returns the settings with which `confined.launching` runs a sandbox.

    `container` is the result of `oci_spec`. The sandbox can connect only to these `ports` of `host`."""
    address = _address_in_sandbox(host)
    return {
        "container": container,
        "runtimes": RUNTIMES,
        "address": address,
        "ports": list(ports),
        "user": USER,
        "root_options": f"size={limits.MAX_FILE_BYTES},nr_inodes={limits.MAX_FILES}",
        "etc": {
            "hosts": f"{address} {host}\n",
            "nsswitch.conf": "hosts: files\npasswd: files\n",
            "passwd": f"sandbox:x:{USER}:{USER}::/tmp:/bin/sh\n",
        },
    }


def oci_spec(
    id_: str, command: Sequence[str], variables: Sequence[str], shown: Iterable[str], view: WorkspaceView
) -> dict[str, Any]:
    """Returns the OCI configuration of a sandbox. Each host path in `shown` that exists is mounted read-only in it."""
    rlimits = {"CORE": 0, "DATA": limits.MAX_DATA_BYTES, "FSIZE": limits.MAX_FILE_BYTES, "NPROC": limits.MAX_PROCESSES}
    mounts = [*(Mount(path, path, "ro") for path in shown if Path(path).exists()), *view.mounts]
    binds = [
        {"destination": destination, "type": "bind", "source": source, "options": ["bind", mode, "nosuid", "nodev"]}
        for source, destination, mode in mounts
    ]
    calls = seccomp.profile(())
    return {
        "ociVersion": "1.0.2",
        "hostname": "sandbox",
        "root": {"path": "root"},
        "process": {
            "args": ["/bin/sh", "-c", _FIRST_STEP, "sandbox", *command],
            "env": variables,
            "cwd": view.directory,
            "user": {"uid": 0, "gid": 0},
            "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), _FIRST_CAPABILITIES),
            "noNewPrivileges": True,
            "oomScoreAdj": 1000,
            "rlimits": [{"type": f"RLIMIT_{name}", "soft": limit, "hard": limit} for name, limit in rlimits.items()],
        },
        "mounts": [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "mode=755", "size=64k"]},
            *binds,
        ],
        "linux": {
            "namespaces": [{"type": kind} for kind in ("mount", "pid", "ipc", "uts")],
            "cgroupsPath": f"/swarm-sandbox-{id_}",
            "resources": _memory_limits(),
            "seccomp": calls | {"syscalls": _rules_with_syscall_allowed("umount2", calls["syscalls"])},
        },
    }


def _rules_with_syscall_allowed(call: str, rules: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    others = [rule | {"names": [name for name in rule["names"] if name != call]} for rule in rules]
    return [*others, {"names": [call], "action": "SCMP_ACT_ALLOW"}]


def _memory_limits() -> dict[str, Any]:
    """The memory limits of the sandbox, as far as this kernel can set them.

    crun and runc fail on a limit that the kernel cannot set. Even without these limits, rlimits restrict each process, and
    the tmpfs has a fixed size."""
    files = {
        "limit": ("*/memory.max", "memory/memory.limit_in_bytes"),
        "swap": ("*/memory.swap.max", "memory/memory.memsw.limit_in_bytes"),
    }
    known = [name for name, patterns in files.items() if any(any(_CGROUPS.glob(each)) for each in patterns)]
    return {"memory": dict.fromkeys(known, limits.MAX_MEMORY_BYTES)} if known else {}


def _address_in_sandbox(host: str) -> str:
    try:
        return str(IPv4Address(host))
    except ValueError:
        return "127.0.0.1"
