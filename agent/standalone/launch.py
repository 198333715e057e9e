"""What a standalone container adds to the engine's start sequence: local networks, ports and access to the host."""

import json
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import replace
from pathlib import Path

from swarm.specs.containers.restart_rules import ALWAYS, ON_FAILURE, UNLESS_STOPPED
from swarm.specs.networking.ports import exposed_ports
from swarm.v1.containers_pb2 import DeviceRequest, LocalContainer, LocalPort

from agent.containers import settings
from agent.containers.backends import Backends
from agent.containers.launch import Launch
from agent.host.layout import ContainerOwner
from agent.images.interface import Image
from agent.network.bridge.networks import StandaloneAttachment, StandaloneNetworks, wanted_endpoints
from agent.network.interface import ContainerNetwork
from agent.runtime.device_requests import requests_for
from agent.runtime.interface import ContainerSettings

SHARED = "container:"  # the prefix of a mode that names another container


class StandaloneLaunch(Launch):
    """Prepares one run of a standalone container.

    `attachment` has the addresses and ports of this run, once the network is connected."""

    owner = ContainerOwner.STANDALONE

    def __init__(self, record: LocalContainer, backends: Backends, networks: StandaloneNetworks) -> None:
        super().__init__(record.id, record.spec.task, backends)
        self._record, self._networks = record, networks
        self.image = Image(record.image_id, "", record.image, settings.image_config(record))
        self.is_brief = record.spec.auto_remove
        self.is_new = not record.rootfs
        self.is_automatic = False  # its restart policy starts it, and no user
        self.attachment = StandaloneAttachment(ContainerNetwork(None, "", "", ()), ())
        mode = record.spec.network_mode
        self._shared = mode.removeprefix(SHARED) if mode.startswith(SHARED) else ""  # whose network it uses
        if self._shared:
            self.paths = replace(self.paths, etc=backends.directories.etc(self._shared, self.owner))

    def hold_image(self) -> AbstractAsyncContextManager[Image]:
        return nullcontext(self.image)  # its root filesystem holds it

    def starts_by_itself(self) -> bool:
        return self._record.spec.restart.name in (ALWAYS, ON_FAILURE, UNLESS_STOPPED)

    def recreates_removed_paths(self) -> bool:
        return not self.is_automatic

    async def namespace(self) -> Path | None:
        if self._shared:
            return await self._networks.shared(self._shared)
        return None if self._record.spec.network_mode == "host" else await self._networks.reserve(self.id)

    async def connect(self) -> ContainerNetwork | None:
        if self._shared:
            return None
        record, container = self._record, self.spec.container
        self.attachment = await self._networks.attach(
            self.id,
            name=record.name,
            hostname=settings.hostname_of(self.id, container),
            endpoints=wanted_endpoints(record.spec),
            ports=list(published(record)),
            extra_hosts=tuple(container.hosts),
            dns=container.dns if container.HasField("dns") else None,
            sysctls=dict(container.sysctls),
            before=record.endpoints,
        )
        return self.attachment.network

    def device_requests(self) -> list[DeviceRequest]:
        return [*requests_for(self.spec.reservations.shared), *self._record.spec.host.device_requests]

    def completed(self, common: ContainerSettings) -> ContainerSettings:
        spec = self._record.spec
        size = spec.terminal_rows, spec.terminal_columns
        return replace(common, stdin=spec.stdin, stdin_once=spec.stdin_once, terminal_size=size, access=spec.host)


def published(record: LocalContainer) -> Iterator[LocalPort]:
    """The ports that the container opens on its host."""
    spec = record.spec
    yield from spec.ports
    if spec.publish_all:
        given = {(port.container_port, port.protocol or "tcp") for port in spec.ports}
        exposed = json.loads(record.image_config or b"{}").get("ExposedPorts") or {}
        for number, protocol in sorted(exposed_ports((*exposed, *spec.exposed)) - given):
            yield LocalPort(protocol=protocol, container_port=number)
