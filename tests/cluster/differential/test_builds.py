"""`swarmctl image build` and `docker build` get the same flags, and must produce the same files and configuration."""

import asyncio
import os
import re
import shutil
import socket
import subprocess
import tempfile
import textwrap
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from swarm.host.mount_table import mount_points
from swarm.rpc.servers import RpcServer
from swarm.v1.node_pb2_grpc import add_ImagesServicer_to_server

from agent.host import mounting
from agent.images.store import BuildahImages
from agent.services.images import ImagesService
from orchestrator.client.labs import NODE_SOCKET
from tests.support import docker26
from tests.support.image_archives import save
from tests.support.images.registry import Authority
from tests.support.lab import SWARMCTL
from tests.support.like_docker.builds.cases import CASES, Case
from tests.support.like_docker.builds.inputs import write_context, write_images
from tests.support.like_docker.builds.saved import Image, read_images

# Our history is that of later versions, which changed these parts.
_CHANGED_SINCE = re.compile(
    r"(?<=^RUN) \|.*?(?= /bin/sh)|(?<=^ARG).*|(?<=^EXPOSE).*|(?<=^HEALTHCHECK).*| --(chown|chmod)=\S+"
)


class Node:
    """The images of a node, on a local socket. Its registry is a closed port."""

    def __init__(self, directory: Path, registry: str) -> None:
        self.directory, self.registry = directory, registry
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self.call(self._start())

    async def _start(self) -> None:
        state, tls = self.directory / "state", Authority().issue(self.directory / "certificates")
        self.images = BuildahImages(state, self.directory / "run", tls, self.registry)
        self._server = RpcServer()
        add_ImagesServicer_to_server(ImagesService(self.images, state, dict), self._server.server)
        self._server.listen_unix(self.directory / NODE_SOCKET)
        await self._server.start()

    def call(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(300)

    def run(self, *words: str, cwd: Path) -> subprocess.CompletedProcess[bytes]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
        environment["SWARM_HOST"] = f"unix://{self.directory}"
        return subprocess.run(
            [SWARMCTL, *words], cwd=cwd, env=environment, capture_output=True, timeout=300, check=False
        )

    def stop(self) -> None:
        self.call(self._server.stop())
        self._loop.call_soon_threadsafe(self._loop.stop)


@pytest.fixture(scope="module")
def base_images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("differential") / "images.tar"
    write_images(path)
    return path


@pytest.fixture(scope="module")
def docker(base_images: Path) -> Iterator[docker26.Client]:
    with docker26.daemon() as client:
        client("load", "--input", base_images)
        yield client


@pytest.fixture(scope="module")
def node(base_images: Path) -> Iterator[Node]:
    directory = Path(tempfile.mkdtemp(prefix="swdiff-"))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        running = Node(directory, f"127.0.0.1:{closed.getsockname()[1]}")
        try:
            running.call(running.images.load(base_images))
            yield running
        finally:
            running.stop()
            for point in sorted(mount_points(directory), reverse=True):
                mounting.unmount(point)
            shutil.rmtree(directory)


def _arguments(name: str, case: Case, text: str, file: Path) -> list[str]:
    text = textwrap.dedent(text).removeprefix("\n")
    file.write_text(text if re.search(r"(?im)^\ufeff?FROM ", text) else f"FROM base:1\n{text}")
    return ["--tag", f"{name}:1", "--file", str(file), *case.flags.split(), "."]


def _history(image: Image) -> list[str]:
    return [_CHANGED_SINCE.sub("", line) for line in image.history]


@pytest.mark.parametrize("name", CASES)
def test_the_image_equals_dockers(name: str, node: Node, docker: docker26.Client, tmp_path: Path) -> None:
    case, context = CASES[name], tmp_path / "context"
    write_context(context)
    if case.ignore:
        (context / ".dockerignore").write_text(case.ignore)
    for_docker = _arguments(name, case, case.older or case.text, tmp_path / "Dockerfile.26")
    for_us = _arguments(name, case, case.text, tmp_path / "Dockerfile")
    with ThreadPoolExecutor() as pool:
        building = pool.submit(docker.run, "build", *for_docker, cwd=context)
        here, there = node.run("image", "build", "--no-push", *for_us, cwd=context), building.result()
    assert bool(there.returncode) == bool(case.error), there.stderr.decode()
    assert bool(here.returncode) == bool(case.error), here.stderr.decode()
    if case.error:
        assert re.search(rf"Dockerfile:\d+: .*{case.error}", here.stderr.decode())
        return

    docker("save", "--output", tmp_path / "theirs.tar", f"{name}:1")
    node.call(save(node.images, [f"{name}:1"], tmp_path / "ours.tar"))
    ours, theirs = (read_images(tmp_path / f"{whose}.tar")[f"{name}:1"] for whose in ("ours", "theirs"))
    paths = sorted(path for path in ours.files | theirs.files if ours.files.get(path) != theirs.files.get(path))
    assert not paths, "\n".join(
        f"{path}: here {ours.files.get(path)}, Docker {theirs.files.get(path)}" for path in paths
    )
    assert ours.config == theirs.config
    assert case.older or _history(ours) == _history(theirs)
