"""The embedded container runtime. It uses conmon and an OCI runtime: crun, or runc if crun is missing.

Signals, waiting and removal use pidfds and files, because starting the OCI runtime for each of them would be slow.
"""

import asyncio
import contextlib
import json
import logging
import random
import shutil
import signal
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from swarm.basics.clock import SystemClock
from swarm.basics.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, InternalError, NotFound, SwarmError
from swarm.concurrency.retry import Backoff
from swarm.concurrency.supervision import Supervisor
from swarm.host import oom
from swarm.host.process import run
from swarm.v1.containers_pb2 import HostAccess

from agent.host import mounting, processes
from agent.host.disk import disk_error
from agent.host.inotify import SharedWatch
from agent.host.layout import ContainerOwner
from agent.logs.rotation import Rotation
from agent.runtime import apparmor, cgroups, host, monitor, mount_points
from agent.runtime.devices import all_devices
from agent.runtime.execution import MAX_OUTPUT, execute, new_pid_file
from agent.runtime.interface import (
    AttachmentFiles,
    ContainerEnded,
    ContainerPhase,
    ContainerSettings,
    ContainerState,
    ExecResult,
    ExecSettings,
    Program,
    TimedOut,
    own_program,
)
from agent.runtime.masks import Masks, masked_errors
from agent.runtime.monitor import MonitorFiles
from agent.runtime.observation import KILLED, MONITOR_LOST, Observation, no_container
from agent.runtime.order import ORDINARY_WEIGHT, Rank, share_of
from agent.runtime.parent_memory import ParentMemory
from agent.runtime.release import made_by_crun, release
from agent.runtime.secret_variables import SecretVariables
from agent.runtime.shares import apply_share
from agent.runtime.spec.access import (
    NamespacePeer,
    apply_cdi_edits,
    defer_read_only_root,
    grant_all,
    peers_of,
    updated_limits,
    with_access,
)
from agent.runtime.spec.compiled_filters import CompiledFilters
from agent.runtime.spec.document import HostFacts, Specification, exec_process, specification
from agent.runtime.spec.dry_run import dry_run
from agent.runtime.spec.users import Identity, identity

log = logging.getLogger(__name__)

START_TIMEOUT = 30.0
KILL_TIMEOUT = 20.0  # seconds from SIGKILL to the exit; only a process that hangs in the kernel takes longer
SHARED_MEMORY_BYTES = 64 << 20  # Docker's default
_BUSY_PARENT = Backoff(first=0.02, maximum=0.1, attempts=18)  # about a second


class OciRuntime(Observation):
    """A `Runtime` that manages the containers of one state directory.

    `cgroup_parent` is the path below which containers get their cgroups, for example `/swarm/NODE`. `runtime` is
    the program of the OCI runtime; by default the host's best one. `apparmor_profile` must already be loaded.
    """

    def __init__(
        self,
        state_dir: Path,
        run_dir: Path,
        cgroup_parent: str,
        runtime: str | None = None,
        *,
        apparmor_profile: str = "",
        supervisor: Supervisor | None = None,
    ) -> None:
        super().__init__(state_dir, run_dir, cgroup_parent)
        self._supervisor = supervisor or Supervisor("swarmd", SystemClock(), random.Random())
        self._wanted_runtime = runtime
        self._apparmor_profile = apparmor_profile
        self._found: tuple[Path, Path, HostFacts] | None = None
        self._filters = CompiledFilters()
        self._log_watch = SharedWatch()
        self._rotating: set[str] = set()  # ids of containers

    # ------------------------------------------------------------------------------------------------------- creation

    async def create(self, settings: ContainerSettings) -> tuple[str, ...]:
        """See `Runtime`.

        Raises AlreadyExists, InvalidArgument (user, mounts, limits), CommandNotFound, CommandNotExecutable,
        FailedPrecondition (a program is missing, a mount failed) or ResourceExhausted (disk full).
        """
        files = self._files(settings.id)
        words, spec = self._prepare(settings, files)
        try:
            place = partial(_place_monitor, self._parent(settings.id))
            with (
                self._secret_variables(settings.id).revealed(files.configuration, self._runtime_state(settings.id)),
                masked_errors(self._directories.files / settings.id),
            ):
                pid = await monitor.start(words, files, place, self._group(settings.id))
        except BaseException as error:
            # BaseException includes cancellation, which must not leave a half-created container behind either.
            await asyncio.shield(self.delete(settings.id))
            if isinstance(error, OSError):
                raise _disk_error(error, files.bundle) from error
            raise
        oom.set_score(pid, spec.document["process"]["oomScoreAdj"])  # crun 1.8 skips 0, which would leave it ours
        if spec.disk_weight and spec.disk_weight != ORDINARY_WEIGHT:
            cgroups.weigh_disk(cgroups.hierarchies(), self._parent(settings.id), settings.id, spec.disk_weight)
        self._filters.learn(spec.document, self._runtime_state(settings.id))
        return spec.warnings

    def _secret_variables(self, container_id: str) -> SecretVariables:
        return SecretVariables(self._directories.files / container_id)

    def notices(self, settings: ContainerSettings) -> tuple[str, ...]:
        """See `Runtime`."""
        return dry_run(settings, host.facts() if self._found is None else self._found[2]).warnings

    def _prepare(self, settings: ContainerSettings, files: MonitorFiles) -> tuple[list[str], Specification]:
        """Writes the bundle. Returns the command line of the monitor, and the specification."""
        if files.configuration.exists():
            raise AlreadyExists(f"container {settings.id} exists already; delete it first")
        conmon, runtime, facts = self._programs()
        who = identity(settings.rootfs, settings.user, settings.groups)
        spec = self._specification(settings, who, facts)
        runtime = self._fit_runtime(runtime, spec)
        for mount in spec.document["mounts"]:
            if "rro" in mount["options"] and not Path(mount["source"]).is_dir():
                mount["options"].remove("rro")  # crun 1.8 fails on a file with it
            own = mount["source"] == str(files.shared_memory)  # it is made below
            if mount["type"] == "bind" and not own and not Path(mount["source"]).exists():
                raise NotFound(
                    f"{mount['source']} does not exist on this host; it was to be mounted at {mount['destination']}"
                )
        mount_points.provide(settings.mounts)
        rotation = Rotation(settings.log_path, settings.log_limit, settings.log_files, settings.log_compress)
        try:
            for directory in (files.bundle, files.run, settings.log_path.parent):
                directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            files.configuration.unlink(missing_ok=True)  # a power cut may leave the link of `SecretVariables`
            files.configuration.write_text(json.dumps(self._filters.added_to(spec.document)))
            if rotation.limit:
                rotation.save(files.rotation)
                rotation.path.touch(0o600)
                rotation.link()
            if settings.access is not None:
                _prepare_access(settings.access, files)
        except OSError as error:
            mounting.unmount(files.shared_memory)
            shutil.rmtree(files.bundle, ignore_errors=True)
            raise _disk_error(error, files.bundle) from error
        words = monitor.arguments(
            files,
            settings,
            rotation.monitor_limit if rotation.limit else 0,
            conmon=conmon,
            runtime=runtime,
            runtime_arguments=("--root", str(self._roots_of(settings.id).runtime)),
        )
        return words, spec

    def _fit_runtime(self, runtime: Path, spec: Specification) -> Path:
        """Returns the OCI runtime for a container, and adapts the specification to it. `runtime` is the host's best one."""
        if self._wanted_runtime is None and apparmor.stacks_profiles(spec.document["process"]):
            with contextlib.suppress(FailedPrecondition):  # two profiles are better than no container
                runtime = host.program("runc")
        if runtime.name == "crun" and spec.document["root"].get("readonly") and "hooks" in spec.document:
            defer_read_only_root(spec.document, host.program("mount"))
        return runtime

    def _specification(self, settings: ContainerSettings, who: Identity, facts: HostFacts) -> Specification:
        access = settings.access
        if access is not None and access.privileged:
            by_path = {node.path: node for node in (*all_devices(), *settings.devices)}
            settings = replace(settings, devices=tuple(by_path.values()))
        spec = specification(settings, who, facts, self._group(settings.id))
        apply_cdi_edits(spec.document, settings.cdi_edits)
        if access is None:
            return spec
        peers = {name: self._peer(name) for name in peers_of(access)}
        return with_access(spec, access, facts, peers, self._files(settings.id).shared_memory)

    def _peer(self, container_id: str) -> NamespacePeer:
        """Returns a container whose namespaces another one joins. Raises NotFound, FailedPrecondition (not running)."""
        self._check_running(container_id)
        files = self._files(container_id)
        return NamespacePeer(
            processes.read_pid(files.container_pid), files.shared_memory if files.shared_memory.is_dir() else None
        )

    def _programs(self) -> tuple[Path, Path, HostFacts]:
        """Finds conmon and the OCI runtime at the first use.

        So the agent can start on a host that lacks them, and each task reports the missing program.
        """
        if self._found is None:
            conmon = host.program("conmon")
            runtime = host.choose_runtime(self._wanted_runtime, self._directories.state)
            self._found = conmon, runtime, host.facts(self._apparmor_profile)
        conmon, runtime, facts = self._found
        return conmon, runtime, replace(facts, keeps_order=host.order_switch(self._directories.run).exists())

    def _runtime_of(self, container_id: str) -> tuple[str, ...]:
        """Returns the command of the OCI runtime that made the container. This host may prefer another one by now."""
        _, runtime, _ = self._programs()
        name = "crun" if made_by_crun(self._runtime_state(container_id)) else "runc"
        if runtime.name != name:
            runtime = host.choose_runtime(name, self._directories.state)
        return str(runtime), "--root", str(self._roots_of(container_id).runtime)

    def move_out_of_agent(self, pid: int) -> None:
        """See `Runtime`."""
        _place_monitor(self._roots[ContainerOwner.TASK].cgroup, pid)

    async def start(self, container_id: str) -> ContainerState:
        """Executes the container's command. Does nothing if it already runs."""
        state = self._state_of(container_id)
        if state is None:
            raise no_container(container_id)
        if state.phase is ContainerPhase.EXITED:
            raise ContainerEnded(f"container {container_id} has ended already, so it cannot start")
        if state.phase is ContainerPhase.CREATED:
            try:
                with self._container(container_id) or contextlib.nullcontext() as process:
                    async with asyncio.timeout(START_TIMEOUT):
                        released = await release(self._runtime_state(container_id), process)
            except TimeoutError:
                raise DeadlineExceeded(f"container {container_id} did not start within {START_TIMEOUT:g} s") from None
            except OSError as error:
                raise InternalError(f"container {container_id} cannot be started: {error.strerror}") from error
            if not released:
                raise ContainerEnded(f"container {container_id} ended before its command was executed")
        return ContainerState(container_id, ContainerPhase.RUNNING, state.pid)

    # ----------------------------------------------------------------------------------------------------------- action

    async def wait(self, container_id: str) -> ContainerState:
        """See `Runtime`. If the monitor was killed, this kills the container, because nothing reads its output."""
        if not self._files(container_id).configuration.exists():
            raise no_container(container_id)
        async with self._log_rotation(container_id):
            watched = self._monitor(container_id)
            if watched is not None:
                with watched:
                    await watched.exited()
        state = self._ended(container_id)
        if state is not None:
            if self._files(container_id).without_namespace.exists():
                cgroups.kill(cgroups.hierarchies(), self._parent(container_id), container_id)
            return state
        if not self._files(container_id).configuration.exists():
            raise NotFound(f"container {container_id} was deleted while it was waited for")
        log.warning("container %s: %s; killing what is left of it", container_id, MONITOR_LOST)
        await self._kill(container_id)
        cgroups.kill(cgroups.hierarchies(), self._parent(container_id), container_id)
        self._record_exit(container_id, KILLED)
        return self._ended(container_id) or ContainerState(
            container_id, ContainerPhase.EXITED, exit_code=KILLED, reason=MONITOR_LOST
        )

    @contextlib.asynccontextmanager
    async def _log_rotation(self, container_id: str) -> AsyncIterator[None]:
        """Rotates the container's log during a block that waits for the monitor's exit, unless another such block does."""
        files = self._files(container_id)
        rotation = None if container_id in self._rotating else Rotation.load(files.rotation)
        if rotation is None:
            yield
            return
        self._rotating.add(container_id)
        try:
            rotate = partial(rotation.run, files.control, self._log_watch)
            running = asyncio.create_task(self._supervisor.supervise(f"log rotation of {container_id[:12]}", rotate))
            try:
                yield
            finally:
                running.cancel()
                await asyncio.wait([running])
            await rotation.finish()
        finally:
            self._rotating.remove(container_id)

    def _record_exit(self, container_id: str, code: int) -> None:
        files = self._files(container_id)
        try:
            (files.bundle / "lost").write_text(MONITOR_LOST)
            files.exit_code(container_id).write_text(str(code))
        except FileNotFoundError:
            log.debug("container %s was deleted meanwhile", container_id)
        except OSError as error:  # for example a full disk; the next `wait` comes to the same result
            log.warning("container %s: its exit cannot be recorded: %s", container_id, error)

    async def signal(self, container_id: str, signal_number: int) -> None:
        """See `Runtime`. When the first process exits, the kernel kills all others in its pid namespace."""
        found = self._container(container_id)
        if found is None:
            if not self._files(container_id).configuration.exists():
                raise no_container(container_id)
            return
        with found:
            found.send(signal_number)
            if signal_number == signal.SIGKILL:
                await self.resume(container_id)  # a paused process does not exit

    async def pause(self, container_id: str) -> None:
        """See `Runtime`. Raises NotFound, FailedPrecondition (not running or paused already)."""
        self._check_running(container_id)
        if not await cgroups.freeze(cgroups.hierarchies(), self._parent(container_id), container_id, frozen=True):
            await self.resume(container_id)
            raise DeadlineExceeded(f"container {container_id} cannot be paused; a process hangs in the kernel")

    async def resume(self, container_id: str) -> None:
        """See `Runtime`. Does nothing if the container is not paused."""
        await cgroups.freeze(cgroups.hierarchies(), self._parent(container_id), container_id, frozen=False)

    async def update(self, settings: ContainerSettings) -> tuple[str, ...]:
        """See `Runtime`. Raises NotFound, InvalidArgument, FailedPrecondition (not running, or the kernel refuses)."""
        state = self._state_of(settings.id)
        if state is None or state.phase is ContainerPhase.EXITED:
            raise FailedPrecondition(f"container {settings.id} does not run")
        _, _, facts = self._programs()
        warnings: list[str] = []
        limits = json.dumps(updated_limits(settings, facts, warnings)).encode()
        words = (*self._runtime_of(settings.id), "update", "--resources", "/dev/stdin", settings.id)
        done = await run(words, stdin=limits, timeout=START_TIMEOUT, check=False)
        if done.exit_code != 0:
            raise monitor.explain(done.complaint, "the limits cannot be changed")
        return tuple(warnings)

    def rank_as_database(self, container_id: str, *, reserved_nano_cpus: int, own_score: int) -> None:
        """See `Runtime`."""
        try:
            if not (facts := self._programs()[2]).keeps_order:
                return
            share = share_of(
                Rank.DATABASE, 0, reserved_nano_cpus, host_bytes=facts.memory_bytes, daemon_score=facts.oom_score
            )
            share = share._replace(oom_score=own_score or share.oom_score)
            apply_share(share, self._parent(container_id), container_id, self._files(container_id).configuration)
        except (OSError, SwarmError) as error:
            log.warning("container %s does not get the priority of a database: %s", container_id, error)

    def streams(self, container_id: str) -> AttachmentFiles:
        """See `Runtime`. Raises NotFound."""
        files = self._files(container_id)
        if not files.socket.exists():
            raise NotFound(f"container {container_id} does not run on this node")
        return AttachmentFiles(files.socket, files.control)

    async def exec(self, container_id: str, arguments: tuple[str, ...], *, timeout: float) -> ExecResult:
        """Runs a command as the container's user in its environment. The output shows no secrets.

        Raises NotFound (no such container, or no such command in it) or FailedPrecondition (not running). After
        `timeout` seconds it kills the command and raises TimedOut.
        """
        secrets = self._directories.files / container_id

        def masked(output: bytes) -> bytes:
            return output and Masks.load(secrets).hide(output, is_cut=len(output) >= MAX_OUTPUT)

        try:
            with masked_errors(secrets):
                done = await execute(
                    self.program(container_id, ExecSettings(arguments)),
                    belongs=lambda pid: processes.in_group(pid, self._group(container_id)),
                    timeout=timeout,
                    pid_file=new_pid_file(self._files(container_id).run),
                )
        except TimedOut as error:
            raise TimedOut(str(error), masked(error.output)) from None
        return replace(done, output=masked(done.output))

    def program(self, container_id: str, settings: ExecSettings) -> Program:
        """See `Runtime`.

        Raises NotFound (no such container), FailedPrecondition (not running) or InvalidArgument (no command, or the
        image does not know the user).
        """
        self._check_running(container_id)
        document = json.loads(self._files(container_id).configuration.read_text())
        who = identity(Path(document["root"]["path"]), settings.user) if settings.user else None
        process = exec_process(self._secret_variables(container_id).added_to(document["process"]), settings, who)
        if settings.privileged:
            grant_all(process, self._programs()[2])
        scored = oom.with_score(process.get("oomScoreAdj", oom.ORDINARY))  # `crun exec` passes its own score on
        return Program((*scored, *self._runtime_of(container_id)), process, container_id)

    def attachment(self, container_id: str) -> Program:
        """See `Runtime`. Raises NotFound, FailedPrecondition (not running)."""
        self._check_running(container_id)
        files = self._files(container_id)
        log_path = self._roots_of(container_id).state / container_id / "log"
        pid = processes.read_pid(files.container_pid)
        return own_program("agent.exec.attachment", str(pid), str(log_path), str(files.exit_code(container_id)))

    def may_trace(self, container_id: str) -> bool:
        """See `Runtime`. Our AppArmor profile lets containers trace only each other. Raises NotFound, FailedPrecondition."""
        self._check_running(container_id)
        process = json.loads(self._files(container_id).configuration.read_text())["process"]
        return "CAP_SYS_PTRACE" in process["capabilities"]["bounding"] and not process.get("apparmorProfile")

    def bind_mounts(self, container_id: str) -> dict[str, Path]:
        """See `Runtime`. Raises NotFound, FailedPrecondition."""
        self._check_running(container_id)
        mounts = json.loads(self._files(container_id).configuration.read_text())["mounts"]
        return {mount["destination"]: Path(mount["source"]) for mount in mounts if mount["type"] == "bind"}

    async def delete(self, container_id: str) -> None:
        """See `Runtime`. An interrupted call can be repeated, because the bundle is removed last."""
        files = self._files(container_id)
        await self._kill(container_id)
        await self._remove_groups(container_id)
        mounting.unmount(files.shared_memory)
        for left in self._runtime_state(container_id).glob("runc.*"):  # runc mounts its own program here for a moment
            mounting.unmount(left)
        for directory in (self._runtime_state(container_id), files.run, files.bundle):
            _remove_tree(directory)
        with contextlib.suppress(OSError):  # the directory stays if it holds a log
            files.bundle.parent.rmdir()

    async def _kill(self, container_id: str) -> None:
        """Kills the container's first process and waits until its monitor exits."""
        try:
            async with asyncio.timeout(KILL_TIMEOUT):
                container, watched = self._container(container_id), self._monitor(container_id)
                with container or contextlib.nullcontext(), watched or contextlib.nullcontext():
                    if container is not None:
                        container.send(signal.SIGKILL)
                        await self.resume(container_id)  # a paused process does not exit
                        await container.exited()
                    if watched is not None:
                        if container is None:
                            # The container is being created or has just exited. The monitor's children are the OCI
                            # runtime.
                            processes.kill_descendants(watched.pid)
                            watched.send(signal.SIGKILL)
                        await watched.exited()
        except TimeoutError:
            raise DeadlineExceeded(
                f"container {container_id} did not end within {KILL_TIMEOUT:g} s of SIGKILL; a process hangs in the kernel"
            ) from None

    async def _remove_groups(self, container_id: str) -> None:
        """Removes the container's cgroups. Kills processes in them that no pid file names."""
        try:
            is_gone = await cgroups.kill_and_remove(cgroups.hierarchies(), self._parent(container_id), container_id)
        except OSError as error:
            raise InternalError(f"the cgroup of container {container_id} cannot be removed: {error}") from error
        if not is_gone:
            raise InternalError(f"the cgroup of container {container_id} stays busy; its processes do not end")

    async def clear(self) -> None:
        """See `Runtime`. Retries, because a group stays busy for a moment after its last monitor exited."""
        roots = self._roots[ContainerOwner.TASK]
        # The node has removed its own limit by now. The operator's must stay, and so must its group.
        is_limited = ParentMemory(cgroups.hierarchies(), roots.cgroup).limit() is not None
        for wait in _BUSY_PARENT.delays(random.Random()):
            try:
                if is_limited or cgroups.remove_parent(cgroups.hierarchies(), roots.cgroup):
                    break
            except OSError as error:
                raise InternalError(f"the cgroup {roots.cgroup} cannot be removed: {error}") from error
            await asyncio.sleep(wait)
        else:
            log.warning("the cgroup %s stays: something that is not ours is in it", roots.cgroup)
        for directory in (roots.run, roots.runtime):
            with contextlib.suppress(OSError):  # missing or not empty
                directory.rmdir()


def _place_monitor(cgroup_parent: str, pid: int) -> None:
    try:
        cgroups.move_monitor(cgroups.hierarchies(), cgroup_parent, pid)
    except OSError as error:
        log.warning("the monitor stays in the agent's cgroup and exits with it: %s", error)


def _prepare_access(access: HostAccess, files: MonitorFiles) -> None:
    if access.ipc_mode == "shareable":
        files.shared_memory.mkdir()
        mounting.mount_shared_memory(files.shared_memory, access.shm_bytes or SHARED_MEMORY_BYTES)
    if access.pid_mode:
        files.without_namespace.touch()


def _remove_tree(directory: Path) -> None:
    """Removes a directory if it exists. Raises InternalError if something cannot be removed."""
    try:
        shutil.rmtree(directory)
    except FileNotFoundError:
        return
    except OSError as error:
        raise InternalError(f"{directory} cannot be removed: {error}") from error


def _disk_error(error: OSError, place: Path) -> SwarmError:
    refused = InternalError(f"the container's files cannot be written: {error}")
    return disk_error(error, error.filename or place, refused)
