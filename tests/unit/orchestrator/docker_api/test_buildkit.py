"""Builds of Docker's clients. The node is a fake that asks for things and builds nothing."""

import asyncio
import base64
import json
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.buildkit.control_pb2 import StatusResponse
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.server import HttpServer
from swarm.v1.builds_pb2 import (
    BuildInput,
    BuildOptions,
    BuildOutput,
    BuildResult,
    FileEntry,
    ListFiles,
    ReadFiles,
    StepProgress,
)

from orchestrator.docker_api.apis import LIMITS
from orchestrator.docker_api.buildkit import endpoints, tunnels
from orchestrator.docker_api.node import build
from orchestrator.docker_api.remote import RemoteManagers
from orchestrator.docker_api.router import DockerApi
from tests.support.docker_api.buildkit_client import Client, Files
from tests.support.docker_api.calls import api_with, document

IMAGE = "sha256:" + "a" * 64
DOCKERFILE = b"FROM r.example/base\nRUN x\n"
FAILURE = 'Dockerfile:2: the command "x" failed with exit code 3'


class Images:
    """Reads all files of the main context, and makes the requests in `asks`. The target chooses how a build ends."""

    def __init__(self) -> None:
        self.builds: list[BuildOptions] = []
        self.patterns = [b"."]
        self.asks: list[dict[str, str]] = []
        self.responses: list[list[BuildInput]] = []
        self.entries: dict[str, FileEntry] = {}
        self.contents: dict[str, bytes] = {}
        self.waiting, self.ended = asyncio.Event(), asyncio.Event()

    async def Solve(self, inputs: AsyncIterator[BuildInput]) -> AsyncIterator[BuildOutput]:
        async def response() -> list[BuildInput]:
            parts = []
            while not (part := await anext(inputs)).end:
                if part.error:
                    raise FailedPrecondition(part.error)
                parts.append(part)
            return parts

        options = (await anext(inputs)).options
        self.builds.append(options)
        self.inputs = inputs
        if options.contexts[""].startswith("client:"):
            yield BuildOutput(channel=1, list_files=ListFiles(patterns=self.patterns))
            entries = [entry for part in await response() for entry in part.files.entries]
            self.entries = {entry.path.decode(): entry for entry in entries}
            regular = [position for position, entry in enumerate(entries) if stat.S_ISREG(entry.mode)]
            yield BuildOutput(channel=1, read_files=ReadFiles(files=regular))
            parts = [part for message in await response() for part in message.contents.parts]
            for position in regular:
                self.contents[entries[position].path.decode()] = b"".join(p.data for p in parts if p.file == position)
            yield BuildOutput(channel=1, close=True)
        for channel, request in enumerate(self.asks, 2):
            yield BuildOutput(channel=channel, **request)
            self.responses.append(await response())
        yield BuildOutput(step=StepProgress(number=1, title="[2/2] RUN x", output=b"said\n"))
        if options.target == "endless":
            self.waiting.set()
            try:
                await asyncio.Future()
            finally:
                self.ended.set()
        if options.target == "broken":
            yield BuildOutput(step=StepProgress(number=1, state=StepProgress.STATE_FAILED, error=FAILURE))
            raise InternalError(FAILURE)
        yield BuildOutput(step=StepProgress(number=1, state=StepProgress.STATE_DONE))
        yield BuildOutput(result=BuildResult(image_id=IMAGE if options.output == BuildOptions.OUTPUT_IMAGE else ""))


@pytest.fixture
async def images(tmp_path: Path) -> AsyncIterator[Images]:
    """What the node got. Its API listens at `tmp_path / "api"`."""
    images = Images()
    node: Any = SimpleNamespace(images=images)
    api = DockerApi([endpoints.routes, build.routes], RemoteManagers(lambda: []), node)
    server = HttpServer(api.answer, LIMITS)
    await server.start_unix(tmp_path / "api")
    yield images
    await server.stop()


def client(tmp_path: Path, context: dict[str, bytes | str], **others: bytes | str) -> Client:
    return Client(tmp_path / "api", Files({"context": context, "dockerfile": {"Dockerfile": DOCKERFILE, **others}}))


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
    assert done.steps == ["[internal] load build definition from Dockerfile", "[2/2] RUN x"]
    assert b"said\n" in [log.msg for update in done.updates for log in update.logs]
    (options,) = images.builds
    assert (list(options.tags), options.target, options.no_cache) == (["web:1", "web:2"], "x", True)
    assert (dict(options.build_args), dict(options.labels)) == ({"A": "1"}, {"l": "m"})
    assert options.dockerfile == DOCKERFILE
    assert images.contents == {path: content for path, content in context.items() if path not in ("b/", "ä")}
    assert images.entries["ä"].link == b"b/c" and stat.S_ISDIR(images.entries["b"].mode)
    assert (images.entries["a"].mode, images.entries["a"].modified_ns) == (stat.S_IFREG | 0o640, 7 * 10**9)


async def test_many_small_files_arrive_whole(images: Images, tmp_path: Path) -> None:
    context: dict[str, bytes | str] = {str(number): b"%d" % number for number in range(2 * tunnels.PROMPT_PIECES)}
    await client(tmp_path, context).build()
    assert images.contents == context


async def test_a_connection_that_stays_silent_gets_no_server() -> None:
    silent: Any = SimpleNamespace(read=lambda: asyncio.sleep(0, b""))
    servers: list[grpc.aio.Server] = []
    await tunnels.serve(silent, servers.append)
    assert not servers


async def test_only_requested_files_are_read_and_they_may_grow(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {"main": b"code", "server.log": b"line"})
    images.patterns, asking.files.changed = [b"/main"], {"main": b"more code"}
    await asking.build()
    assert images.contents == {"main": b"more code"}
    assert asking.files.read == ["Dockerfile", "main"]
    assert len(asking.files.asked) == 3, "the Dockerfile, the ignore file, and the context"


async def test_a_file_that_the_client_cannot_read_fails_the_build(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {"key": b"of root"})
    asking.files.changed = {"key": b""}
    with pytest.raises(grpc.aio.AioRpcError, match="the client cannot read key"):
        await asking.build()


async def test_the_client_gives_secrets_and_credentials(images: Images, tmp_path: Path) -> None:
    images.asks = [{"get_secret": "key"}, {"get_login": "r.example"}]
    images.asks += [{"get_secret": "other"}, {"get_login": "other.example"}, {"connect_ssh": "default"}]
    await client(tmp_path, {}).build()
    (secret,), (login,), *missing = images.responses
    assert (secret.data, login.login.name, login.login.username) == (b"hidden", "r.example", "me")
    assert missing == [[], [], []]


async def test_the_client_leaves_out_ignored_files(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {".dockerignore": b"# no\n/tmp/\nlog\n", "log": b"x", "ö": b"y"})
    await asking.build()
    assert "log" not in images.entries
    assert asking.files.asked[-1]["exclude-patterns"] == ["tmp", "log"]
    asking = client(tmp_path, {".dockerignore": b"log"}, **{"Dockerfile.dockerignore": "ö".encode()})
    await asking.build()
    assert asking.files.asked[-1]["exclude-patterns"] == ["%C3%B6"]
    assert asking.files.asked[-1]["exclude-patterns-encoded"] == ["1"]


async def test_a_result_is_stored_only_if_another_build_starts_from_it(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {})
    async with asking.connected():
        assert (await asking.build("first", exporter="", **{"no-cache": ""})).response == {}
        await asking.build("second", **{"context_base": "input:first"})
    first, stored, second = images.builds
    assert (first.output, first.no_cache) == (BuildOptions.OUTPUT_NONE, True)
    assert (stored.output, stored.no_cache, list(stored.tags)) == (BuildOptions.OUTPUT_IMAGE, False, [])
    assert second.contexts["base"] == f"docker-image://{IMAGE}"


async def test_older_clients_ask_for_the_build_with_http(images: Images, tmp_path: Path) -> None:
    *steps, last = await client(tmp_path, {"a": b"x"}).build_as_before(
        t="web", buildargs='{"A": "1", "B": null}', extrahosts="a:10.0.0.1", nocache="1"
    )
    assert last == {"id": "moby.image.id", "aux": {"ID": IMAGE}}
    shown = StatusResponse.FromString(base64.b64decode(steps[-1]["aux"])).vertexes[0]
    assert (shown.name, shown.HasField("completed")) == ("[2/2] RUN x", True)
    (options,) = images.builds
    assert (list(options.tags), dict(options.build_args), options.no_cache) == (["web"], {"A": "1"}, True)
    assert list(options.hosts) == ["a:10.0.0.1"]
    (refusal,) = await client(tmp_path, {}).build_as_before(remote="upload-request")
    assert "cannot send an archive" in refusal["message"]
    *_, refusal = await client(tmp_path, {}).build_as_before(outputs='[{"Type": "oci"}]')
    assert "as `oci`" in refusal["error"]


async def test_a_failed_step_shows_its_output_and_fails_the_build(images: Images, tmp_path: Path) -> None:
    asking = client(tmp_path, {})
    with pytest.raises(grpc.aio.AioRpcError, match=FAILURE) as failed:
        await asking.build(target="broken")
    assert failed.value.code() == grpc.StatusCode.UNKNOWN, "clients then exit with 1"
    last = [step for update in asking.updates for step in update.vertexes][-1]
    assert (last.name, last.error) == ("[2/2] RUN x", FAILURE)
    async with asyncio.timeout(30):
        assert [message async for message in images.inputs] == [], "nothing waits for further input"


async def test_a_build_ends_when_its_client_goes(images: Images, tmp_path: Path) -> None:
    building = asyncio.create_task(client(tmp_path, {}).build(target="endless"))
    async with asyncio.timeout(30):
        await images.waiting.wait()
        await cancel_and_wait(building)
        await images.ended.wait()
    assert building.cancelled()


async def test_a_missing_dockerfile(images: Images, tmp_path: Path) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="Other does not exist"):
        await client(tmp_path, {}).build(filename="Other")
    with pytest.raises(grpc.aio.AioRpcError, match="Loop does not exist"):
        await client(tmp_path, {}, Loop="Loop").build(filename="Loop")


async def classic(images: Images, headers: dict[str, str] | None = None, **query: str) -> list[dict[str, Any]]:
    api = api_with(build.routes, SimpleNamespace(images=images))
    body = (await document(api, "POST", "/build", "the archive", headers, **query)).body
    assert not isinstance(body, bytes)
    return [json.loads(line) async for part in body for line in part.splitlines()]


async def test_the_classic_builder_sends_its_archive_and_its_logins() -> None:
    images = Images()
    images.asks = [{"read_archive": ""}, {"get_login": "docker.io"}, {"get_login": "r.example"}, {"get_secret": "a"}]
    logins = json.dumps({"https://index.docker.io/v1/": {"username": "me", "password": "mine"}}).encode()
    assert await classic(images, {"x-registry-config": base64.urlsafe_b64encode(logins).decode()}, t="web") == [
        *({"stream": text} for text in ("Step 2/2 : RUN x\n", "said\n", " ---> aaaaaaaaaaaa\n")),
        {"aux": {"ID": IMAGE}},
        *({"stream": text} for text in ("Successfully built aaaaaaaaaaaa\n", "Successfully tagged web:latest\n")),
    ]
    (archive,), (login,), *missing = images.responses
    assert (archive.data, login.login.username, missing) == (b'"the archive"', "me", [[], []])
    assert dict(images.builds[0].contexts) == {"": "archive:"}


async def test_a_quiet_classic_build_shows_output_only_if_it_fails() -> None:
    images = Images()
    assert await classic(images, q="1", remote="git@example.com:app.git") == [{"stream": f"{IMAGE}\n"}]
    assert dict(images.builds[0].contexts) == {"": "git@example.com:app.git"}
    *_, output, failure = await classic(images, q="1", target="broken")
    assert (output, failure["errorDetail"]["code"]) == ({"stream": "said\n"}, 3)
