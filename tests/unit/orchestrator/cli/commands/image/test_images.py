"""Images through the node daemon: what is sent and what is printed."""

import base64
import io
import json
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.v1 import control_pb2 as control
from swarm.v1 import image_catalog_pb2 as catalog
from swarm.v1 import node_pb2 as node
from swarm.v1.builds_pb2 import BuildOutput

from orchestrator.cli.commands.image.images import split_name
from tests.support.cli.scripted import Result, Script

Run = Callable[..., Result]
DONE = node.ImageProgress(image_id="sha256:abc", digest="sha256:def", reference="r:5000/web:latest")
WITH_REGISTRY = control.GetClusterResponse(cluster={"spec": {"default_registry": "r:5000"}})  # so nothing is published


def test_images_are_listed_by_name(script: Script, swarmctl: Run) -> None:
    image = node.ImageInfo(
        id="sha256:0123456789abcdef",
        names=["r:5000/web@sha256:aa", "r:5000/web:1", "localhost/x:latest"],  # a push leaves the digest as a name, too
        size_bytes=1_500_000,
    )
    untagged = node.ImageInfo(id="sha256:eeee", names=["r:5000/old@sha256:bb", "r:5000/old@sha256:cc"])
    script.answers["List"] = node.ListImagesResponse(images=[image, node.ImageInfo(id="sha256:ffff"), untagged])
    assert swarmctl("image", "ls").lines == [
        "REPOSITORY    TAG      IMAGE ID       CREATED   SIZE",
        "<none>        <none>   ffff                     0B",
        "localhost/x   latest   0123456789ab             1.5MB",
        "r:5000/old    <none>   eeee                     0B",
        "r:5000/web    1        0123456789ab             1.5MB",
    ]
    assert swarmctl("image", "ls", "-q").lines == ["0123456789ab", "ffff", "eeee"]


def test_all_asks_for_the_images_without_a_name(script: Script, swarmctl: Run) -> None:
    script.answers["List"] = node.ListImagesResponse()
    assert [swarmctl("image", "ls", *flags).code for flags in ([], ["-a"], ["--all", "--swarm"])] == [0, 0, 2]
    assert [request.nameless for request in script.asked("List")] == [False, True]


def test_pull_push_rm(script: Script, swarmctl: Run) -> None:
    script.answers["Pull"] = script.answers["Push"] = [node.ImageProgress(line="copying"), DONE]
    assert swarmctl("image", "pull", "--verify", "--creds", "u:p", "web").out == "r:5000/web:latest@sha256:def\n"
    assert base64.b64decode(script.only("Pull").registry_auth) == b"u:p" and script.only("Pull").verify
    script.answers["GetState"] = node.LocalState(node_id="m1", default_registry="r:5000")
    assert swarmctl("image", "push", "-q", "web").err == ""
    script.answers["Remove"] = [NotFound('image "a" not found'), node.RemoveImageResponse(image_id="sha256:b")]
    result = swarmctl("image", "rm", "a", "b")
    assert (result.code, result.out) == (3, "sha256:b\n")


def test_a_pull_by_digest_names_it_once(script: Script, swarmctl: Run) -> None:
    script.answers["Pull"] = [node.ImageProgress(image_id="sha256:a", digest="sha256:d", reference="r/web@sha256:d")]
    assert swarmctl("image", "pull", "web@sha256:d").out == "r/web@sha256:d\n"


def test_import_load_save(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    archive = tmp_path / "root.tar"
    archive.write_bytes(b"x" * (3 << 20))
    script.answers["GetCluster"] = WITH_REGISTRY
    script.answers["Import"] = script.answers["Load"] = [DONE]
    script.answers["Save"] = [node.ImageChunk(data=b"one"), node.ImageChunk(data=b"two")]
    assert swarmctl("image", "import", "-c", 'CMD ["sh"]', str(archive), "base").out == "sha256:abc\n"
    (parts,) = script.asked("Import")
    assert (parts[0].options.reference, list(parts[0].options.changes)) == ("base", ['CMD ["sh"]'])
    assert sum(len(part.archive) for part in parts[1:]) == 3 << 20
    script.answers["Load"] = [node.ImageProgress(line=f"loaded {name}", reference=name) for name in ("a:1", "b:2")]
    loaded = swarmctl("image", "load", "-i", str(archive))
    assert (loaded.lines, loaded.err) == (["Loaded image: a:1", "Loaded image: b:2"], "")
    target = tmp_path / "saved.tar"
    assert swarmctl("image", "save", "-o", str(target), "web").code == 0
    assert target.read_bytes() == b"onetwo"
    assert swarmctl("image", "load", "-i", str(tmp_path / "none")).code == 2


def test_an_oversized_archive_is_refused_before_it_is_sent(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    archive = tmp_path / "sparse.tar"
    with archive.open("wb") as file:
        file.truncate(17 << 30)
    script.answers["GetCluster"] = WITH_REGISTRY
    for words in (("load", "-i", str(archive)), ("import", str(archive), "base")):
        assert "larger than the 16384 MiB" in swarmctl("image", *words).err
    assert not script.asked("Load") and not script.asked("Import")


def test_a_save_to_a_device_leaves_the_device_there(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    """`--output /dev/stdout` put a file in its place, for all programs of the host."""
    script.answers["Save"] = [node.ImageChunk(data=b"one")]
    pipe, link = tmp_path / "pipe", tmp_path / "stdout"
    os.mkfifo(pipe)
    link.symlink_to(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    assert swarmctl("image", "save", "-o", str(link), "web").code == 0
    assert os.read(reader, 10) == b"one"
    os.close(reader)
    assert link.is_symlink() and pipe.is_fifo()


def test_a_terminal_shows_the_bytes_of_an_archive(script: Script, swarmctl: Run, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("orchestrator.cli.formatting.output.is_terminal", lambda stream=None: True)
    script.answers["Save"] = [node.ImageChunk(data=b"one")] * 2
    script.answers["Load"] = script.answers["Import"] = [node.ImageProgress(image_id="sha256:abc")]
    archive = str(tmp_path / "saved.tar")
    assert "Receiving 6B\r\x1b[K" in swarmctl("image", "save", "-o", archive, "web").err
    for words in (("load", "-i", archive), ("import", "--no-push", archive, "base")):
        assert "Sending 6B\r\x1b[K" in swarmctl("image", *words).err
        assert swarmctl("image", *words, "--quiet").err == ""


def test_a_broken_save_leaves_no_file(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    script.answers["Save"] = [node.ImageChunk(data=b"one"), NotFound("gone")]
    assert swarmctl("image", "save", "-o", str(tmp_path / "saved.tar"), "web").code == 3
    assert list(tmp_path.glob("saved*")) == []


@pytest.fixture
def logged_in(swarmctl: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """`swarmctl` of a user with logins for r:5000 and Docker Hub."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    logins = {"r:5000": b"one:1", "https://index.docker.io/v1/": b"hub:1"}
    auths = {registry: {"auth": base64.b64encode(login).decode()} for registry, login in logins.items()}
    (tmp_path / "config.json").write_text(json.dumps({"auths": auths}))
    return swarmctl


@pytest.mark.parametrize(
    ("reference", "default", "login"),
    [
        ("r:5000/a/b:1", "", "one:1"),
        ("nginx", "", "hub:1"),
        ("docker.io/team/nginx", "r:5000", "hub:1"),
        ("nginx", "r:5000", "one:1"),
        ("nginx", "other.example", ""),
        ("other.example/x", "", ""),
        ("nginx", None, ""),
    ],
)
def test_a_login_is_sent_to_its_registry_only(
    reference: str, default: str | None, login: str, script: Script, logged_in: Run
) -> None:
    """A name without a host sent the password for Docker Hub to the swarm's own registry. `None`: a host in no swarm, which
    does not say what such names mean."""
    script.answers["GetState"] = node.LocalState(default_registry=default)
    script.answers["Pull"] = script.answers["Push"] = [DONE]
    script.answers["GetCluster"] = WITH_REGISTRY
    assert logged_in("image", "pull", reference).code == logged_in("image", "push", reference).code == 0
    for method in ("Pull", "Push"):
        assert base64.b64decode(script.only(method).registry_auth).decode() == login


def test_an_import_pushes_with_the_login_of_its_registry(script: Script, logged_in: Run, tmp_path: Path) -> None:
    (archive := tmp_path / "root.tar").write_text("files")
    script.answers["Import"] = [DONE]
    assert logged_in("image", "import", "--push", str(archive), "r:5000/a").code == 0
    assert base64.b64decode(script.asked("Import")[0][0].options.registry_auth) == b"one:1"


def test_a_pull_proceeds_without_credentials_that_cannot_be_read(
    script: Script, swarmctl: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text('{"credsStore": "desktop"}')
    script.answers["Pull"] = [DONE]
    result = swarmctl("image", "pull", "r.example/web")
    assert result.code == 0 and "Warning: the login for r.example cannot be read" in result.err


def test_a_password_need_not_stand_in_the_command_line(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    script.answers["Pull"] = [DONE]
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"p:w\n")))
    assert swarmctl("image", "pull", "--creds", "u", "web").code == 0
    assert base64.b64decode(script.only("Pull").registry_auth) == b"u:p:w"


@pytest.mark.parametrize(
    ("name", "parts"),
    [
        ("r:5000/web:1", ("r:5000/web", "1")), ("r:5000/web", ("r:5000/web", "<none>")), ("", ("<none>", "<none>")),
        ("web:1@sha256:a", ("web", "1")),
    ],
)  # fmt: skip
def test_names_split(name: str, parts: tuple[str, str]) -> None:
    assert split_name(name) == parts


def test_pruning_prints_what_went_and_what_it_brought(script: Script, swarmctl: Run) -> None:
    removed = [node.ImageInfo(id="sha256:a", names=["r/web@sha256:1"]), node.ImageInfo(id="sha256:b")]
    script.answers["Prune"] = node.PruneImagesResponse(removed=removed, reclaimed_bytes=1_230_000)
    result = swarmctl("image", "prune", "--force")
    said = "untagged: r/web@sha256:1\ndeleted: sha256:a\ndeleted: sha256:b\nTotal reclaimed space: 1.23MB\n"
    assert (result.code, result.out) == (0, said)
    assert not script.only("Prune").all
    swarmctl("image", "prune", "--all", "--force")
    assert script.asked("Prune")[-1].all


def test_inspecting_shows_what_an_image_is_made_of(script: Script, swarmctl: Run) -> None:
    image = node.ImageInfo(id="sha256:abc", names=["r/web:1"], digest="sha256:def", size_bytes=5)
    answer = node.InspectImageResponse(
        image=image,
        architecture="amd64",
        os="linux",
        layers=["sha256:l"],
        config='{"Cmd": ["sh"], "Labels": {"a.b": "c"}}',
    )
    script.answers["Inspect"] = [NotFound('image "a" is not on this node'), answer]
    result = swarmctl("image", "inspect", "a", "web:1")
    assert result.code == 3
    (shown,) = json.loads(result.out)
    assert (shown["id"], shown["names"], shown["digest"]) == ("sha256:abc", ["r/web:1"], "sha256:def")
    assert (shown["architecture"], shown["os"], shown["layers"]) == ("amd64", "linux", ["sha256:l"])
    assert shown["size_bytes"] == 5
    assert shown["config"].items() >= {"Cmd": ["sh"], "Labels": {"a.b": "c"}, "Env": None, "User": ""}.items()
    assert script.asked("Inspect")[1].reference == "web:1"
    script.answers["Inspect"] = answer
    script.answers["GetState"] = node.LocalState()
    labels = "{{json .Config.Labels}} {{.RepoTags}}"
    assert swarmctl("image", "inspect", "--format", labels, "web").lines == ['{"a.b":"c"} [r/web:1]']
    assert swarmctl("image", "inspect", "--format", "table", "web").code == 2


def test_images_have_dockers_short_commands(script: Script, swarmctl: Run) -> None:
    script.answers["List"] = node.ListImagesResponse(images=[node.ImageInfo(id="sha256:abc", names=["r/web:1"])])
    assert swarmctl("images").out == swarmctl("image", "ls").out


def test_tagging_prints_the_whole_name(script: Script, swarmctl: Run) -> None:
    script.answers["GetCluster"] = WITH_REGISTRY
    script.answers["Tag"] = node.TagImageResponse(image_id="sha256:abc", reference="r/web:2")
    assert swarmctl("image", "tag", "web", "web:2").out == "r/web:2\n"
    assert (script.only("Tag").source, script.only("Tag").target) == ("web", "web:2")
    script.answers["Tag"] = InvalidArgument("image reference 'A' is malformed")
    assert swarmctl("image", "tag", "web", "A").code == 2
    assert swarmctl("image", "tag", "web").code == 2


@pytest.mark.parametrize(
    ("command", "lost"),
    [
        ("system prune --all", "base:1, far:1"),
        ("system prune --all --filter node=w1", "far:1"),
        ("image prune --all", "base:1"),
        ("system prune --all --filter node=w2", ""),
        ("system prune", ""),
        ("image prune", ""),
    ],
)
def test_the_prompt_of_pruning_names_the_images_that_the_swarm_loses(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch, command: str, lost: str
) -> None:
    def published(name: str, holder: str, **users: list[str]) -> catalog.PublishedImage:
        image = {"names": [{"name": name}], "variants": [{"holders": [{"node_id": f"id-{holder}"}]}]}
        return catalog.PublishedImage(image=image, variants=[{"holders": [holder]}], **users)

    images = [published("base:1", "m1"), published("far:1", "w1")]
    images += [published("web:2", "m1", services=["web"]), published("web:1", "m1", rollback_services=["web"])]
    script.answers["ListPublishedImages"] = catalog.ListPublishedImagesResponse(images=images)
    script.answers["GetState"] = node.LocalState(node_id="id-m1")
    monkeypatch.setattr("sys.stdin", terminal := io.StringIO("n\n"))
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    done = swarmctl(*command.split())
    assert done.code and "Continue?" in done.err and not script.asked("Prune")
    assert done.err.partition("no service uses are lost for good: ")[2].partition("\n")[0] == lost


def test_a_build_accepts_dockers_load(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    script.answers["Solve"] = [BuildOutput(result={"image_id": "sha256:abc"})]
    assert swarmctl("image", "build", "--load", str(tmp_path)).out == "sha256:abc\n"
