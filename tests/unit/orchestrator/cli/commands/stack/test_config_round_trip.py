"""The output of `stack config` means what its source meant, under any name and from any directory."""

import json
import random
import shutil
from contextlib import chdir
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.cli.commands.stack.files import FileFlags, as_compose_file, read_without_swarm
from orchestrator.cli.commands.stack.mounted import user_files
from orchestrator.cli.flags.text_files import read_text_if_there
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.loading import Workspace, load
from orchestrator.stacks.compose.nodes import Problems
from orchestrator.stacks.compose.printing import escaped
from orchestrator.stacks.compose.project_files import Deployed
from orchestrator.stacks.model import Stack

ROOT = Path(__file__).parents[6]
EXAMPLES = sorted(path.parent.name for path in ROOT.glob("compose-examples/*/compose.yaml"))
EXAMPLES.remove("postgres-ha")  # it needs a second file; `production` includes it
MANIFESTS = (ROOT / "tests/unit/orchestrator/stacks/compose/manifests.yaml").read_text()
FILES = {
    "checkout/.env": "HASH='$2y$05'\nTOKEN=sesame\nVERSION=7\n",
    "checkout/app.env": "FROM_FILE='a$b'\nSITE=${COMPOSE_PROJECT_NAME}.test\n",
    "checkout/site.conf": "root $uri;",
    "checkout/key": "k$y",
    "checkout/html/index.html": "hello",
    "checkout/part/base.yaml": "services: {base: {volumes: ['./part.conf:/part.conf:ro']}}",
    "checkout/part/more.yaml": "services: {more: {image: x, volumes: ['./part.conf:/p.conf:ro', 'own:/o']}}\nvolumes: {own: }",
    "checkout/part/part.conf": "part",
    "shared/common.conf": "common",
    "node/data/file": "only on the node",
}
DECLARED = """
volumes: {data: , fixed: {name: checkout_fixed}, theirs: {external: true}, named: {name: "${COMPOSE_PROJECT_NAME}-n"}}
networks: {back: {internal: true}, edge: {external: true, name: live_edge}}
secrets: {key: {file: ./key}}
configs: {inline: {content: "$$host of ${COMPOSE_PROJECT_NAME}"}}
"""
TOP = ["name: written", "include: [part/more.yaml]", "x-backup: &own {a: 1}", "x-release: {other: 1}", "x-note: $$5"]
TEXTS = ["$$", "${HASH}", "no", "0022", "null", "", "a: b #c", "ü🙂", "live", "a\nb", "$$$COMPOSE_PROJECT_NAME", " "]
MOUNTS = [
    *(f"{volume}:/{volume}" for volume in ("data", "fixed", "theirs", "named")),
    "./site.conf:/site.conf:ro",
    "./html:/html:ro",
    "./uploads:/uploads",
    "../shared/common.conf:/common.conf:ro",
    "ROOT/checkout/key:/key:ro",
    "ROOT/checkout/rows:/rows",
    "ROOT/node/data:/node",
    "/anonymous",
    {"type": "bind", "source": "./html", "target": "/on-node", "bind": {"x-on-node": True}},
]


def generated(rng: random.Random, root: Path) -> str:
    def some(choices: Any) -> list[Any]:
        return [each for each in choices if rng.random() < 0.4]

    def text() -> str:
        return "-".join(rng.choices(TEXTS, k=2))

    def service() -> dict[str, Any]:
        keys = {
            "build": rng.choice(
                [{"args": ["VERSION"]}, "./part", {"context": ".", "tags": ["${COMPOSE_PROJECT_NAME}:1"]}]
            ),
            "command": rng.choice([["echo", text()], "echo live ${COMPOSE_PROJECT_NAME}"]),
            "environment": {"A": text(), "VERSION": None, "UNSET": None, "KEY": "secret://key"},
            "env_file": "app.env",
            "labels": ["routers.${COMPOSE_PROJECT_NAME}.rule=" + text(), "plain=live"],
            "networks": some(["back", "edge", "default"]),
            "secrets": ["key"],
            "configs": ["inline"],
            "profiles": [rng.choice(["chosen", "other"])],
            "extends": {"file": "part/base.yaml", "service": "base"},
            "pre_start": [{"command": "true", "environment": ["VERSION"]}],
            "x-clone": {"environment": ["VERSION"]},
        }
        return {"image": f"x{rng.random()}", "volumes": some(MOUNTS), **dict(some(keys.items()))}

    services = {"first": {"image": "x"}} | {name: service() for name in ("web", "db.main")}
    declared = DECLARED.replace("{file: ./key}", rng.choice(["{file: ./key}", "{environment: TOKEN}"]))
    body = json.dumps(services, ensure_ascii=False).replace("ROOT", str(root))
    return "\n".join([*some(TOP), f"services: {body}", declared])


def config(directory: Path, file: str, name: str = "", profiles: tuple[str, ...] = ()) -> dict[str, Any]:
    with chdir(directory):
        return read_without_swarm(FileFlags([file], list(profiles)), name)


def deployed(directory: Path, file: str, name: str, profiles: tuple[str, ...] = (), *, running: str = "") -> Stack:
    """Without what only messages use."""
    problems = Problems()
    project = load([file], Workspace(directory, {}, read_text_if_there), problems, name=name, profiles=profiles)
    stack = converted(project, {}, user_files(), problems, deployed=lambda: Deployed([ServiceSpec(name=running)]))
    return replace(stack, directory="", has_manifests=False)


def check_round_trip(root: Path, name: str = "", profiles: tuple[str, ...] = (), *, as_json: bool = False) -> None:
    source = root / "checkout"
    document = config(source, "compose.yaml", name, profiles)
    text = json.dumps(escaped(document), ensure_ascii=False) if as_json else as_compose_file(document)
    for place, stack in ((root, "live"), (source / "saved", "staging-with-a-longer-name"), (root / "node", "checkout")):
        place.mkdir(exist_ok=True)
        (place / "printed.yaml").write_text(text)
        assert deployed(place, "printed.yaml", stack) == deployed(source, "compose.yaml", stack, profiles)
        assert as_compose_file(config(place, "printed.yaml")) == as_compose_file(document)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for path, text in FILES.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    return tmp_path


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 60))])
def test_generated_files(root: Path, seed: int) -> None:
    rng = random.Random(seed)
    (root / "checkout/compose.yaml").write_text(generated(rng, root))
    check_round_trip(root, rng.choice(["", "live"]), ("chosen",), as_json=rng.random() < 0.3)


@pytest.mark.slow
@pytest.mark.parametrize("example", EXAMPLES)
def test_the_examples(tmp_path: Path, example: str) -> None:
    source = shutil.copytree(ROOT / "compose-examples" / example, tmp_path / "checkout")
    (source / ".env").write_text(
        "DOMAIN=shop.test\nREGISTRY=registry.test\nWEBDAV_URL=http://dav.test\nBACKUPS=/backups\nDB_PASSWORD=sesame\n"
    )
    for name in ("authority.pem", "authority-key.pem"):
        (source / name).write_text("made by the reader")
    check_round_trip(tmp_path)


@pytest.mark.slow
def test_manifests(root: Path) -> None:
    (root / "checkout/compose.yaml").write_text(MANIFESTS)
    check_round_trip(root)


INTERNAL = """
{apiVersion: apps/v1, kind: Deployment, metadata: {name: db}, spec: {template: {
  metadata: {labels: {app: db}}, spec: {containers: [{name: db, image: x}]}}}}
---
{apiVersion: v1, kind: Service, spec: {type: LoadBalancer, selector: {app: db}, ports: [{port: 5432}]},
 metadata: {name: db, annotations: {service.beta.kubernetes.io/aws-load-balancer-internal: "true"}}}
"""


@pytest.mark.parametrize(
    ("text", "refusal"),
    [
        ("services: {db: {image: x, ports: ['${NEVER_SET}:5432:5432']}}", "NEVER_SET is not set"),
        ("services: {db: {image: x, x-domain: a.test}}", "do you mean x-domains"),
        (
            "services: {db: {image: x, volumes: ['./html:/h'], deploy: {placement: {constraints: [node.id==a]}}}}",
            "bind.x-on-node",
        ),
        (INTERNAL, "aws-load-balancer-internal"),
    ],
)
def test_what_deploy_refuses_stays_refused(root: Path, text: str, refusal: str) -> None:
    (root / "checkout/compose.yaml").write_text(text)
    (root / "node/printed.yaml").write_text(output := as_compose_file(config(root / "checkout", "compose.yaml")))
    assert as_compose_file(config(root / "node", "printed.yaml")) == output
    for file in ("checkout/compose.yaml", "node/printed.yaml"):
        with pytest.raises(InvalidArgument, match=refusal):
            deployed(root, file, "live")


def test_a_service_that_runs_with_the_gap_of_a_manifest_keeps_its_label(root: Path) -> None:
    (root / "a.yaml").write_text(
        INTERNAL.partition("---")[0].replace("spec: {template", "spec: {paused: true, template")
    )
    (root / "printed.yaml").write_text(as_compose_file(config(root, "a.yaml")))
    stack = deployed(root, "printed.yaml", "live", running="live_db")
    assert stack == deployed(root, "a.yaml", "live", running="live_db") and "swarm.gaps" in stack.services[0].labels


def test_the_output_keeps_its_paths_as_an_included_file(root: Path) -> None:
    (root / "checkout/compose.yaml").write_text("services: {web: {image: x, volumes: ['./site.conf:/a.conf:ro']}}")
    (root / "node/printed.yaml").write_text(as_compose_file(config(root / "checkout", "compose.yaml")))
    (root / "node/compose.yaml").write_text("include: [printed.yaml]")
    assert [each.data for each in deployed(root / "node", "compose.yaml", "live").configs] == [b"root $uri;"]


def test_a_file_that_the_name_chooses_gets_a_warning(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (root / "checkout/compose.yaml").write_text("services: {web: {image: x, env_file: '${COMPOSE_PROJECT_NAME}.env'}}")
    document = escaped(config(root / "checkout", "compose.yaml", "app"))
    assert document["services"]["web"]["environment"]["SITE"] == "${COMPOSE_PROJECT_NAME}.test"
    assert "deploy this output as app" in " ".join(capsys.readouterr().err.split())
