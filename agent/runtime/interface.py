"""The interface between the agent and a container runtime. Other packages handle images, networks and task states."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition
from swarm.host.python import python
from swarm.specs.containers.log_drivers import DEFAULT_FILES, DEFAULT_SIZE
from swarm.v1.containers_pb2 import HostAccess

from agent.runtime.cdi import Edits
from agent.runtime.devices import DeviceNode
from agent.runtime.order import Rank


@dataclass(frozen=True)
class BindMount:
    source: Path
    target: str
    read_only: bool = False  # also the mounts below the source
    recursive: bool = True  # with the mounts below the source
    propagation: str = "rprivate"  # (r)private, (r)slave or (r)shared


@dataclass(frozen=True)
class TmpfsMount:
    target: str
    size_bytes: int = 0
    mode: int = 0o1777
    read_only: bool = False  # only other mounts can put something there
    uid: int = 0
    gid: int = 0
    executable: bool = False
    atime: tuple[str, ...] = ()  # mount options, such as noatime


def oci(path: str, default: Any) -> Any:
    """Declares a setting that is copied unchanged to `path` in the OCI specification.

    Its value comes from the field of the same name in the service's ContainerSpec. No other code is needed.
    """
    return field(default=default, metadata={"oci": path})


@dataclass(frozen=True)
class ContainerSettings:
    """Everything that the runtime needs. References to images, networks and secrets are already resolved."""

    id: str  # the task's id
    rootfs: Path  # mounted, writable
    arguments: tuple[str, ...]  # entrypoint and command
    environment: tuple[str, ...]
    directory: str
    user: str  # "", "name", "uid", "uid:gid", "name:group"
    hostname: str
    network_namespace: Path | None  # None: the host's
    log_path: Path  # where the monitor writes the container's output
    log_limit: int = DEFAULT_SIZE  # bytes of all files of the log; 0: the output is discarded
    log_files: int = DEFAULT_FILES  # at least 2
    log_compress: bool = False  # whether rotated files are compressed
    without_network: bool = False  # an empty network namespace, instead of the host's
    groups: tuple[str, ...] = ()
    mounts: tuple[BindMount | TmpfsMount, ...] = ()
    nano_cpus: int = 0  # limit; 0: none
    memory_bytes: int = 0  # limit; 0: none
    swap_bytes: int | None = None  # limit in addition to memory; -1: unlimited; None: same as `memory_bytes`
    memory_swappiness: int = -1  # 0 to 100; -1: the host's setting
    pids: int = 0  # limit; 0: none
    team_limits: tuple[str, ...] = ()  # of `pids` and `memory`: those that its team has, even if it asks for none
    default_limits: tuple[
        str, ...
    ] = ()  # of the same: those that nobody chose; they go if the host cannot enforce them
    cpu_shares_nano: int = 0  # reservation in billionths of a CPU, used as a weight
    reserved_bytes: int = 0  # of memory
    rank: Rank = Rank.TASK
    read_only: bool = oci("root.readonly", False)
    no_new_privileges: bool = oci("process.noNewPrivileges", False)
    oom_score_adj: int = oci("process.oomScoreAdj", 0)
    devices: tuple[DeviceNode, ...] = ()  # in addition to the default ones
    cdi_edits: tuple[Edits, ...] = ()  # their device nodes are in `devices`
    terminal: bool = False
    init: bool = False
    capabilities_add: tuple[str, ...] = ()
    capabilities_drop: tuple[str, ...] = ()
    sysctls: dict[str, str] = field(default_factory=dict)
    ulimits: tuple[tuple[str, int, int], ...] = ()
    labels: dict[str, str] = field(default_factory=dict)
    stdin: bool = False  # open for clients of the monitor's socket; else it is /dev/null
    stdin_once: bool = False  # it is closed when the first client closes it or disconnects
    terminal_size: tuple[int, int] = (0, 0)  # rows and columns; 0: the default
    # `container:ID` has the whole id of a running container of the same runtime.
    access: HostAccess | None = None


class TimedOut(DeadlineExceeded):
    """A command was killed because it took too long. `output` is what it had printed."""

    def __init__(self, message: str, output: bytes) -> None:
        super().__init__(message)
        self.output = output


class Paused(FailedPrecondition):
    """The container is frozen: a user paused it, or its volume is being copied."""


class ContainerPhase(enum.Enum):
    CREATED = "created"
    RUNNING = "running"
    EXITED = "exited"


@dataclass(frozen=True)
class ContainerState:
    id: str
    phase: ContainerPhase
    pid: int = 0
    exit_code: int | None = None  # 128 + signal number if a signal killed it
    out_of_memory: bool = False
    reason: str = ""  # why it exited, if the exit code alone would mislead
    before_boot: bool = False  # the container was started before the host was last restarted
    paused: bool = False  # its phase is RUNNING
    ended_at: float = 0.0  # seconds since the epoch


@dataclass(frozen=True)
class AttachmentFiles:
    """The files through which `swarm.host.attaching` talks to a container's monitor."""

    socket: Path
    control: Path  # a FIFO for the size of the terminal


@dataclass(frozen=True)
class ExecResult:
    exit_code: int
    output: bytes  # both streams, at most the last 64 KiB


@dataclass(frozen=True)
class Terminal:
    rows: int
    columns: int


@dataclass(frozen=True)
class ExecSettings:
    """An additional command in a container. Empty fields default to the values of the container's first process."""

    arguments: tuple[str, ...]
    environment: tuple[str, ...] = ()  # additional variables
    directory: str = ""
    user: str = ""
    terminal: bool = False
    privileged: bool = False  # it gets all capabilities


@dataclass(frozen=True)
class Program:
    """What a session runs.

    Without `process`, `arguments` is a program on this host. With `process`, it is the OCI runtime with its global
    options, which starts that process in the container.
    """

    arguments: tuple[str, ...]
    process: Mapping[str, Any] | None = None  # as the OCI specification describes it
    container_id: str = ""


def own_program(module: str, *arguments: str) -> Program:
    """Returns a program that runs one of our Python modules."""
    return Program(python("-m", module, *arguments))


@dataclass(frozen=True)
class Consumption:
    cpu_seconds: float
    memory_bytes: int


@dataclass(frozen=True)
class ContainerStats(Consumption):
    """Resource usage. `memory_bytes` and `pids` are current values; the others count from the container's start."""

    pids: int
    memory_limit: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    read_bytes: int = 0  # from disks
    written_bytes: int = 0
    cpu_periods: int = 0  # in which it ran under a CPU limit
    throttled_periods: int = 0  # in which it reached that limit


@dataclass(frozen=True)
class ContainerProcess:
    pid: int  # on the host
    parent: int
    uid: int
    cpu_seconds: float
    memory_bytes: int
    age: float  # seconds
    command: str


class ContainerEnded(FailedPrecondition):
    """A container cannot start, because its process is gone. The lease guard also kills one that waits for its turn."""


class Runtime(Protocol):
    """Creates and controls containers. Errors are SwarmErrors with a message that `service ps` can show."""

    async def create(self, settings: ContainerSettings) -> tuple[str, ...]:
        """Creates the container without executing its command. A failure leaves nothing behind.

        Returns what this host cannot give it as it was asked for, for example a resource limit."""
        ...

    def notices(self, settings: ContainerSettings) -> tuple[str, ...]:
        """Returns what `create` would return, and changes nothing. Raises InvalidArgument if no host could create it."""
        ...

    async def start(self, container_id: str) -> ContainerState: ...

    async def signal(self, container_id: str, signal_number: int) -> None:
        """Signals the first process. SIGKILL kills all processes. Does nothing if the container has exited."""
        ...

    async def wait(self, container_id: str) -> ContainerState:
        """Waits until the container exits, even if an earlier agent process started it. Rotates its log meanwhile."""
        ...

    async def state(self, container_id: str) -> ContainerState | None:
        """The container's state, or None if there is no such container."""
        ...

    async def delete(self, container_id: str) -> None:
        """Kills the container and removes everything except its log and its root file system. Does nothing if it does not
        exist. Afterwards `create` may use the same id again, and appends to the log."""
        ...

    async def exec(self, container_id: str, arguments: tuple[str, ...], *, timeout: float) -> ExecResult: ...

    def program(self, container_id: str, settings: ExecSettings) -> Program:
        """Returns the program with which a session (`exec.sessions`) executes a command in a running container."""
        ...

    def attachment(self, container_id: str) -> Program:
        """Returns the program with which a session attaches to a running container: output, signals, exit code."""
        ...

    def may_trace(self, container_id: str) -> bool:
        """Whether the container could take over any process that joins its process namespace."""
        ...

    def bind_mounts(self, container_id: str) -> dict[str, Path]:
        """The sources of a running container's bind mounts, by their targets."""
        ...

    def move_out_of_agent(self, pid: int) -> None:
        """Moves a process out of the agent's cgroup, so that it survives the agent. Call it before it forks.

        It also loses the agent's OOM score."""
        ...

    async def pause(self, container_id: str) -> None:
        """Freezes all processes of a running container. Only `resume`, SIGKILL and `delete` change that."""
        ...

    async def resume(self, container_id: str) -> None: ...

    async def update(self, settings: ContainerSettings) -> tuple[str, ...]:
        """Gives a running container the CPU, memory and process limits of `settings`, and nothing else of them.

        Returns the same notices as `create`."""
        ...

    def rank_as_database(self, container_id: str, *, reserved_nano_cpus: int, own_score: int) -> None:
        """Gives a running container the OOM score and the weights of `Rank.DATABASE`. Never fails the container.

        `own_score` is the OOM score that its user has set, or 0. That one stays."""
        ...

    def streams(self, container_id: str) -> AttachmentFiles:
        """Returns the paths of the container's standard streams. They exist from `create` until it exits. A client
        that connects before `start` misses nothing."""
        ...

    async def consumption(self, container_id: str) -> Consumption:
        """The part of `stats` that is quick to read."""
        ...

    async def stats(self, container_id: str) -> ContainerStats: ...

    async def memory_kills(self, container_id: str) -> int:
        """How many of its processes the kernel has killed for memory. Those that it has counted explain no later exit."""
        ...

    async def running_processes(self, container_id: str) -> list[ContainerProcess]: ...

    async def containers(self) -> list[ContainerState]: ...

    async def clear(self) -> None:
        """Removes what the containers of tasks share. The agent calls this when the node leaves and has no tasks."""
        ...
