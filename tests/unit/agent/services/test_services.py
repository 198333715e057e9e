"""Images and logs as the node serves them."""

import asyncio
import errno
import gzip
import io
import json
import os
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.rules.log_lines import Line, grep_filter
from swarm.rules.long_lines import PIECE_BYTES
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildInput, BuildOptions, BuildOutput, BuildResult
from swarm.v1.containers_pb2 import LocalContainer
from swarm.v1.node_pb2_grpc import NodeAgentStub
from swarm.v1.types_pb2 import LoginSpec

from agent.containers.events import EXITED, RUNNING
from agent.host.disk import scratch
from agent.host.layout import ContainerOwner
from agent.images import contexts
from agent.images.build.graph import MAIN_CONTEXT
from agent.images.build.transfer.kept import KeptContexts
from agent.services import archives
from agent.services.builds import ARCHIVE
from agent.services.images import ImagesService
from agent.services.logs import NodeAgentService, Searched, TaskLog, following, merged
from tests.support.agents.fakes import ONE_PERCENT_FREE, FakeHost, FakeImages
from tests.support.nesting import nest
from tests.support.small_console import Container, Host
from tests.support.waiting import idle


async def pieces(*items: Any) -> AsyncIterator[Any]:
    for item in items:
        yield item


async def collected(answers: AsyncIterator[Any]) -> list[Any]:
    return [answer async for answer in answers]


def tar_of(*members: tuple[str, bytes | str], more: dict[str, str] | None = None) -> bytes:
    """Bytes are contents, a string is what a symbolic link leads to. `more`: extended headers of each."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in members:
            member = tarfile.TarInfo(name)
            member.pax_headers = more or {}
            if isinstance(content, str):
                member.type, member.linkname = tarfile.SYMTYPE, content
                tar.addfile(member)
            else:
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def service(tmp_path: Path) -> tuple[ImagesService, FakeImages]:
    images = FakeImages()
    images.contexts = KeptContexts(tmp_path / "contexts")
    return ImagesService(images, tmp_path, lambda: {images.image.digest: 1, images.image.id: 1, "": 5}), images


async def build(serve: ImagesService, context: bytes, *logins: LoginSpec, **options: Any) -> BuildResult:
    """Builds as a client that sends the archive `context` in two pieces, and has these logins."""
    inputs = asyncio.Queue[BuildInput]()
    inputs.put_nowait(BuildInput(options=BuildOptions(contexts={MAIN_CONTEXT: ARCHIVE}, **options)))

    async def requests() -> AsyncIterator[BuildInput]:
        while True:
            yield await inputs.get()

    def response_to(output: BuildOutput) -> list[dict[str, Any]]:
        if output.HasField("get_login"):
            return [{"login": login} for login in logins if login.name == output.get_login]
        return [{"data": context[: len(context) // 2]}, {"data": context[len(context) // 2 :]}]

    async for output in serve.Solve(requests(), None):
        if output.WhichOneof("part") in ("read_archive", "get_login"):
            for part in (*response_to(output), {"end": True}):
                inputs.put_nowait(BuildInput(channel=output.channel, **part))
    return output.result


async def test_pruning_reports_what_it_removed_and_the_size(tmp_path: Path) -> None:
    serve, images = service(tmp_path)
    answer = await serve.Prune(node.PruneImagesRequest(all=True), None)
    assert images.calls == ["prune every=True"]
    assert [(image.id, list(image.names)) for image in answer.removed] == [("sha256:id", ["web"])]
    assert answer.reclaimed_bytes == 7


@pytest.mark.parametrize(("spared", "removed"), [("tier", 0), ("tier=web", 0), ("tier=db", 1)])
async def test_pruning_spares_images_with_a_label(tmp_path: Path, spared: str, removed: int) -> None:
    answer = await service(tmp_path)[0].Prune(node.PruneImagesRequest(without_labels=[spared]), None)
    assert len(answer.removed) == removed


async def test_an_image_is_shown_with_its_containers_and_gets_a_name(tmp_path: Path) -> None:
    serve, images = service(tmp_path)
    built = await serve.Inspect(node.InspectImageRequest(reference="built"), None)
    assert not built.image.digest, "no registry knows the digest of an image before its push"
    answer = await serve.Inspect(node.InspectImageRequest(reference="web"), None)
    assert (answer.image.id, answer.image.containers, answer.architecture, answer.os) == (
        "sha256:id",
        2,
        "amd64",
        "linux",
    )
    assert list(answer.layers) == ["sha256:l"] and json.loads(answer.config) == {"Cmd": ["sh"]}
    tagged = await serve.Tag(node.TagImageRequest(source="web", target="shop"), None)
    assert images.calls == ["tag web shop"]
    assert (tagged.image_id, tagged.reference) == ("sha256:id", "docker.io/library/shop:latest")


@pytest.mark.root
async def test_a_build_unpacks_its_context_builds_pushes_and_leaves_nothing(tmp_path: Path) -> None:
    serve, images = service(tmp_path)
    context = tar_of(("Containerfile", b"FROM scratch"), ("app/run", b"x"))
    result = await build(serve, context, tags=["web"], push=True)
    assert images.calls[0] == "build ['Containerfile', 'app'] ['web']" and "push web" in images.calls
    assert (result.image_id, result.digest) == (images.image.id, "sha256:in-the-registry")
    assert list((tmp_path / "uploads").iterdir()) == []


@pytest.mark.root
async def test_what_was_built_or_imported_is_pushed_with_the_users_own_login(tmp_path: Path) -> None:
    """Only the swarm's login counted, which should not be able to push."""
    serve, images = service(tmp_path)
    context, login = tar_of(("Containerfile", b"FROM scratch")), LoginSpec(name="docker.io", username="u", password="p")
    await build(serve, context, login, tags=["r/a"], push=True)
    await build(serve, context, tags=["s/a"], push=True)
    imported = node.ImportRequest.Options(reference="r/b", push=True, registry_auth="dTpw")
    await collected(serve.Import(pieces(node.ImportRequest(options=imported), node.ImportRequest(archive=b"x")), None))
    pushes = [call for call in images.calls if call.startswith("push")]
    assert pushes == ["push r/a as dTpw", "push s/a", "push r/b as dTpw"]


async def test_a_push_names_the_digest_that_others_can_pull(tmp_path: Path) -> None:
    serve, _ = service(tmp_path)
    answers = await collected(serve.Push(node.ImageRequest(reference="web"), None))
    assert answers[0].line == "pushing web"
    assert (answers[-1].reference, answers[-1].digest) == ("docker.io/library/web:latest", "sha256:in-the-registry")


@pytest.mark.root
@pytest.mark.parametrize(
    "members",
    [[("../evil", b"x")], [("/etc/evil", b"x"), ("link", "/etc/passwd")], [("link", "../../outside")]],
)
async def test_a_context_that_leads_outside_is_refused(
    tmp_path: Path, members: Iterable[tuple[str, bytes | str]]
) -> None:
    serve, images = service(tmp_path)
    with pytest.raises(InvalidArgument):
        await build(serve, tar_of(*members), tags=["web"])
    assert images.calls == []
    assert list((tmp_path / "uploads").iterdir()) == []


@pytest.mark.root
async def test_what_is_no_archive_is_refused(tmp_path: Path) -> None:
    serve, _ = service(tmp_path)
    with pytest.raises(InvalidArgument, match="not a tar archive"):
        await build(serve, b"no tar at all" * 100, tags=["web"])


@pytest.mark.root
async def test_the_ignore_file_may_name_the_dockerfile(tmp_path: Path) -> None:
    serve, images = service(tmp_path)
    await build(serve, tar_of(("Dockerfile", b"FROM scratch"), (".dockerignore", b"*\n!app"), ("app", b"x")))
    assert images.calls[0] == "build ['app'] []"


@pytest.mark.root
async def test_a_dockerfile_outside_of_the_archive_is_not_found(tmp_path: Path) -> None:
    (tmp_path / "Outside").write_text("FROM scratch")
    with pytest.raises(InvalidArgument, match="has no Containerfile or Dockerfile"):
        await build(service(tmp_path)[0], tar_of(("Dockerfile", str(tmp_path / "Outside"))))


@pytest.mark.parametrize(
    ("context", "sentence"),
    [
        (gzip.compress(tar_of(("run", bytes(range(256)) * 64)), 0)[:-9000], "truncated"),
        (tar_of(("run", b"x"), more={"path": "a\0b"}), "unsafe entry"),
        (tar_of(("run", b"x"), more={"mtime": "1e400"}), "out of range"),
    ],
)
def test_a_damaged_context_is_refused_in_a_sentence(context: bytes, sentence: str, tmp_path: Path) -> None:
    """A build whose compressed context was cut short on its way, or was made by an odd program: an internal error, with a
    traceback in swarmd's log."""
    with pytest.raises(InvalidArgument, match=sentence):
        contexts.unpack(io.BytesIO(context), tmp_path)


async def test_an_upload_is_bounded(tmp_path: Path) -> None:
    with pytest.raises(ResourceExhausted):
        await archives.receive(pieces(b"x" * 10, b"x" * 10), tmp_path / "file", 15)


async def test_an_upload_leaves_room_for_the_daemons_of_its_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "statvfs", lambda _: ONE_PERCENT_FREE)
    with pytest.raises(ResourceExhausted, match="not enough space on the disk"):
        await archives.receive(pieces(b"x"), tmp_path / "file", 1 << 30)
    with pytest.raises(ResourceExhausted, match="not enough space on the disk"):
        contexts.unpack(io.BytesIO(tar_of(("run", b"x"))), tmp_path)


@pytest.mark.parametrize("piece", [b"x" * 10, b"x" * (1 << 20)])
async def test_an_upload_onto_a_full_disk_says_so(
    piece: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`image load` onto a disk that its last bytes did not fit on, or that was full before: an internal error."""
    with pytest.raises(ResourceExhausted, match="the disk of /dev/full is full"):
        await archives.receive(pieces(piece, piece), Path("/dev/full"), 1 << 30)

    def full(**_: object) -> str:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("tempfile.mkdtemp", full)
    with pytest.raises(ResourceExhausted, match="is full; free some space"):
        async with scratch(tmp_path):
            pass


@pytest.mark.slow
async def test_an_upload_of_directories_however_deep_is_removed(tmp_path: Path) -> None:
    """A build context that nested a thousand directories stayed on the disk, and the build ended with "failed unexpectedly"."""
    async with scratch(tmp_path) as directory:
        nest(directory, 1500)
    assert list(tmp_path.iterdir()) == []


async def test_an_import_names_its_image(tmp_path: Path) -> None:
    serve, images = service(tmp_path)
    options = node.ImportRequest.Options(reference="base", changes=['CMD ["sh"]'])
    answers = await collected(
        serve.Import(pieces(node.ImportRequest(options=options), node.ImportRequest(archive=b"tar")), None)
    )
    assert images.calls[0] == "import base b'tar' ['CMD [\"sh\"]']"
    assert answers[-1].image_id == "sha256:id"


async def test_a_stream_without_options_is_refused(tmp_path: Path) -> None:
    serve, _ = service(tmp_path)
    for messages in ([], [node.ImportRequest(archive=b"x")]):
        with pytest.raises(InvalidArgument):
            await collected(serve.Import(pieces(*messages), None))


def test_an_archive_goes_only_into_a_pipe_without_a_name(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    with (
        os.fdopen(reading, "rb", 0) as source,
        os.fdopen(writing),
        archives.callers_pipe(f"/proc/self/fd/{reading}") as pipe,
    ):
        assert pipe.write(b"tar") and source.read(3) == b"tar"
    (tmp_path / "file").write_text("kept")
    os.mkfifo(tmp_path / "named")
    for name in ("file", "named", "missing"):
        with pytest.raises(InvalidArgument, match="is not a pipe"):
            archives.callers_pipe(str(tmp_path / name))
    assert (tmp_path / "file").read_text() == "kept"


async def test_saved_archives_need_no_disk(tmp_path: Path) -> None:
    serve, _ = service(tmp_path)
    answers = await collected(serve.Save(node.SaveImageRequest(references=["web"]), None))
    assert sum(len(answer.data) for answer in answers) == 3_000_000
    assert not (tmp_path / "uploads").exists()


# --------------------------------------------------------------------------------------------------------------- logs


def write(path: Path, *lines: tuple[int, str]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as stream:
        for second, text in lines:
            stream.write(f"2026-01-01T00:00:{second:02d}.000000000+00:00 stdout F {text}\n")


def log_of(tmp_path: Path, task_id: str) -> TaskLog:
    return TaskLog(task_id, f"web.{task_id}", "n1", tmp_path / task_id / "log", asyncio.Event())


NOW = 1_767_225_600 + 3600  # an hour after the lines


async def one_by_one(batches: AsyncGenerator[list[Line]]) -> AsyncGenerator[Line]:
    async with aclosing(batches):
        async for batch in batches:
            for line in batch:
                yield line


async def test_logs_are_merged_by_time(tmp_path: Path) -> None:
    first, second = log_of(tmp_path, "a"), log_of(tmp_path, "b")
    write(first.path, (1, "one"), (4, "four"))
    write(second.path, (2, "two"), (3, "three"), (5, "five"))
    records = await collected(one_by_one(merged([first, second], tail=None, since=None, until=NOW * 10**9)))
    assert [record.text for record in records] == [b"one", b"two", b"three", b"four", b"five"]
    assert [record.source.task_name for record in records[:2]] == ["web.a", "web.b"]


async def test_tail_counts_for_each_task(tmp_path: Path) -> None:
    first, second = log_of(tmp_path, "a"), log_of(tmp_path, "b")
    write(first.path, (1, "one"), (4, "four"))
    write(second.path, (2, "two"), (3, "three"))
    records = await collected(one_by_one(merged([first, second], tail=1, since=None, until=NOW * 10**9)))
    assert [record.text for record in records] == [b"three", b"four"]


@pytest.mark.parametrize(
    ("grep", "tail", "found"),
    [("^t", None, [b"two", b"three"]), ("(?i)O", 2, [b"two", b"four"]), ("e$", 1, [b"three"]), ("e", 0, [])],
)
async def test_tail_counts_the_lines_that_a_search_finds(
    tmp_path: Path, grep: str, tail: int | None, found: list[bytes]
) -> None:
    log = log_of(tmp_path, "a")
    write(log.path, (1, "one"), (2, "two"), (3, "three"), (4, "four"))
    lines = merged([Searched(log, grep_filter(grep))], tail=tail, since=None, until=NOW * 10**9)
    assert [line.text for line in await collected(one_by_one(lines))] == found


async def test_a_search_finds_a_long_line_with_all_its_pieces(tmp_path: Path) -> None:
    log = log_of(tmp_path, "a")
    start = "2026-01-01T00:00:01Z stdout"
    log.path.parent.mkdir()
    log.path.write_text(f"{start} P {'x' * PIECE_BYTES}dis\n{start} F k full\n{start} F other\n")
    lines = merged([Searched(log, grep_filter("disk"))], tail=1, since=None, until=NOW * 10**9)
    assert [line.text[-6:] for line in await collected(one_by_one(lines))] == [b"xxxdis", b"k full"]


async def test_a_caller_hears_from_the_agent_although_the_log_is_quiet(tmp_path: Path) -> None:
    host = Host(tmp_path / "agent.sock")
    host.containers["t1"] = Container("web.1", tmp_path / "log")
    await host.start()
    call = NodeAgentStub(host.channel).TaskLogs(node.TaskLogsRequest(task_ids=["t1"], follow=True))
    await asyncio.wait_for(call.wait_for_connection(), 10)
    assert not call.done()
    await host.channel.close()
    await host.stop()


async def test_following_ends_with_the_tasks(tmp_path: Path) -> None:
    log = log_of(tmp_path, "a")
    write(log.path, (1, "before"))
    since = (1_767_225_600 + 2) * 10**9
    reader = one_by_one(following([log], since, None))
    first = asyncio.ensure_future(anext(reader))
    await idle()
    write(log.path, (3, "after"))
    async with asyncio.timeout(10):
        assert (await first).text == b"after"
        log.exited.set()
        with pytest.raises(StopAsyncIteration):
            await anext(reader)


async def test_a_reader_that_goes_while_much_is_written_leaves_nothing_behind(tmp_path: Path) -> None:
    """`service logs --follow` of a container that writes faster than it is read was ended with Ctrl-C: swarmd kept the call,
    with the lines that waited, until its own end."""
    log = log_of(tmp_path, "a")
    write(log.path, *((second, f"line {second}") for second in range(10)))
    following_lines = one_by_one(following([log], 0, None, queue_size=1))
    assert (await anext(following_lines)).text == b"line 0"
    await idle()  # the queue is full again
    async with asyncio.timeout(20):
        await following_lines.aclose()


async def test_following_ends_only_when_a_stopped_task_shows_its_exit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = FakeHost(tmp_path).engine()
    container = engine.add("t1", ContainerOwner.TASK, Mock())
    container.publish(LocalContainer(id="t1", state=RUNNING))  # it is cleaned up, and its record is being written

    async def nothing_new(*_: object) -> AsyncIterator[list[Line]]:
        asyncio.get_running_loop().call_soon(container.publish, LocalContainer(id="t1", state=EXITED))
        yield []

    monkeypatch.setattr("agent.services.logs.following", nothing_new)
    monkeypatch.setattr("agent.services.logs.merged", lambda *_, **__: pieces())
    await collected(NodeAgentService(engine).TaskLogs(node.TaskLogsRequest(task_ids=["t1"], follow=True), None))
    assert not container.is_running


async def test_a_task_that_is_not_here_is_noted(tmp_path: Path) -> None:
    serve = NodeAgentService(FakeHost(tmp_path).engine())
    (record,) = await collected(serve.TaskLogs(node.TaskLogsRequest(task_ids=["t9"], tail=-1), None))
    assert record.task_id == "t9" and "no log" in record.notice


async def test_a_refused_upload_is_read_to_its_end_so_that_its_sender_gets_the_error(tmp_path: Path) -> None:
    upload = pieces(b"too much", b"more", b"last")
    with pytest.raises(ResourceExhausted):
        async with archives.drain_on_error(upload):
            await archives.receive(upload, tmp_path / "file", 1)
    assert await anext(upload, None) is None
