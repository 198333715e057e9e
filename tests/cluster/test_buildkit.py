"""Docker's real clients build on a node: those of Debian 13, and the newest ones."""

import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from docker import APIClient

from tests.support.docker26 import Client
from tests.support.lab import TestLab
from tests.support.programs import program
from tests.support.waiting import eventually

# conda-forge's buildx does not know its version, and `docker compose` refuses such a plugin.
PLUGIN = """#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] && exec echo '{"SchemaVersion": "0.1.0", "Vendor": "x", "Version": "v0.17.0"}'
exec PROGRAM "$@"
"""
INSTRUCTIONS = """
FROM web AS base
ARG WORDS
RUN --mount=type=secret,id=token echo "$WORDS $(cat /run/secrets/token)" > /said
FROM base
COPY . /context
COPY <<EOF /written
in the instructions
EOF
RUN <<EOF
#!/bin/sh -e
cat /said /written
ls -A /context
EOF
"""
COMPOSE = """
services:
  one: {image: one, build: context}
  two: {image: two, build: {context: context, target: other}}
  three: {image: three, build: {context: context, dockerfile_inline: "FROM two", additional_contexts: {two: "service:two"}}}
"""
BAKE = """
target "base" { dockerfile-inline = "FROM web\\nRUN echo base > /said" }
target "top" {
  dockerfile-inline = "FROM base\\nRUN echo top >> /said"
  contexts = { base = "target:base" }
  tags = ["made:top"]
}
"""
Docker = Callable[..., str]


@pytest.fixture
def docker(lab: TestLab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """Docker 26's clients for a worker, in an empty directory."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    client = Client(f"unix://{lab.layout.hosts[-1].docker_socket}", tmp_path / "configuration")
    yield client
    if made := client("images", "--format", "{{.Repository}}:{{.Tag}}", "made").split():
        client("rmi", *made)


def write(**files: str) -> None:
    """A double underscore in a name stands for a slash."""
    for name, text in files.items():
        path = Path(name.replace("__", "/"))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def build(docker: Client, *words: str, exit_code: int = 0, **options) -> str:
    """Returns all that the build shows."""
    done = docker.run("build", *words, **options)
    shown = (done.stdout + done.stderr).decode()
    assert done.returncode == exit_code, shown
    return shown


def packed(**files: str) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, text in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
    return buffer.getvalue()


@contextmanager
def running(*command: str | Path, **options) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def test_a_rebuild_sees_changes_and_shows_cached_steps(docker: Client) -> None:
    write(
        Dockerfile=f"FROM web AS first\nCOPY link /one\nRUN echo {uuid.uuid4()}\nFROM first\nCOPY src/ /src/\n",
        real__one="linked", src__a="old", src__left="out", **{".dockerignore": "**/left"},
    )  # fmt: skip
    Path("link").symlink_to("real/one")
    os.link("src/a", "src/b")
    build(docker, "-t", "made:1", ".")
    assert docker("run", "--rm", "made:1", "sh", "-c", "cat /one /src/*") == "linkedoldold"
    write(src__a="new")
    assert re.search(r"RUN echo \S+\n#\d+ CACHED", build(docker, "-t", "made:1", "."))
    assert docker("run", "--rm", "made:1", "sh", "-c", "cat /src/*") == "newnew"
    assert re.search(r"RUN echo (\S+)\n#\d+ \S+ \1", build(docker, "--no-cache-filter", "first", "-t", "made:1", "."))

    assert "RUN echo" in docker("buildx", "du", "--verbose")
    assert docker("system", "df", "--format", "{{.Type}} {{.TotalCount}}").splitlines()[-1] != "Build Cache 0"
    docker("builder", "prune", "--all", "--force", "--filter", "until=1h")
    assert "RUN echo" in docker("buildx", "du", "--verbose")
    docker("builder", "prune", "--all", "--force")
    assert "RUN echo" not in docker("buildx", "du", "--verbose")


def test_each_change_after_an_unchanged_rebuild_reaches_the_image(docker: Client) -> None:
    write(Dockerfile="FROM web\nCOPY src /src\n", src__a="one", src__b="b", src__c="c")
    changes = [
        ("true", "cat a", "one"),
        ("printf two > a", "cat a", "two"),
        ("chmod 700 a", "stat -c %a a", "700"),
        ("ln -s a link", "readlink link", "a"),
        ("ln -sf b link", "readlink link", "b"),
        ("rm b", "echo *", "a c link"),
        ("echo src/c > ../.dockerignore", "echo *", "a link"),
    ]
    for change, look, expected in changes:
        subprocess.run(["sh", "-c", change], cwd="src", check=True)
        build(docker, "-t", "made:1", ".")
        assert re.search(r"COPY src /src\n#\d+ CACHED", build(docker, "-t", "made:1", "."))
        assert docker("run", "--rm", "--workdir", "/src", "made:1", "sh", "-c", look) == expected


def test_the_result_can_be_files_or_nothing(docker: Client) -> None:
    script = "mkdir -p a/b a-b && seq 900000 > a/b/long && : > empty && ln empty a/same && ln -s a/b link"
    write(
        Dockerfile=f"FROM web AS make\nWORKDIR /out\nRUN {script} && chmod 750 a\nFROM scratch\nCOPY --from=make /out /\n"
    )
    before = docker("images", "--quiet")
    build(docker, "--output", "../local", ".")
    build(docker, "--output", "type=tar,dest=../result.tar", ".")
    build(docker, "--output", "type=cacheonly", ".")
    assert docker("images", "--quiet") == before
    Path("../tar").mkdir()
    subprocess.run(["tar", "-C", "../tar", "-xf", "../result.tar"], check=True)
    for result in (Path("../local"), Path("../tar")):
        assert (result / "link/long").read_text().split() == [str(number + 1) for number in range(900000)]
        assert (result / "a").stat().st_mode & 0o777 == 0o750 and (result / "a/same").read_text() == ""
        assert sorted(path.name for path in result.iterdir()) == ["a", "a-b", "empty", "link"]
    assert "--cgroup-parent" in build(docker, "--cgroup-parent", "x", ".", exit_code=1)


def test_steps_get_their_options_and_the_ssh_agent(docker: Client) -> None:
    program_and_libraries = ["/usr/bin/ssh-add", *re.findall(r"/\S+", subprocess.getoutput("ldd /usr/bin/ssh-add"))]
    Path("../tools").mkdir()
    for path in program_and_libraries:
        shutil.copy(path, "../tools")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "../key"], check=True)
    write(
        Dockerfile="""FROM base
RUN --mount=type=ssh,required --mount=from=tools,target=/t /t/ld-* --library-path /t /t/ssh-add -L > /said
RUN ulimit -n >> /said; df -k /dev/shm >> /said; cat /etc/hosts >> /said; ! ip route | grep default
"""
    )
    contexts = ("--build-context", "base=docker-image://web", "--build-context", "tools=../tools")
    options = ("--ulimit", "nofile=321", "--shm-size", "3m", "--add-host", "far:10.1.2.3", "--network", "none")
    assert "default" in build(docker, "--no-cache", *contexts, ".", exit_code=1)
    build(docker, *contexts, *options, "--ssh", "default=../key", "--push", "--load", "-t", "made:pushed", ".")
    docker("rmi", "made:pushed")
    said = docker("run", "--rm", "made:pushed", "cat", "/said").split()
    assert {Path("../key.pub").read_text().split()[1], "321", "3072", "10.1.2.3"} <= set(said)


@pytest.mark.parametrize("buildkit", ["1", "0"])
def test_contexts_come_from_stdin_and_from_urls(docker: Client, lab: TestLab, buildkit: str) -> None:
    files = {"Dockerfile": "FROM web\nCOPY said /\nRUN cat /said", "said": f"{uuid.uuid4()}\n"}
    write(**files)
    Path("../served").mkdir()
    Path("../served/context.tar.gz").write_bytes(packed(**files))
    commit = "git -c user.name=a -c user.email=a@example.com commit -qm a"
    publish = "git clone -q --bare . ../served/app.git && git -C ../served/app.git update-server-info"
    subprocess.run(f"git init -q -b main && git add . && {commit} && {publish}", shell=True, check=True)
    inside = ("nsenter", f"--net={lab.layout.hosts[-1].namespace_path}")
    web = (sys.executable, "-um", "http.server", "-b", "127.0.0.1", "-d", "../served", "0")
    with running(*inside, *web, stdout=subprocess.PIPE) as server:
        address = re.findall(r"http://[\d.:]+", server.stdout.readline().decode())[0]
        for context in ("-", f"{address}/context.tar.gz", f"{address}/app.git#main"):
            if buildkit == "1" or context == "-":  # the classic client would fetch the others itself
                options = {"stdin": packed(**files), "environment": {"DOCKER_BUILDKIT": buildkit}}
                shown = build(docker, "--no-cache", "-t", "made:1", context, **options)
            else:
                with APIClient(docker.host) as api:
                    shown = "".join(
                        part["stream"]
                        for part in api.build(context, nocache=True, tag="made:1", decode=True)
                        if "aux" not in part
                    )
            assert files["said"] in shown
    assert buildkit == "1" or "Step 3/3 : RUN cat /said" in shown


def test_bake_and_compose_build_several_images(docker: Client) -> None:
    services = {name: {"image": f"made:{name}", "build": {"context": ".", "target": name}} for name in ("one", "two")}
    write(
        Dockerfile="FROM web AS one\nCOPY one /said\nFROM web AS two\nCOPY two /said\n", one="1", two="2",
        **{"bake.hcl": BAKE, "compose.yaml": json.dumps({"services": services})},
    )  # fmt: skip
    docker("buildx", "bake", "--file", "bake.hcl", "top")
    docker("compose", "build")
    said = [docker("run", "--rm", f"made:{name}", "cat", "/said") for name in ("top", "one", "two")]
    assert said == ["base\ntop", "1", "2"]


def test_an_interrupted_build_stops_its_step(docker: Client) -> None:
    seconds = str(100_000 + os.getpid())
    write(Dockerfile=f"FROM web\nRUN sleep {seconds}\n")

    def sleeps() -> bool:
        return subprocess.run(["pgrep", "-fx", f"sleep {seconds}"], capture_output=True, check=False).returncode == 0

    with running(*docker.command, "build", ".", env=docker.environment, start_new_session=True) as building:
        eventually(sleeps, timeout=60)
        os.killpg(building.pid, signal.SIGINT)
        assert building.wait(30) != 0
    eventually(lambda: not sleeps())


@pytest.fixture
def newest(lab: TestLab, tmp_path: Path) -> Docker:
    """Runs the newest `docker` against a worker. Returns what it prints."""
    plugins = tmp_path / "configuration/cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(program("docker-compose"))
    (plugins / "docker-buildx").write_text(PLUGIN.replace("PROGRAM", str(program("docker-buildx"))))
    (plugins / "docker-buildx").chmod(0o755)
    command = str(program("docker"))
    socket = lab.layout.hosts[-1].docker_socket
    environment = {**os.environ, "DOCKER_HOST": f"unix://{socket}", "DOCKER_CONFIG": str(plugins.parent)}

    def run(*arguments: str, exit_code: int = 0, stdin: str = "") -> str:
        done = subprocess.run(
            [command, *arguments], capture_output=True, text=True, timeout=180, env=environment, cwd=tmp_path,
            check=False, input=stdin,
        )  # fmt: skip
        assert done.returncode == exit_code, f"{arguments}: {done.stdout}\n{done.stderr}"
        return done.stdout + done.stderr

    return run


def test_the_newest_buildx_and_compose_build_on_a_node(newest: Docker, tmp_path: Path) -> None:
    context = tmp_path / "context"
    context.mkdir()
    for name in ("kept", "left-out"):
        (context / name).write_text(name)
    (context / ".dockerignore").write_text("left-*\n.dockerignore")
    (tmp_path / "Elsewhere").write_text(INSTRUCTIONS)
    (tmp_path / "token").write_text("hidden")
    options = ("--progress", "plain", "--file", "Elsewhere", "--secret", "id=token,src=token", "--iidfile", "id")
    shown = newest(
        "buildx", "build", *options, "--build-arg", "WORDS=it is", "-t", "said:1", "-t", "said:2",
        "--metadata-file", "metadata", "context",
    )  # fmt: skip
    assert "it is hidden" in shown and "kept" in shown and "left-out" not in shown
    assert "in the instructions" in shown
    image = (tmp_path / "id").read_text()
    assert json.loads((tmp_path / "metadata").read_text())["containerimage.config.digest"] == image
    for name in ("said:1", "said:2"):
        assert newest("image", "inspect", "--format", "{{.Id}}", name).strip() == image

    failing = "FROM web\nRUN echo before the end; exit 7\n"
    shown = newest("build", "--progress", "plain", "-", exit_code=1, stdin=failing)
    assert "before the end" in shown and "exit code 7" in shown

    with tarfile.open(tmp_path / "context.tar", "w", format=tarfile.GNU_FORMAT) as archive:
        archive.add(context / "kept", "kept")
        archive.add(tmp_path / "Elsewhere", "Dockerfile")
    sent = (tmp_path / "context.tar").read_text()
    assert "kept" in newest(
        "build", "--progress", "plain", "--no-cache", "--secret", "id=token,src=token", "-", stdin=sent
    )

    (context / "Dockerfile").write_text("FROM web AS other\nLABEL name=second\nFROM web\nLABEL name=first\n")
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    newest("compose", "build")
    assert newest("image", "inspect", "--format", "{{.Config.Labels.name}}", "one", "three") == "first\nsecond\n"
