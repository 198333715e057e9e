import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from jsonschema import Draft7Validator

from orchestrator.cli import main
from orchestrator.stacks.compose.schema import compose_schema
from tests import ROOT

VALIDATOR = Draft7Validator(compose_schema())


def examples() -> Iterator[Any]:
    """The Compose files of the examples and of the manual."""
    texts = [(path, path.read_text()) for path in sorted(ROOT.glob("compose-examples/**/*.y*ml"))]
    for pattern in ("README.md", "docs/**/*.md", "compose-examples/*/README.md"):
        for path in sorted(ROOT.glob(pattern)):
            texts += [(path, block) for block in re.findall(r"^```yaml\n(.*?)```", path.read_text(), re.S | re.M)]
    for path, text in texts:
        if re.search("^(services|include|x-release):", text, re.M):
            yield pytest.param(text, id=str(path.relative_to(ROOT)))


def errors(text: str) -> list[str]:
    document = yaml.safe_load(re.sub("!(reset|override)", "", text))
    return [error.json_path for error in VALIDATOR.iter_errors(document)]


@pytest.mark.parametrize("text", list(examples()))
def test_the_examples_are_valid(text: str) -> None:
    assert errors(text) == []


@pytest.mark.parametrize(
    ("service", "is_valid"),
    [
        ("imgae: web", False),
        ("ports: 80", False),
        ("deploy: {mode: everywhere}", False),
        ("deploy: {x-autoscale: {cpus: 1}}", False),
        ("deploy: {mode: '${MODE}', replicas: '${COUNT}'}", True),
        ("x-mine: [1], environment: {A: null, B: 2}, extra_hosts: {db: 10.0.0.1}", True),
    ],
)
def test_mistakes_are_marked(service: str, is_valid: bool) -> None:
    assert (errors(f"services: {{web: {{{service}}}}}") == []) == is_valid


def test_each_offered_extension_has_a_description(capsys: pytest.CaptureFixture[str]) -> None:
    offered = []

    def collect(found: dict[str, Any]) -> dict[str, Any]:
        offered.extend((key, each) for key, each in found.items() if key[:2] == "x-" and "doNotSuggest" not in each)
        return found

    assert main.run(["stack", "schema"]) == 0
    Draft7Validator.check_schema(json.loads(capsys.readouterr().out, object_hook=collect))
    assert "x-domains" in dict(offered) and "x-shares-task-id" not in dict(offered)
    assert [key for key, each in offered if "description" not in each] == []
