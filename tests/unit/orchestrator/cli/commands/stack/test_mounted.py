"""What the paths of a real checkout become, in the first deployment and in later ones."""

import gzip
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.file_paths import files_of
from swarm.specs.gaps import gaps_of
from swarm.specs.storage.writers import project_paths
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.stack.mounted import user_files
from orchestrator.stacks import checks
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.project_files import MAX_FILES, Deployed
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.restoring import restored_stack

UPLOADS = "image: x, volumes: ['./uploads:/uploads']"
ON_NODE = (
    "image: x, volumes: [{type: bind, source: ./uploads, target: /uploads, bind: {x-on-node: y, create_host_path: y}}]"
)
PINNED = "deploy: {placement: {constraints: [node.hostname==m1]}}"


@dataclass
class Checkout:
    directory: Path
    stack: Stack = field(default_factory=lambda: Stack("s"))
    filled: tuple[str, ...] = ()
    warnings: str = ""
    older: tuple[str, ...] = ()  # the services that an earlier release created
    others: list[types.ServiceSpec] = field(default_factory=list)

    def write(self, *paths: str, text: str = "text") -> None:
        for path in paths:
            (self.directory / path).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / path).write_text(text)

    def fill(self, *directories: str) -> None:
        self.write(*(f"{each}/{number}" for each in directories for number in range(MAX_FILES + 2)))

    def deploy(self, *services: str) -> types.ContainerSpec:
        """Takes the keys of each service, and returns the container of the last."""
        listed = ", ".join(f"s{number}: {{{keys}}}" for number, keys in enumerate(services))
        texts = {f"{self.directory}/compose.yaml": f"services: {{{listed}}}\nvolumes: {{data: }}"}
        problems, before = Problems(), self.stack.services
        texts[f"{self.directory}/.env"] = "HERE=${PWD}\nUPLOADS=$HERE/uploads"
        environment = {"HOME": "/nonexistent", "PWD": str(self.directory), "ROOT": str(self.directory)}
        project = load((), Workspace(self.directory, environment, texts.get), problems, name=self.stack.name)
        self.stack = converted(
            project,
            {},
            user_files(),
            problems,
            deployed=lambda: Deployed(before, self.filled, self.others, self.older.__contains__),
        )
        current = CurrentObjects(services=[types.Service(spec=spec) for spec in before])
        self.warnings = "\n".join([*problems.warnings, *checks.warnings(self.stack, current)])
        return self.stack.services[-1].task.container


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def copied(container: types.ContainerSpec) -> set[str]:
    return {target for target, _ in files_of(container)}


def test_hidden_directories_and_those_of_tools_take_no_place_in_a_copy(checkout: Checkout) -> None:
    sources = [f"site/{name}/index.js" for name in "abcdwxyz"]
    checkout.write(*sources)
    checkout.fill("site/node_modules", "site/.git", "site/.venv", "site/tmp")
    container = checkout.deploy("image: x, volumes: ['./site:/site/', /site/node_modules], tmpfs: /site/tmp")
    assert copied(container) == {f"/{path}" for path in sources}


def test_a_broken_link_is_not_left_out(checkout: Checkout) -> None:
    checkout.write("conf/main")
    (checkout.directory / "conf/site").symlink_to("missing")
    with pytest.raises(InvalidArgument, match="conf/site cannot be read"):
        checkout.deploy("image: x, volumes: ['./conf:/conf:ro']")


def test_a_large_file_is_compressed(checkout: Checkout) -> None:
    checkout.write("seed.sql", text="row\n" * 500_000)
    ((_, file),) = files_of(checkout.deploy("image: x, volumes: ['./seed.sql:/seed.sql']"))
    (spec,) = (*checkout.stack.configs, *checkout.stack.secrets)
    assert file.gzip and gzip.decompress(spec.data) == b"row\n" * 500_000


def test_the_image_replaces_a_mount_of_its_own_sources(checkout: Checkout) -> None:
    checkout.fill("src", "env")
    checkout.write("Dockerfile", text="FROM x")
    keys = "image: app, volumes: ['.:/code:ro']"
    with pytest.raises(InvalidArgument, match=r"more than 100 files; add `COPY \. /code`"):
        checkout.deploy(f"build: ., {keys}")
    checkout.write("Dockerfile", text="FROM x\nCOPY . /code")
    checkout.write(".dockerignore", text="env\n**/7")
    worker = checkout.deploy(f"build: ., {keys}", keys)
    assert not worker.mounts and not copied(worker)
    assert "(without the ignored env, src/7)" in checkout.warnings

    assert not checkout.deploy("build: ., volumes: ['./src:/code/src:ro']").mounts
    for mounts in ("'./src:/code/src'", "'./env:/code/env:ro'", "'data:/code', './src:/code/src:ro'"):
        with pytest.raises(InvalidArgument, match="more than 100 files"):
            checkout.deploy(f"build: ., volumes: [{mounts}]")


WRITABLE = "build: ., volumes: ['.:/code']"
CHOICES = "lose what they write to /code; remove the mount, add :ro, or replace it with a volume for the data"


@pytest.mark.parametrize("before", ["", "build: .", "build: ., volumes: ['data:/code']"])
def test_a_new_writable_mount_of_the_sources_is_refused(checkout: Checkout, before: str) -> None:
    checkout.write("Dockerfile", text="FROM x\nCOPY . /code")
    if before:
        checkout.deploy(before)
    checkout.older = ("s_s0",) if "data" in before else ()
    with pytest.raises(InvalidArgument, match=CHOICES):
        checkout.deploy(WRITABLE)
    for choice in ("", "'.:/code:ro'", "'data:/code/db'"):
        checkout.deploy(f"build: ., volumes: [{choice}]")


def test_a_service_that_runs_without_its_writable_mount_still_deploys(checkout: Checkout) -> None:
    checkout.write("Dockerfile", text="FROM x\nCOPY . /code\nCOPY . /other")
    running, checkout.older = checkout.deploy("build: ."), ("s_s0",)
    for _ in range(2):
        assert checkout.deploy(WRITABLE) == running
        assert project_paths(checkout.stack.services[0]) == ["/code"]
    before = Stack("s", services=[types.ServiceSpec(name="s_s0")])
    current = CurrentObjects(services=[types.Service(spec=checkout.stack.services[0])])
    assert project_paths(restored_stack(before, [], current)[0].services[0]) == ["/code"], "a rollback keeps the record"
    with pytest.raises(InvalidArgument, match="write to /other; remove the mount"):
        checkout.deploy("build: ., volumes: ['.:/code', '.:/other']")


@pytest.mark.parametrize("change", ["a file", "many files", "a constraint", "a new name", "a removal"])
def test_a_path_stays_a_volume(checkout: Checkout, change: str) -> None:
    first = checkout.deploy(UPLOADS)
    checkout.write("uploads/test.jpg")
    if change == "many files":
        checkout.fill("uploads")
    if change == "a removal":
        checkout.stack, checkout.filled = Stack("s"), (first.mounts[0].source,)
    services = {"a constraint": [f"{UPLOADS}, {PINNED}"], "a new name": ["image: x", UPLOADS]}.get(change, [UPLOADS])
    assert checkout.deploy(*services) == first
    assert "keeps the volume" in checkout.warnings


def test_a_reader_shares_the_volume_until_no_service_writes(checkout: Checkout) -> None:
    reader = "image: x, volumes: ['./uploads:/uploads:ro']"
    (mount,) = checkout.deploy(UPLOADS, reader).mounts
    assert mount.read_only and mount.source == checkout.stack.services[0].task.container.mounts[0].source
    checkout.write("uploads/logo")
    checkout.filled = (mount.source,)
    assert copied(checkout.deploy(reader)) == {"/uploads/logo"}
    assert f"s_s0 no longer gets the volume {mount.source} at /uploads" in checkout.warnings
    assert copied(checkout.deploy(UPLOADS)) == {"/uploads/logo"}, "the volume was given up"


def test_only_a_service_that_has_the_nodes_directory_gets_it_through_a_constraint(checkout: Checkout) -> None:
    first = checkout.deploy(ON_NODE)
    assert checkout.deploy(f"{UPLOADS}, {PINNED}") == first
    checkout.write("other/file")
    for services in ([f"{UPLOADS}, {PINNED}"] * 2, [f"image: x, volumes: ['./other:/uploads:ro'], {PINNED}"]):
        with pytest.raises(InvalidArgument, match=r"bind\.x-on-node"):
            checkout.deploy(*services)


def node_paths(container: types.ContainerSpec) -> list[Path]:
    return [Path(mount.source) for mount in container.mounts if mount.type == types.MOUNT_TYPE_BIND]


@pytest.mark.parametrize("files", [(), ("uploads/logo",), ("uploads",)], ids=["missing", "directory", "file"])
@pytest.mark.parametrize("keys", ["", f", {PINNED}"], ids=["anywhere", "pinned"])
def test_a_written_absolute_path_is_the_nodes_also_inside_the_project(
    checkout: Checkout, files: tuple[str, ...], keys: str
) -> None:
    checkout.write(*files)
    for root in (checkout.directory, "${ROOT}"):
        container = Checkout(checkout.directory).deploy(f"image: x, volumes: ['{root}/uploads:/uploads']{keys}")
        assert node_paths(container) == [checkout.directory / "uploads"] and not copied(container)


@pytest.mark.parametrize(("path", "is_on_node"), [("data", True), ("data/public", True), ("", True), ("site", False)])
def test_a_reader_of_an_absolute_path_sees_what_others_write(checkout: Checkout, path: str, is_on_node: bool) -> None:
    checkout.write("data/public/logo", "site/index.html")
    reader = checkout.deploy(
        f"image: x, volumes: ['{checkout.directory}/data:/data']",
        f"image: x, volumes: ['{checkout.directory}/{path}:/www:ro']",
    )
    assert (bool(node_paths(reader)), bool(copied(reader))) == (is_on_node, not is_on_node)


@pytest.mark.parametrize("source", ["${PWD}/uploads", "$PWD/uploads", "${UNSET:-$PWD}/uploads", "${UPLOADS}"])
def test_a_new_writable_mount_below_pwd_is_refused(checkout: Checkout, source: str) -> None:
    checkout.write("uploads/logo")
    for mount in (f"'{source}:/uploads'", f"{{type: bind, source: '{source}', target: /uploads}}"):
        with pytest.raises(InvalidArgument, match=r"bind\.x-on-node"):
            checkout.deploy(f"image: x, volumes: [{mount}]")
    assert copied(checkout.deploy(f"image: x, volumes: ['{source}:/uploads:ro']")) == {"/uploads/logo"}
    assert node_paths(checkout.deploy(ON_NODE.replace("./uploads", f"'{source}'"))) == [checkout.directory / "uploads"]


@pytest.mark.parametrize("root", ["${ROOT}", "${PWD}"])
@pytest.mark.parametrize(
    ("first", "files"),
    [(UPLOADS, ()), (UPLOADS, ("uploads/logo",)), (UPLOADS, ("uploads",)), (ON_NODE, ("uploads/logo",))],
    ids=["volume", "copied directory", "copied file", "node's directory"],
)
def test_a_deployed_mount_of_an_absolute_path_stays_what_it_is(
    checkout: Checkout, root: str, first: str, files: tuple[str, ...]
) -> None:
    checkout.write(*files)
    deployed = checkout.deploy(first)
    assert checkout.deploy(UPLOADS.replace(".", root)) == deployed


def test_an_absolute_path_keeps_its_volume_for_a_new_service_and_after_the_stacks_removal(checkout: Checkout) -> None:
    absolute = UPLOADS.replace(".", str(checkout.directory))
    (mount,) = checkout.deploy(UPLOADS).mounts
    assert list(checkout.deploy(absolute, absolute).mounts) == [mount]
    assert list(Checkout(checkout.directory, filled=(mount.source,)).deploy(absolute).mounts) == [mount]


def test_a_line_that_would_mean_other_data_is_refused(checkout: Checkout) -> None:
    checkout.deploy(ON_NODE)
    with pytest.raises(InvalidArgument, match="on its node, and the service would lose it; keep the constraint"):
        checkout.deploy(UPLOADS)
    (mount,) = checkout.deploy("image: x, volumes: ['~/world:/world']").mounts
    checkout.directory /= "elsewhere"
    with pytest.raises(InvalidArgument, match=f"mount a volume with `name: {mount.source}`"):
        checkout.deploy("image: x, volumes: ['~/world:/world']")


@pytest.mark.parametrize(
    ("other", "is_split"),
    [
        (PINNED, False),
        ("deploy: {replicas: 2}", False),
        (PINNED.replace("m1", "m2"), True),
        ("deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}", True),
    ],
)
def test_placement_that_splits_a_shared_volume_is_a_warning(checkout: Checkout, other: str, is_split: bool) -> None:
    checkout.deploy(*(f"image: x, volumes: ['data:/data'], {keys}" for keys in (PINNED, other)))
    assert ("share the volume s_data" in checkout.warnings) == is_split


LONG = "a-name-of-twenty-chars"
WITH_FILE = "image: x, volumes: ['./uploads:/uploads', './conf:/conf:ro']"


def names_in(container: types.ContainerSpec) -> list[str]:
    return [container.mounts[0].source, *(file.name for _, file in files_of(container))]


def test_stacks_whose_names_begin_alike_share_nothing(tmp_path: Path) -> None:
    Checkout(tmp_path).write("conf")
    stacks = (Checkout(tmp_path, Stack(name)) for name in (LONG[:20], f"{LONG}-live", f"{LONG}-test"))
    assert len({name for each in stacks for name in names_in(each.deploy(WITH_FILE))}) == 6


def test_a_stack_with_a_long_name_keeps_what_earlier_versions_named(tmp_path: Path) -> None:
    volume, file = (f"{LONG[:20]}_{path}-{sha256(path.encode()).hexdigest()[:8]}" for path in ("uploads", "conf"))
    old = types.ServiceSpec(name=f"{LONG}_s0")
    old.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target="/uploads")
    old.task.container.configs.add(name=file, target="/conf")
    checkout = Checkout(tmp_path, Stack(LONG, services=[old]), filled=(volume,))
    checkout.write("conf")
    assert names_in(checkout.deploy(WITH_FILE)) == [volume, file]

    checkout.others = [types.ServiceSpec(name="staging", task=old.task)]
    shared, own = names_in(checkout.deploy(WITH_FILE))
    assert shared == volume and own != file and "staging of another stack" in checkout.warnings
    assert gaps_of(checkout.stack.services[0]), "for `status`"

    assert names_in(Checkout(tmp_path, Stack(LONG), (volume,)).deploy(UPLOADS)) == [volume], "after `stack rm`"
    newcomer = Checkout(tmp_path, Stack(LONG), (volume,), others=checkout.others)
    first = newcomer.deploy(UPLOADS)
    newcomer.others = []
    assert names_in(first) != [volume] and newcomer.deploy(UPLOADS) == first
