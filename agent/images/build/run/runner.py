"""Gives a `RUN` step its network, mounts and environment, and runs it."""

import os
import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, InternalError, InvalidArgument, PermissionDenied
from swarm.host.labs import proxy_in_lab
from swarm.v1.types_pb2 import DnsConfig

from agent.images.build import graph
from agent.images.build.platforms import can_run
from agent.images.build.progress import StepReport
from agent.images.build.run.containers import StepContainers, in_memory
from agent.images.build.run.mounts import RunMounts
from agent.images.build.run.network import NAMESERVER, BuildNetworks
from agent.images.build.run.settings import StepSettings
from agent.images.build.snapshots import BuildWorkspace
from agent.images.interface import HOST_NETWORK
from agent.network.dns.host_files import on_host
from agent.network.dns.records import hosts_file
from agent.runtime.interface import BindMount, ContainerSettings, TmpfsMount
from agent.runtime.order import Rank

_KILLED = 137
_LONGEST_COMMAND = 500  # characters in an error message


class Runner:
    """Runs the steps of one build. `resources` ends with the build."""

    def __init__(
        self,
        settings: StepSettings,
        workspace: BuildWorkspace,
        mounts: RunMounts,
        *,
        containers: StepContainers,
        networks: BuildNetworks,
        resources: AsyncExitStack,
    ) -> None:
        self.settings = settings
        self._workspace = workspace
        self._mounts = mounts
        self._containers = containers
        self._networks = networks
        self._resources = resources
        self._idle_networks: list[Path] = []

    async def run(self, run: graph.Run, root: Path, digests: Mapping[graph.Mount, str], report: StepReport) -> None:
        """Executes a RUN step in `root`.

        `digests`: see `RunMounts.prepare`. Raises SwarmError, also if the command fails, and OSError."""
        if any("\0" in text for text in (*run.arguments, *run.environment, *run.proxies)):
            raise InvalidArgument("the command or one of its variables contains a zero byte")
        async with AsyncExitStack() as stack:
            memory = await stack.enter_async_context(in_memory(self._workspace.new_directory()))
            mounts, variables = await self._mounts.prepare(run, digests, memory, stack)
            namespace = await stack.enter_async_context(self._network(run))
            mounts += self._etc_files(memory, run, namespace)
            if self.settings.shm_bytes:
                mounts.append(TmpfsMount("/dev/shm", self.settings.shm_bytes))
            given = dict(pair.partition("=")[::2] for pair in (*run.environment, *run.proxies)) | variables
            environment = proxy_in_lab() | given
            settings = ContainerSettings(
                id=f"build-{self._workspace.directory.name}-{secrets.token_hex(4)}",
                rootfs=root.absolute(),
                arguments=run.arguments,
                environment=tuple(f"{name}={value}" for name, value in environment.items()),
                directory=run.directory,
                user=run.user,
                hostname=run.hostname,
                network_namespace=namespace,
                log_path=Path(os.devnull),
                mounts=tuple(sorted(mounts, key=lambda mount: len(Path(mount.target).parts))),
                memory_bytes=self.settings.memory_bytes,
                swap_bytes=self.settings.swap_bytes,
                pids=self.settings.limits.pids,
                team_limits=("pids", "memory") if self.settings.limits.cache else (),
                default_limits=self.settings.default_limits,
                access=self.settings.cpu_limits,
                ulimits=self.settings.ulimits,
                capabilities_drop=self.settings.capabilities_drop,
                rank=Rank.BUILD,
            )
            code = await self._containers.run(settings, memory.absolute(), report, offline=run.network == "none")
        if code:
            raise self._failure(run, code)

    @asynccontextmanager
    async def _network(self, run: graph.Run) -> AsyncIterator[Path | None]:
        """Yields the namespace to join, if there is one. Steps that run at the same time may listen on the same port."""
        chosen = self.settings.network
        if run.network == "host" and chosen != HOST_NETWORK:
            raise PermissionDenied("RUN --network=host needs a build with --network host")
        if run.network == "none" or chosen == HOST_NETWORK:
            yield None
        elif chosen is not None:
            yield chosen
        else:
            if self._idle_networks:
                own = self._idle_networks.pop()
            else:
                opening = self._networks.open(self._workspace.new_directory(), self.settings.limits.egress)
                own = await self._resources.enter_async_context(opening)
            yield own
            self._idle_networks.append(own)

    def _etc_files(self, memory: Path, run: graph.Run, namespace: Path | None) -> list[BindMount]:
        hosts, resolv_conf = hosts_file(run.hostname, ("127.0.0.1",), self.settings.hosts), f"nameserver {NAMESERVER}\n"
        if namespace is None and run.network != "none":
            of_host = on_host(run.hostname, (*self.settings.hosts, f"127.0.0.1 {run.hostname}"), DnsConfig())
            hosts, resolv_conf = of_host.hosts, of_host.resolv_conf
        mounts = []
        for name, text in (("hosts", hosts), ("resolv.conf", resolv_conf)):
            (memory / name).write_text(text)
            (memory / name).chmod(0o644)
            if not any(mount.target == f"/etc/{name}" for mount in run.mounts):
                mounts.append(BindMount(memory.absolute() / name, f"/etc/{name}", read_only=True, recursive=False))
        return mounts

    def _failure(self, run: graph.Run, code: int) -> Exception:
        """The error for a step that exited with this code.

        It has none of the step's output, because that may contain secrets, and errors are logged."""
        command = " ".join(run.arguments)
        command = command if len(command) <= _LONGEST_COMMAND else f"{command[:_LONGEST_COMMAND]}…"
        text = f'the command "{command}" failed with exit code {code}'
        if not can_run(run.platform):
            return FailedPrecondition(
                f"{text}; this node cannot run programs for {run.platform}: build on a node of that platform, "
                "install qemu-user-static, or cross-compile in a stage with FROM --platform=$BUILDPLATFORM"
            )
        if code == _KILLED and self.settings.memory_bytes:
            limit = "--memory or the team's limit" if self.settings.limits.cache else "--memory"
            text += f"; it may have needed more memory than {limit} allows, or than the node had free"
        elif code == _KILLED:
            text += "; it may have needed more memory than the node had free"
        return InternalError(text)
