"""Creates the container of a task: pulls its image, and gives it the swarm's networks, volumes and secrets.

The base class `Launch` has the steps that tasks share with standalone containers. A *sidecar* joins the network of another
container, its *partner*. A *pod* is a task with its sidecars. A *placeholder* is a template such as `{{.Task.Slot}}`.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy
from dataclasses import replace
from functools import partial
from pathlib import Path

from swarm.basics.errors import InUse, SwarmError
from swarm.basics.names import HOST_GATEWAY, OWNER_LABEL, RAW_SOCKETS, STACK_LABEL
from swarm.specs.containers import devices
from swarm.specs.containers.secret_variables import secrets_of
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.networking.networks import partner_of
from swarm.specs.networking.ports import port_keys
from swarm.specs.storage.anonymous import keeps_anonymous_volumes
from swarm.specs.storage.roles import runs_database
from swarm.specs.storage.volumes import binds, is_directory, plugin_of
from swarm.specs.templates import Values, expand_container, expanded, has_placeholders, values_of
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import DeviceRequest, HostAccess

from agent.containers import host_files, settings
from agent.containers.host_paths import Loss
from agent.containers.launch import Launch
from agent.host.layout import ContainerOwner
from agent.images.interface import Image, ImageConfig
from agent.images.peers.acquisition import Undelivered, until_delivered
from agent.network.dns.host_files import on_host
from agent.network.interface import ContainerNetwork
from agent.runtime.device_requests import requests_for
from agent.runtime.interface import ContainerSettings
from agent.runtime.order import Rank
from agent.tasks import files, inheritance, sidecars
from agent.tasks.events import PrepareProgress
from agent.tasks.host import TaskHost
from agent.tasks.pods import pod_id
from agent.tasks.ranks import rank_of
from agent.volumes.plugins.protocol import PluginDown
from agent.volumes.project_quotas import limit_size
from agent.volumes.replication.generations import put_chosen_files_into_use
from agent.volumes.store import SHARED_PREFIX

NETWORK_TIMEOUT = 20.0  # seconds to wait for the node's networks
OBJECT_TIMEOUT = 20.0  # seconds to wait for an object from the managers
PLUGIN_TIMEOUT = 60.0  # seconds to wait for a volume plugin; then the scheduler may find a better node
PLUGIN_POLL = 1.0
PATH_POLL = 2.0


class TaskLaunch(Launch):
    """The steps that create a task's container, as far as they differ from those of a standalone container.

    `post` is called with each progress report. `find_partner` looks up the container whose network a sidecar joins."""

    owner = ContainerOwner.TASK
    missing_source = "create it there, or constrain the service to nodes that have it"
    missing_device = "constrain the service to nodes that have it"

    def __init__(
        self,
        task: types.Task,
        service: types.ServiceSpec,
        host: TaskHost,
        post: Callable[[PrepareProgress], None],
        find_partner: Callable[[str], sidecars.Partner | None],
    ) -> None:
        self._service = service
        self._task, self._host, self._post, self._find_partner = task, host, post, find_partner
        self._partner: sidecars.Partner | None = None
        super().__init__(task.id, self._expanded_spec(), host.backends)
        self.slot = host.starts
        self.masked_secrets = secrets_of(*containers_of(service.task))  # a task's steps share its log and its volumes
        self.anonymous = inheritance.AnonymousVolumeChoice()
        self._reported_loss: Loss | None = None
        if task.team_limits.copies_host_paths:
            self.paths = replace(self.paths, host_copies=self.paths.etc / "host-paths")  # is removed with `etc`

    def _report_progress(self, message: str, delay: str) -> None:
        self._post(PrepareProgress(message, delay))

    @asynccontextmanager
    async def hold_image(self) -> AsyncIterator[Image]:
        """Pulls the task's image from a node or a registry, and reports the progress.

        The image cannot be pruned until the `with` block ends."""
        container, images = self.spec.container, self.backends.images

        async def credentials() -> Iterable[types.LoginSpec]:
            found = await self._host.objects.find(types.ServiceLogins, self._task.service_id, OBJECT_TIMEOUT)
            return found.logins if found is not None else ()

        message = f"preparing image {container.image}"
        on_stall, held = partial(self._report_progress, message), AsyncExitStack()

        async def attempt() -> Image:
            await held.enter_async_context(images.holding())
            try:
                return await images.ensure(
                    container.image,
                    container.image_digest,
                    credentials,
                    on_stall,
                    own=container.image_in_swarm,
                    team=self._task.team_id,
                    on_progress=lambda text: self._report_progress(f"{message}: {text}", ""),
                )
            except Undelivered:
                await held.aclose()  # images can be pruned between two attempts
                raise

        self._report_progress(message, "")
        async with held:
            try:
                image = await until_delivered(attempt, on_stall)
            except SwarmError:
                self._host.counters.images["failed"] += 1
                raise
            self._host.counters.images["ok"] += 1
            yield image

    async def namespace(self) -> Path | None:
        """Creates the task's network namespace, and returns its path. Returns None if the task uses the host's network.

        For a sidecar, this pulls the image, waits for the partner, and returns the partner's namespace instead."""
        if settings.uses_host_network(self.spec):
            return None
        if name := partner_of(self.spec):
            async with self.hold_image():  # first, because the partner may exit during a long pull
                self._partner = await sidecars.wait_for_and_record_partner(
                    self.id, name, self._find_partner, self.backends, self._report_progress
                )
            self.spec = self._expanded_spec()
            if self._task.partner_id and not self.spec.container.hostname:
                self.spec.container.hostname = sidecars.hostname_of(self._partner, self.backends.directories)
            return self._partner.namespace
        return await self._host.data_plane.reserve(self.id)

    async def connect(self) -> ContainerNetwork:
        """Attaches the task to its networks, once this node has set them up. Raises InUse if one of its host ports is taken."""
        task, container, host = self._task, self.spec.container, self._host
        if self._partner is not None:
            return sidecars.network_of(self._partner, self.backends.directories)
        hostname = settings.hostname_of(task.id, container)
        address, extra_hosts = host.node().address, tuple(container.hosts)
        # Overlays have no IPv6, so the data plane fills in their gateway on a node with such an address.
        if ":" not in address or settings.uses_host_network(self.spec):
            extra_hosts = tuple(re.sub(rf"^{HOST_GATEWAY}\b", address, line) for line in extra_hosts)
        if settings.uses_host_network(self.spec):
            return await asyncio.to_thread(on_host, hostname, extra_hosts, container.dns)
        domains = {each.network: each.task_aliases[0] for each in self.spec.networks if each.task_aliases}
        extra_hosts += tuple(  # for `hostname -f`
            f"{each.address.partition('/')[0]} {hostname}.{domains[each.network_id]} {hostname}"
            for each in task.attachments
            if container.hostname and each.network_id in domains
        )
        await host.networks.wait_for_networks(frozenset(each.network_id for each in task.attachments), NETWORK_TIMEOUT)
        if task.team_limits.HasField("egress"):
            await host.networks.wait_for_egress_rules(task.id, NETWORK_TIMEOUT)
        if task.host_ports:
            conflicts = await host.data_plane.port_conflicts(set(port_keys(task.host_ports)))
            if conflicts:
                (protocol, number), process = next(iter(conflicts.items()))
                raise InUse(f"port {number}/{protocol} of this node is used by {process}; publish another port")
        return await host.data_plane.attach(
            task.id,
            tuple(task.attachments),
            hostname=hostname,
            stack=container.labels.get(STACK_LABEL, ""),
            extra_hosts=extra_hosts,
            dns=container.dns if container.HasField("dns") else None,
            sysctls=dict(container.sysctls) or None,
        )

    def completed(self, common: ContainerSettings) -> ContainerSettings:
        """Adds what only tasks have to the container's settings: the swarm's labels, host access, and the team's limits."""
        task = self._task
        labels = {
            "swarm.task": task.id,
            "swarm.service": task.service_name,
            "swarm.slot": str(task.slot),
            "swarm.node": task.node_id,
        }
        environment = (*common.environment, *devices.environment(task.resources))
        stdin = self.spec.one_off.stdin
        container = self.spec.container
        if container.privileged or container.host_pid or container.host_ipc:
            access = HostAccess(
                privileged=container.privileged,
                pid_mode="host" if container.host_pid else "",
                ipc_mode="host" if container.host_ipc else "",
            )
            common = replace(common, access=access)
        if task.team_id:
            common = replace(common, capabilities_drop=(*common.capabilities_drop, RAW_SOCKETS))
        common = replace(common, rank=rank_of(task))
        if common.rank is Rank.CLONE:
            common = replace(common, cpu_shares_nano=0, oom_score_adj=0)
        if task.team_limits.pids:
            common = replace(common, team_limits=("pids",))
        if task.team_limits.pids_by_default and not self._service.task.limits.pids:
            common = replace(common, default_limits=("pids",))
        return replace(common, environment=environment, labels=common.labels | labels, stdin=stdin, stdin_once=stdin)

    def device_requests(self) -> list[DeviceRequest]:
        """The requests for the devices that the scheduler assigned to the task."""
        return list(requests_for(self._task.resources))

    async def choose_volumes(self) -> None:
        """Decides which anonymous volumes of earlier tasks the container mounts in place of new ones."""
        volumes = settings.volumes_of(self.id, self.spec.container, self.image.config)
        if volumes and keeps_anonymous_volumes(self._service):
            store = self.backends.volumes
            await inheritance.reclaim_volumes_after_rollback(self._task, volumes, store)
            self.anonymous = await asyncio.to_thread(
                inheritance.choose_anonymous_volumes, self._task, volumes, self.paths.rootfs, store
            )
            self.paths = replace(self.paths, lasting=self.anonymous.names)

    async def provide_volume(self, volume: settings.VolumeMount, spec: types.VolumeSpec, content: Path | None) -> None:
        """Creates a volume if it is missing, with the options that the managers store for it.

        If the managers have chosen other contents for the volume, such as this node's replica after a failover, this first puts
        those contents into the volume's directory."""
        objects, volumes = self._host.objects, self.backends.volumes
        if volume.declared:
            spec = await self._fetch_volume_spec(volume)
        spec.labels.update(self.anonymous.labels.get(volume.name, {}))
        if plugin := plugin_of(spec):
            await self._wait_for_plugin(plugin, volume.name)
        if (known := objects.volume_named(volume.name)) is not None:  # it may have been declared after the service
            await put_chosen_files_into_use(volumes, known, self._task.node_id, self.backends.clock)
        if not binds(volume.options.spec):  # the mount may say that a declared volume is a cache
            await volumes.expected.discard(volume.name)
        await super().provide_volume(volume, spec, content)
        if self._task.team_id and volumes.is_directory(volume.name):
            await asyncio.to_thread(limit_size, volumes.path(volume.name), self._task.team_limits.volume_bytes)
        if terms := [each.version.term for each in self._task.supersedes if each.name == volume.name]:
            await asyncio.to_thread(volumes.history.supersede, volume.name, terms)
            volumes.swarm.changed()

    async def provide_host_path(self, subject: str, path: Path, target: str, *, create: bool = False) -> None:
        """Checks that the source of a bind mount exists, or creates it if `create` is set.

        First waits for each host directory in which an earlier task stored data, because its disk may not be mounted yet."""
        for each in self._task.expected_directories:
            expected = Path(expanded(each, self._placeholder_values()))
            while not await host_files.examined(subject, expected.is_dir, self.backends.mount_timeout):
                await self.wait_for_path(Loss(expected))
        await super().provide_host_path(subject, path, target, create=create)
        if self._reported_loss is not None:
            self._reported_loss = None
            self._report_progress("preparing", "")

    def runs_database(self) -> bool:
        return runs_database(self._task, self._service, self._task.expected.ports)

    def starts_by_itself(self) -> bool:
        return True

    async def wait_for_path(self, loss: Loss) -> None:
        """Reports that a host path with data is missing, and waits before the next check.

        The task waits and does not fail, because a replacement could start on another node, without the data."""
        if loss != self._reported_loss:
            self._reported_loss, problem = loss, loss.problem(self._host.node().hostname)
            self._post(PrepareProgress(problem, f"{problem}; {loss.advice}", cause=types.TASK_CAUSE_AWAITS_PATH))
        await self.backends.sleep(PATH_POLL)

    async def create_plugin_volumes(self) -> bool:
        """Creates the task's plugin volumes, but does not mount them. Returns whether the task has any."""
        specs = [
            await self._fetch_volume_spec(each)
            for each in settings.volumes_of(self.id, self.spec.container, ImageConfig())
        ]
        for spec in filter(plugin_of, specs):
            await self._wait_for_plugin(plugin_of(spec), spec.name)
            await self.backends.volumes.create(spec)
        return any(map(plugin_of, specs))

    def known_volume_specs(self) -> Iterator[types.VolumeSpec]:
        """Yields the specs of the task's volumes. Omits a volume whose options the managers store, but have not sent yet."""
        for volume in settings.volumes_of(self.id, self.spec.container, ImageConfig()):
            declared = self._host.objects.volume_named(volume.name)
            if not volume.declared:
                spec = deepcopy(volume.options.spec)
                spec.name = volume.name
                yield spec
            elif declared is not None and declared.id == volume.declared:
                yield declared.spec

    async def _fetch_volume_spec(self, volume: settings.VolumeMount) -> types.VolumeSpec:
        spec = deepcopy(volume.options.spec)
        if volume.declared:
            spec.CopyFrom((await self._host.objects.get(types.Volume, volume.declared, OBJECT_TIMEOUT)).spec)
            if is_directory(spec) and (owner := volume.options.spec.labels.get(OWNER_LABEL)):
                spec.labels[OWNER_LABEL] = spec.labels.get(OWNER_LABEL, owner)
        spec.name = volume.name
        return spec

    async def _wait_for_plugin(self, plugin: str, volume: str) -> None:
        """Waits until the volume's plugin responds. Raises PluginDown after PLUGIN_TIMEOUT."""
        message, reported = f"waiting for the plugin {plugin} to provide the volume {volume}", ""
        deadline = self.backends.clock.monotonic() + PLUGIN_TIMEOUT
        while True:
            try:
                await self.backends.volumes.plugins.drivers.require(plugin)
                break
            except PluginDown as error:
                if self.backends.clock.monotonic() > deadline:
                    raise
                if reported != str(error):
                    self._report_progress(message, reported := str(error))
            await self.backends.sleep(PLUGIN_POLL)
        self._report_progress(message, "")

    async def write_secrets(self) -> None:
        await files.write_secrets_and_configs(
            self.paths.files, self.spec.container, self._placeholder_values(), self._host.objects, self.masked_secrets
        )

    def _placeholder_values(self) -> Values:
        return values_of(self._task, self._service, self._host.node(), self._partner.task if self._partner else None)

    def _expanded_spec(self) -> types.TaskSpec:
        """The task spec with its placeholders expanded, and with names for the volumes that its pod shares.

        A task on the host's network also gets the host's name, unless its spec sets a hostname."""
        spec = deepcopy(self._service.task)
        container = spec.container
        if self._task.team_limits.pids and not spec.limits.pids:
            spec.limits.pids = self._task.team_limits.pids
        if has_placeholders(container):
            container.CopyFrom(expand_container(container, self._placeholder_values()))
        if settings.uses_host_network(spec) and not container.hostname:
            container.hostname = self._host.node().hostname
        container.hostname = container.hostname or self._task.hostname
        owner = self._task if self._partner is None else self._partner.task or types.Task(id=self._partner.id)
        for mount in container.mounts:
            if key := mount.volume.shared_as:
                mount.source = settings.anonymous_volume(pod_id(owner), SHARED_PREFIX + key)
        return spec
