"""Nodes with real image stores that fetch layers from each other. They need root."""

import contextlib
import io
import json
import platform
import random
import tarfile
import uuid
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.identity.peers import TlsFiles
from swarm.images.documents import digest_of
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.specs.images.platforms import architecture_of
from swarm.v1.image_peers_pb2_grpc import add_ImageTrackerServicer_to_server
from swarm.v1.types_pb2 import NODE_ROLE_WORKER

from agent.images.peers.receiving import Download
from agent.images.peers.sending import contents
from agent.images.storage import layer_archives
from agent.images.storage.importing import ImageParts, add_image
from agent.images.store import BuildahImages
from agent.services.image_peers import ImagePeersService
from orchestrator.api.forwarding.channels import PeerChannels, agent_address
from orchestrator.api.images.tracker import TrackerService, agent_has_image
from tests.support.image_world import World
from tests.support.managers.certificates import TestAuthority

NATIVE = architecture_of(platform.machine())


def layer(files: dict[str, bytes | str]) -> bytes:
    """A text stands for a symbolic link."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            if isinstance(content, str):
                member.type, member.linkname = tarfile.SYMTYPE, content
            else:
                member.size = len(content)
            tar.addfile(member, io.BytesIO(content) if isinstance(content, bytes) else None)
    return archive.getvalue()


BASE = layer({"big": random.Random(0).randbytes(3 << 20), "gone": b"1", "caf\udce9": b"2", "long" * 50: b"3"})


TOP = layer({".wh.gone": b"", "link": "big", "version": b"one"})


OTHER = layer({"version": b"two"})


class Swarm:
    def __init__(self, base: Path, stack: contextlib.AsyncExitStack) -> None:
        self.base, self.stack = base, stack
        self.world, self.authority = World(), TestAuthority()
        self.servers: dict[str, RpcServer] = {}

    async def start(self) -> None:
        tls = self.authority.node("leader")
        self.channels = PeerChannels(lambda: tls)
        self.stack.push_async_callback(self.channels.close)
        has_image = partial(agent_has_image, self.channels.to_agent)
        tracker = TrackerService(lambda: self.world.snapshot, has_image, clock=SystemClock())
        server = RpcServer()
        add_ImageTrackerServicer_to_server(tracker, server.server)
        self.manager = f"127.0.0.1:{server.listen_tls('127.0.0.1:0', lambda: tls)}"
        await server.start()
        self.stack.push_async_callback(server.stop, 0)

    def store(self, name: str) -> BuildahImages:
        return BuildahImages(self.base / name / "state", self.base / name / "run", self.base / name / "tls")

    async def node(self, name: str, role=NODE_ROLE_WORKER) -> BuildahImages:
        material, tls = self.authority.node(name, role), TlsFiles(self.base / name / "tls")
        tls.write(material.key, material.certificate, material.ca)
        images = self.store(name)
        server = self.servers[name] = RpcServer()
        ImagePeersService(images.peers).register(server)
        self.world.add_node(name, port=server.listen_tls("127.0.0.1:0", tls.read), architecture=NATIVE, role=role)
        await self.stack.enter_async_context(images.peers.in_swarm(lambda: self.manager))
        await server.start()
        self.stack.push_async_callback(server.stop, 0)
        return images

    async def add(self, images: BuildahImages, name: str, *layers: bytes) -> str:
        archives = {digest_of(data): self.base / uuid.uuid4().hex for data in layers}
        for data in layers:
            archives[digest_of(data)].write_bytes(data)
        rootfs = {"type": "layers", "diff_ids": [digest_of(data) for data in layers]}
        config = {"architecture": NATIVE, "os": "linux", "config": {}, "rootfs": rootfs}
        return await add_image(
            images.storage, ImageParts(json.dumps(config).encode(), archives), [images.storage.reference(name)]
        )

    async def published(self, *holders: str) -> tuple[str, list[BuildahImages]]:
        stores = [await self.node(name) for name in holders]
        for images in stores:
            image_id = await self.add(images, "web:1", BASE, TOP)
        return self.world.publish("web:1", list(holders), len(BASE + TOP), **{NATIVE: image_id}), stores

    async def needing(self, name: str, digest: str) -> BuildahImages:
        images = await self.node(name)
        self.world.add_task(name, digest)
        return images

    async def download(self, images: BuildahImages, holder: str, digest: str, **options) -> Download:
        """Calls a holder without asking the tracker."""
        directory = self.base / uuid.uuid4().hex
        directory.mkdir()
        download = Download(digest, directory, await images.storage.intact_layers(), **options)
        address = agent_address(self.world.snapshot.nodes.get(holder))
        async with open_channel(address, images.peers.tls.read(), holder) as channel:
            await download.run(channel, patient=False)
        return download

    def leftovers(self, name: str) -> list[Path]:
        state = self.base / name / "state"
        return [*state.glob("images-temporary/*"), *state.glob("images/*-layers/*.tar-split.gz")]


@pytest.fixture
async def swarm(base: Path) -> AsyncIterator[Swarm]:
    async with contextlib.AsyncExitStack() as stack:
        made = Swarm(base, stack)
        await made.start()
        yield made


@pytest.fixture
def sending(monkeypatch: pytest.MonkeyPatch) -> dict[str, Callable]:
    """By the name of a node, a function that changes what it sends. It gets a diff id and the pieces of that layer."""
    filters: dict[str, Callable] = {}

    def filtered(real, layers, diff_id, *rest):
        yield from filters.get(layers.root.parts[-3], lambda _, pieces: pieces)(diff_id, real(layers, diff_id, *rest))

    monkeypatch.setattr(layer_archives, "read_layer", partial(filtered, layer_archives.read_layer))
    monkeypatch.setattr("agent.images.peers.sending.contents", partial(filtered, contents))
    return filters
