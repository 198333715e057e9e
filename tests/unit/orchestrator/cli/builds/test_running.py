"""`image build` against the node's real side of the conversation. Only the builder is a fake."""

import asyncio
import io
import json
import os
import random
import shutil
import signal
import stat
import subprocess
import sys
import tarfile
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition, Unavailable
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildInput, BuildOptions, BuildOutput, BuildResult, StepProgress
from swarm.v1.control_pb2 import GetClusterResponse
from swarm.v1.types_pb2 import Cluster

from agent.images.build.client import BuildClient
from agent.images.build.transfer.kept import KeptContexts
from agent.images.build.transfer.listing import Limits
from agent.services.builds import Builds
from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]
RESULT = BuildOutput(result=BuildResult(image_id="sha256:abc"))


def tree(root: Path) -> dict[str, tuple[int, bytes]]:
    """The mode and the content or target of each file."""
    found = {}
    for path in root.rglob("*"):
        mode = path.lstat().st_mode
        content = path.read_bytes() if stat.S_ISREG(mode) else bytes(path.readlink()) if stat.S_ISLNK(mode) else b""
        found[str(path.relative_to(root))] = (mode, content)
    return found


class Builder:
    """Runs `work` instead of a Dockerfile. By default, that reads the files that `patterns` name."""

    def __init__(self, directory: Path) -> None:
        self.builder = self
        self.contexts = KeptContexts(directory)
        self.patterns, self.context = ["."], ""
        self.work: Callable[[BuildClient], Awaitable[Any]] = self._read
        self.outputs = [RESULT]
        self.options = BuildOptions()
        self.found: Any = None
        self.identity = ""
        self.calls: list[str] = []

    async def _read(self, client: BuildClient) -> Any:
        async with client.context(self.context, self.patterns) as (root, self.identity):
            return tree(root)

    async def build(self, options: BuildOptions, client: BuildClient, _: Any) -> AsyncGenerator[BuildOutput]:
        self.options, self.found = options, await self.work(client)
        for output in self.outputs:
            yield output
            if output.step.error:
                raise FailedPrecondition(output.step.error)

    async def require(self, reference: str) -> Any:
        return SimpleNamespace(reference=reference)

    async def push(self, reference: str, auth: str) -> AsyncIterator[node.ImageProgress]:
        self.calls.append(f"push {reference} {auth}")
        yield node.ImageProgress(line="pushed", digest="sha256:def")


@pytest.fixture
def builder(script: Script, tmp_path: Path) -> Builder:
    fake: Any = Builder(tmp_path / "kept")

    async def emit(action: str, image_id: str, name: str) -> None:
        fake.calls.append(f"{action} {name}")

    script.answers["Solve"] = Builds(fake, tmp_path / "uploads", emit, lambda _: nullcontext(), fake.push)
    return fake  # type: ignore[no-any-return]


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    root = tmp_path / "project"
    (root / "src").mkdir(parents=True)
    (root / "Dockerfile").write_text("FROM scratch\n")
    (root / "src/main.py").write_text("one")
    (root / "notes").write_text("unused")
    monkeypatch.chdir(root)
    for tick in ("_TICK_NS", "_COARSE_TICK_NS"):  # an emulated clock also gives whole seconds
        monkeypatch.setattr(f"orchestrator.client.builds.directories.{tick}", 0)
    return root


@pytest.fixture
def build(swarmctl: Run, builder: Builder, project: Path) -> Run:
    return lambda *words: swarmctl("image", "build", *words)


def give_stdin(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))


def tar_of(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def test_flags_become_options(build: Run, builder: Builder, project: Path) -> None:
    words = (
        "-t web --no-push --build-arg A=1 --label b=2 --target last --no-cache-filter one,two --pull --platform linux/arm64 "
        "--add-host db=10.0.0.1 --network none --shm-size 1m --ulimit nofile=10:20 --iidfile id -q "
        "--build-context base=docker-image://alpine ."
    )
    result = build(*words.split())
    assert (result.code, result.out, result.err) == (0, "sha256:abc\n", "")
    assert builder.options.contexts.pop("").startswith("client:")
    assert builder.options == BuildOptions(
        dockerfile=b"FROM scratch\n", file="Dockerfile", contexts={"base": "docker-image://alpine"}, tags=["web"],
        build_args={"A": "1"}, labels={"b": "2"}, target="last", no_cache_stages=["one", "two"], pull=True,
        platform="linux/arm64", hosts=["db:10.0.0.1"], network="none", shm_size_bytes=1 << 20, ulimits=["nofile=10:20"],
    )  # fmt: skip
    assert (project / "id").read_text() == "sha256:abc"
    assert builder.calls == ["tag web"]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("none", "none is not a directory"),
        ("src", "neither a Containerfile nor a Dockerfile"),
        ("-f none .", "--file none does not exist"),
        ("-f /dev/null .", "is empty"),
        ("-f /dev/zero .", "larger than 1 MiB"),
        ("-f - -", "cannot be both"),
        ("--push .", "--push needs --tag"),
        ("--secret src=notes .", "neither id=ID,src=FILE"),
        ("--secret id=a,src=none .", "none cannot be read"),
        ("--secret id=a,env=NOT_SET .", "NOT_SET is not set"),
        ("--secret id=a,src=/dev/zero .", "larger than 500 KiB"),
        ("--ssh default .", "SSH_AUTH_SOCK is not set"),
        ("--ssh default=none .", "neither a key file"),
        ("--build-context a .", "is not NAME=DIRECTORY"),
        ("--build-context a=oci-layout://b .", "must be a directory"),
        ("-o type=oci,dest=a .", "neither type=local"),
        ("-o one -o two .", "only once"),
        ("-o out -t web .", "makes no image"),
        ("-o out --load .", "makes no image"),
        ("--add-host db:nowhere .", "--add-host"),
        ("--ulimit files=1 .", "is not a limit"),
        ("--progress tty .", "not one of auto, plain, quiet"),
    ],
)
def test_bad_input_is_refused_before_the_build(
    build: Run, builder: Builder, monkeypatch: pytest.MonkeyPatch, words: str, reason: str
) -> None:
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    result = build(*words.split())
    assert (result.code, result.out) == (2, "") and reason in result.err
    assert builder.options == BuildOptions()


def test_only_used_files_are_sent_and_only_if_they_changed(build: Run, builder: Builder, project: Path) -> None:
    builder.patterns = ["src"]
    (project / "src/large").write_bytes(os.urandom(3 << 20))
    assert "Sent 2 files" in build(".").err
    assert builder.found == {path: file for path, file in tree(project).items() if path.startswith("src")}
    assert "Sent" not in build(".").err
    before = (project / "src/main.py").stat()
    (project / "src/main.py").write_text("two")
    os.utime(project / "src/main.py", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert "Sent 1 file (3B)" in build(".").err
    assert builder.found["src/main.py"][1] == b"two"
    (project / ".dockerignore").write_bytes(b"\xef\xbb\xbfsrc/large\r\n")
    assert build(".").code == 0 and sorted(builder.found) == ["src", "src/main.py"]


def test_the_files_keep_their_identity_only_until_anything_changes(build: Run, builder: Builder, project: Path) -> None:
    main, link = project / "src/main.py", project / "link"
    changes: list[Callable[[], object]] = [
        lambda: None,
        lambda: main.write_text("two"),
        lambda: main.chmod(0o700),
        lambda: link.symlink_to("notes"),
        lambda: (link.unlink(), link.symlink_to("other")),
        main.unlink,
        lambda: (project / ".dockerignore").write_text("notes"),
        lambda: asyncio.run(builder.contexts.prune()),
    ]
    seen = {""}
    for change in changes:
        change()
        assert build(".").code == 0 and builder.identity not in seen
        seen.add(first := builder.identity)
        assert build(".").code == 0 and builder.identity == first


class Wire:
    """Counts the bytes of builds in both directions."""

    def __init__(self, script: Script) -> None:
        self._builds, self.carried = script.answers["Solve"], 0
        script.answers["Solve"] = self

    async def solve(self, requests: AsyncIterator[BuildInput]) -> AsyncGenerator[BuildOutput]:
        async for output in self._builds.solve(self._counted(requests)):
            self.carried += output.ByteSize()
            yield output

    async def _counted(self, requests: AsyncIterator[BuildInput]) -> AsyncIterator[BuildInput]:
        async for request in requests:
            self.carried += request.ByteSize()
            yield request


def write_dependencies(project: Path) -> None:
    """1 MB in 1,000 files, which compresses to a half."""
    rng = random.Random(0)
    for number in range(1000):
        (project / f"vendor/{number // 50}").mkdir(parents=True, exist_ok=True)
        (project / f"vendor/{number // 50}/{number}.js").write_text(rng.randbytes(500).hex())


def test_files_travel_compressed_and_unchanged_directories_are_not_listed(
    build: Run, builder: Builder, project: Path, script: Script
) -> None:
    write_dependencies(project)
    wire = Wire(script)
    assert build(".").code == 0 and wire.carried < 650_000
    wire.carried = 0
    (project / "src/main.py").write_text("two")
    assert "Sent 1 file (3B)" in build(".").err and wire.carried < 2000
    assert builder.found == tree(project)


@pytest.fixture
def cluster(script: Script) -> Cluster:
    """A swarm whose images go to a registry."""
    spec = {"default_registry": "r:5000"}
    response = script.answers["GetCluster"] = GetClusterResponse(cluster={"spec": spec})
    return response.cluster


def check_out(project: Path, name: str) -> Path:
    """The same files with new times in another directory."""
    (project / ".git").mkdir(exist_ok=True)
    return Path(shutil.copytree(project, project.with_name(name), copy_function=shutil.copy))


@pytest.mark.slow
def test_a_fresh_checkout_on_another_host_sends_and_writes_only_what_differs(
    build: Run, builder: Builder, project: Path, script: Script, cluster: Cluster, *, monkeypatch: pytest.MonkeyPatch
) -> None:
    def written() -> dict[str, int]:
        return {path.name: path.stat().st_ctime_ns for path in copy.rglob("*") if path.is_file()}

    write_dependencies(project)
    assert "Sent 1,003 files" in build("-t", "web:1", str(check_out(project, "first"))).err
    (copy,) = project.parent.glob("kept/*/files")
    before, wire, fresh = written(), Wire(script), check_out(project, "second")
    monkeypatch.setattr(os, "uname", lambda real=os.uname: os.uname_result(("Linux", "runner-2", *real()[2:])))
    (fresh / "src/main.py").write_text("two")
    (fresh / "notes").chmod(0o700)
    assert "Sent 2 files (9B)" in build("-t", "web:2", str(fresh)).err and wire.carried < 60_000
    assert builder.found == tree(fresh)
    assert {name for name, at in written().items() if at != before[name]} == {"main.py", "notes"}
    assert (copy / "src/main.py").stat().st_mtime_ns == (fresh / "src/main.py").stat().st_mtime_ns
    wire.carried = 0
    assert "Sent" not in build("-t", "web:2", str(fresh)).err and wire.carried < 2000


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(("flags", "is_sent"), [([], False), (["--no-cache"], True)])
def test_a_new_time_counts_only_without_the_cache(build: Run, project: Path, flags: list[str], is_sent: bool) -> None:
    assert build("-t", "web", *flags, ".").code == 0
    os.utime(project / "notes", (9, 9))
    assert ("Sent 1 file" in build("-t", "web", *flags, ".").err) == is_sent


def test_a_file_from_the_far_future_is_sent(build: Run, builder: Builder, project: Path) -> None:
    os.utime(project / "notes", (0, 10**10))
    assert build(".").code == 0 and builder.found == tree(project)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("flags", [[], ["--tag=web"]], ids=["with times", "without times"])
def test_the_copy_follows_random_changes(
    build: Run, builder: Builder, project: Path, cluster: Cluster, *, flags: list[str], seed: int
) -> None:
    rng = random.Random(seed)
    for _ in range(12):
        for _ in range(rng.randrange(6)):
            directories = [project, *sorted(path for path in project.rglob("*") if stat.S_ISDIR(path.lstat().st_mode))]
            path = rng.choice(directories) / rng.choice(["a", "b", "caf\udce9"])
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            path.unlink(missing_ok=True)
            kind = rng.choice(["file", "file", "directory", "link", "pipe", "nothing"])
            if kind == "file":
                path.write_bytes(rng.randbytes(rng.randrange(3)))
                path.chmod(rng.choice([0o600, 0o666, 0o4755]))
                os.utime(path, (0, 0))
            elif kind == "directory":
                path.mkdir()
                path.chmod(rng.choice([0o700, 0o1777]))
            elif kind == "link":
                path.symlink_to(rng.choice(["/nowhere", "../outside", "a"]))
            elif kind == "pipe":
                os.mkfifo(path)
        (project / "notes").write_text(rng.choice("ab"))
        if rng.random() < 0.5:
            for path in project.rglob("*"):
                os.utime(path, follow_symlinks=False)
        assert build(*flags, ".").code == 0
        assert builder.found == tree(project)


def test_a_dockerfile_may_be_anywhere_and_brings_its_ignore_file(
    build: Run, builder: Builder, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project.parent / "Other").write_text("FROM other")
    (project.parent / "Other.dockerignore").write_text("*\n!notes")
    (project / ".containerignore").write_text("*\n!src")
    (project / ".dockerignore").write_text("*")
    assert build("-f", "../Other", ".").code == 0
    assert (builder.options.dockerfile, list(builder.found)) == (b"FROM other", ["notes"])
    give_stdin(monkeypatch, b"FROM stdin")
    assert build("-f", "-", ".").code == 0
    assert (builder.options.dockerfile, sorted(builder.found)) == (b"FROM stdin", ["src", "src/main.py"])
    give_stdin(monkeypatch, b"FROM alone")
    assert build("-").code == 0
    assert (builder.options.dockerfile, builder.found) == (b"FROM alone", {})


@pytest.mark.root
def test_the_context_may_be_an_archive(
    build: Run, builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give_stdin(monkeypatch, tar_of({"Dockerfile": b"FROM tar", ".dockerignore": b"*\n!app", "app": bytes(3 << 20)}))
    assert build("-").code == 0
    assert (builder.options.dockerfile, list(builder.found)) == (b"FROM tar", ["app"])
    assert not list((tmp_path / "uploads").iterdir())


def test_named_contexts_are_separate(build: Run, builder: Builder) -> None:
    builder.context = "code"
    assert build("--build-context", "code=src", ".").code == 0 and list(builder.found) == ["main.py"]


@pytest.mark.parametrize(
    ("limits", "reason"), [(Limits(files=3), "more than 3 files"), (Limits(size_bytes=1 << 20), "more than 1 MiB")]
)
def test_a_limit_is_named(build: Run, builder: Builder, project: Path, limits: Limits, reason: str) -> None:
    (project / "large").write_bytes(bytes(2 << 20))
    builder.contexts.limits = limits
    result = build(".")
    assert result.code == 8 and reason in result.err and ".dockerignore" in result.err


def test_the_node_gets_the_secrets_and_logins_that_it_asks_for(
    build: Run, builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def work(client: BuildClient) -> Any:
        secrets = await asyncio.gather(*map(client.secret, ("file", "variable", "EMPTY", "other")))
        return secrets, getattr(await client.login("r:5000"), "password", None), await client.login("other.example")

    builder.work = work
    (tmp_path / "config.json").write_text(json.dumps({"auths": {"r:5000": {"auth": "dTpw"}}}))
    for name, value in {"DOCKER_CONFIG": str(tmp_path), "TOKEN": "sesame", "EMPTY": ""}.items():
        monkeypatch.setenv(name, value)
    words = "--secret id=file,src=notes --secret id=variable,env=TOKEN --secret id=EMPTY --push -t r:5000/a -t s.example/a ."
    result = build(*words.split())
    assert builder.found == ([b"unused", b"sesame", b"", None], "p", None)
    assert builder.calls == ["tag r:5000/a", "tag s.example/a", "push r:5000/a dTpw", "push s.example/a "]
    assert "#2 pushing s.example/a" in result.err and b"sesame" not in builder.options.SerializeToString()


def test_steps_reach_the_ssh_agent(build: Run, builder: Builder, tmp_path: Path) -> None:
    subprocess.run(
        ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "deploy-key", "-f", tmp_path / "key"], check=True
    )

    async def keys(socket: Path | None) -> bytes:
        command = "ssh-add", "-l"
        assert socket is not None
        listing = await asyncio.create_subprocess_exec(
            *command, cwd=socket.parent, env={**os.environ, "SSH_AUTH_SOCK": socket.name}, stdout=subprocess.PIPE
        )
        return (await listing.communicate())[0]

    async def work(client: BuildClient) -> Any:
        async with client.ssh_agent("git") as socket, client.ssh_agent("default") as missing:
            return missing, [b"deploy-key" in said for said in await asyncio.gather(keys(socket), keys(socket))]

    builder.work = work
    result = build("--ssh", f"git={tmp_path / 'key'}", ".")
    assert (result.code, builder.found) == (0, (None, [True, True]))
    assert not list((tmp_path / "uploads").iterdir())
    assert "ssh-add cannot use notes" in build("--ssh", "git=notes", ".").err


def test_the_result_may_be_files(build: Run, builder: Builder, project: Path) -> None:
    archive = tar_of({"bin/app": b"program"})
    builder.outputs = [BuildOutput(files=archive[:700]), BuildOutput(files=archive[700:]), RESULT]
    result = build("-o", "../out", ".")
    assert (result.code, result.out, builder.options.output) == (0, "", BuildOptions.OUTPUT_FILES)
    assert (project.parent / "out/bin/app").read_bytes() == b"program"
    assert build("-o", "type=tar,dest=../out.tar", ".").code == 0
    assert (project.parent / "out.tar").read_bytes() == archive
    builder.outputs = [BuildOutput(files=tar_of({"../outside": b"x"})), RESULT]
    assert "leads out of" in build("-o", "../out", ".").err and not (project.parent / "outside").exists()


def test_a_failed_step_shows_its_last_output_and_exports_nothing(build: Run, builder: Builder, project: Path) -> None:
    failed = StepProgress(
        number=1, title="[1/1] RUN make", output=b"no rule", state=StepProgress.STATE_FAILED, error="2"
    )
    builder.outputs = [BuildOutput(step=failed)]
    result = build("-q", "-o", "out", ".")
    assert result.err.splitlines() == ["------", " > [1/1] RUN make:", "0.0 no rule", "------", "Error: 2"]
    assert not (project / "out").exists()


@pytest.mark.parametrize("cause", [asyncio.CancelledError(), Unavailable("the client has gone")])
def test_an_interrupted_transfer_keeps_its_complete_files(build: Run, builder: Builder, project: Path, cause) -> None:
    async def interrupt(received: int, _: int) -> None:
        if received > 2 << 20:
            raise cause

    async def work(client: BuildClient) -> None:
        with pytest.raises(type(cause)):
            async with client.context("", ["."], interrupt):
                pass

    assert build(".").code == 0
    for name in "abc":
        (project / name).write_bytes(os.urandom(2 << 20))
    read, builder.work = builder.work, work
    build(".")
    builder.work = read
    assert "Sent 2 files" in build(".").err
    assert builder.found == tree(project)


def test_ctrl_c_cancels_the_build_on_the_node(build: Run, builder: Builder, tmp_path: Path) -> None:
    began, ended = threading.Event(), threading.Event()

    async def work(_: BuildClient) -> None:
        began.set()
        try:
            await asyncio.Future()
        finally:
            ended.set()

    builder.work = work
    program = (
        "import signal; signal.signal(2, signal.default_int_handler); from orchestrator.swarmctl import main; main()"
    )
    words = [sys.executable, "-c", program, "--host", f"unix://{tmp_path}/m/control.sock", "image", "build", "."]
    with subprocess.Popen(words, stderr=subprocess.PIPE) as command:
        try:
            assert began.wait(60)
            command.send_signal(signal.SIGINT)
            assert (command.communicate(timeout=60)[1].strip(), command.returncode) == (b"The build was cancelled", 130)
        finally:
            command.kill()
    assert ended.wait(60)


def test_a_second_dockerfile_sends_only_what_the_first_did_not(build: Run, builder: Builder, project: Path) -> None:
    (project / "Other").write_text("FROM other")
    assert "Sent 4 files" in build(".").err
    (project / "notes").write_text("longer than before")
    assert "Sent 1 file " in build("-f", "Other", ".").err
    assert builder.found == tree(project)
    assert "Sent" not in build(".").err
    assert builder.found == tree(project)


def test_the_builder_learns_how_much_of_a_context_has_arrived(build: Run, builder: Builder, project: Path) -> None:
    (project / "large").write_bytes(bytes(2 << 20))
    seen = []

    async def note(received: int, expected: int) -> None:
        seen.append(received / expected)

    async def read(client: BuildClient) -> None:
        async with client.context("", ["large"], note):
            pass

    builder.work = read
    assert (build(".").code, seen) == (0, [0.5, 1])
