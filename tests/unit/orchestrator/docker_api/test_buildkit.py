"""Builds of clients that speak BuildKit's protocol. The node is a fake that builds nothing."""

from __future__ import annotations

import base64
import io
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from swarm.buildkit.control_pb2 import StatusResponse
from swarm.errors import InternalError
from swarm.http.server import HttpServer
from swarm.v1.node_pb2 import BuildRequest, ImageProgress

from orchestrator.docker_api.apis import LIMITS
from orchestrator.docker_api.buildkit import endpoints
from orchestrator.docker_api.node import build
from orchestrator.docker_api.remote import Managers
from orchestrator.docker_api.router import DockerApi
from tests.unit.orchestrator.docker_api.buildkit_client import Client, Files

IMAGE = "sha256:" + "a" * 64
INSTRUCTIONS = b"FROM r.example/base\nRUN --mount=type=secret,id=key --mount=type=secret,id=other x\n"


class Images:
    def __init__(self) -> None:
        self.options = BuildRequest.Options()
        self.context: dict[str, tarfile.TarInfo] = {}
        self.contents: dict[str, bytes] = {}

    async def Build(self, requests: AsyncIterator[BuildRequest]) -> AsyncIterator[ImageProgress]:
        self.options = (await anext(requests)).options
        archive = b"".join([request.context async for request in requests])
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            for member in tar:
                self.context[member.name] = member
                if content := tar.extractfile(member) if member.isfile() else None:
                    self.contents[member.name] = content.read()
        yield ImageProgress(line="STEP 1/2: FROM r.example/base")
        yield ImageProgress(line="STEP 2/2: RUN x")
        yield ImageProgress(line="said")
        if self.options.target == "broken":
            raise InternalError("the step `RUN x` failed: exit status 3")
        yield ImageProgress(image_id=IMAGE)


@pytest.fixture
async def images(tmp_path: Path) -> AsyncIterator[Images]:
    """What the node got. Its API listens at `tmp_path / "api"`."""
    images = Images()
    node: Any = SimpleNamespace(images=images)
    api = DockerApi([endpoints.routes, build.routes], Managers(lambda: []), node)
    server = HttpServer(api.answer, LIMITS)
    await server.start_unix(tmp_path / "api")
    yield images
    await server.stop()


def client(tmp_path: Path, context: dict[str, bytes | str], **others: bytes) -> Client:
    instructions: dict[str, bytes | str] = {"Dockerfile": INSTRUCTIONS}
    return Client(tmp_path / "api", Files({"context": context, "dockerfile": {**instructions, **others}}))


async def test_a_client_builds_an_image(images: Images, tmp_path: Path) -> None:
    context = {"a": b"first", "b/": b"", "b/c": b"x" * 5_000_000, "d": b"last", "empty": b"", "ä": "b/c", "z": b"end"}
    done = await client(tmp_path, context).build(
        names="web:1,docker.io/library/web:2", target="x", **{"build-arg_A": "1", "label_l": "m", "no-cache": ""}
    )
    assert done.response == {
        "containerimage.digest": IMAGE,
        "containerimage.config.digest": IMAGE,
        "image.name": "web:1,docker.io/library/web:2",
    }
    assert [step.partition("] ")[2] or step for step in done.steps] == [
        "load build definition from Dockerfile",
        "load build context",
        "FROM r.example/base",
        "RUN x",
    ]
    assert b"said\n" in [log.msg for update in done.updates for log in update.logs]
    options = images.options
    assert (list(options.tags), options.target, options.no_cache) == (["web:1", "web:2"], "x", True)
    assert (dict(options.build_args), dict(options.labels)) == ({"A": "1"}, {"l": "m"})
    assert options.instructions == INSTRUCTIONS
    assert images.contents == {path: content for path, content in context.items() if path not in ("b/", "ä")}
    assert images.context["ä"].linkname == "b/c" and images.context["b"].isdir()
    assert (images.context["a"].mode, images.context["a"].mtime) == (0o640, 7)


async def test_the_client_gives_secrets_and_credentials_and_leaves_out_ignored_files(
    images: Images, tmp_path: Path
) -> None:
    asking = client(tmp_path, {".dockerignore": b"# no\n/tmp/\nlog\n", "log": b"x", "ö": b"y"})
    await asking.build()
    assert dict(images.options.secrets) == {"key": b"hidden"}
    assert [(login.name, login.username) for login in images.options.logins] == [("r.example", "me")]
    assert "log" not in images.context
    assert asking.files.asked[-1]["exclude-patterns"] == ["tmp", "log"]
    asking = client(tmp_path, {".dockerignore": b"log"}, **{"Dockerfile.dockerignore": "ö".encode()})
    await asking.build()
    assert asking.files.asked[-1]["exclude-patterns"] == ["%C3%B6"]
    assert asking.files.asked[-1]["exclude-patterns-encoded"] == ["1"]


async def test_a_build_can_start_from_the_result_of_another(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {})
    await asking.build("first")
    await asking.build("second", **{"context_base": "input:first"})
    assert dict(images.options.images) == {"base": IMAGE.removeprefix("sha256:")}


async def test_older_clients_ask_for_the_build_with_http(images: Images, tmp_path: Path) -> None:
    *steps, last = await client(tmp_path, {"a": b"x"}).build_as_before(
        t="web", buildargs='{"A": "1", "B": null}', extrahosts="a:10.0.0.1", nocache="1"
    )
    assert last == {"id": "moby.image.id", "aux": {"ID": IMAGE}}
    shown = StatusResponse.FromString(base64.b64decode(steps[-1]["aux"])).vertexes[0]
    assert (shown.name, shown.HasField("completed")) == ("[2/2] RUN x", True)
    options = images.options
    assert (list(options.tags), dict(options.build_args), options.no_cache) == (["web"], {"A": "1"}, True)
    assert list(options.hosts) == ["a:10.0.0.1"]
    (refusal,) = await client(tmp_path, {}).build_as_before(remote="upload-request")
    assert "builds directories only" in refusal["message"]
    *_, refusal = await client(tmp_path, {}).build_as_before(outputs='[{"Type": "local"}]')
    assert "as `local`" in refusal["error"]


async def test_a_failed_step_shows_its_output_and_fails_the_build(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {})
    with pytest.raises(grpc.aio.AioRpcError, match="the step `RUN x` failed: exit status 3") as failed:
        await asking.build(target="broken")
    assert failed.value.code() == grpc.StatusCode.UNKNOWN, "clients then exit with 1"
    last = asking.updates[-1].vertexes[0]
    assert (last.name, last.error) == ("[2/2] RUN x", "the step `RUN x` failed: exit status 3")


async def test_nothing_is_built_from_half_of_the_files(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {"a": b"longer than six"})
    asking.files.cut_short = True
    with pytest.raises(grpc.aio.AioRpcError, match="a file changed while the client sent it; build again"):
        await asking.build()


async def test_a_missing_file_with_instructions(images: Images, tmp_path: Path) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="Other does not exist"):
        await client(tmp_path, {}).build(filename="Other")
