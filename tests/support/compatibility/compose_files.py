"""Collects the Compose files and Kubernetes manifests of a release: from its examples, its manual and its tests."""

import ast
import json
import re
import subprocess
import sys
import tempfile
import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support.compatibility.swarms import SCRIPTS
from tests.support.releases import Program

MAX_BYTES = 20_000  # larger projects test limits, and take seconds each
PER_TEST = 40  # property tests load thousands
_YAML_BLOCK = re.compile(r"^ *```ya?ml\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
_WHOLE_FILE = re.compile(r"^(services|kind):", re.MULTILINE)


@dataclass(frozen=True)
class Project:
    origin: str = field(compare=False)
    texts: dict[str, str]  # by their paths in the working directory; `-` is standard input
    chosen: list[str] = field(default_factory=lambda: ["compose.yaml"])
    profiles: list[str] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)

    def is_usable(self) -> bool:
        """Whether it is small, and can be written to a directory."""
        paths = [*self.texts, *self.chosen]
        words = "".join([*paths, *self.variables, *self.variables.values()])

        return "\0" not in words and 0 < sum(map(len, self.texts.values())) < MAX_BYTES and ".." not in "".join(paths)

    def write(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        for name, text in self.texts.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(text, errors="replace")

    def command(self, words: str, directory: Path) -> dict[str, Any]:
        """For scripts/run_commands.py."""
        flags = [*(f"--compose-file={name}" for name in self.chosen), *(f"--profile={name}" for name in self.profiles)]
        return {
            "arguments": [*words.split(), *flags],
            "directory": str(directory),
            "variables": self.variables,
            "stdin": self.texts.get("-", ""),
        }


def projects_of(program: Program) -> list[Project]:
    """`program` must be unpacked with its tests and documents."""
    found = (*_examples(program.root), *_written_out(program.root), *_loaded_by_tests(program))
    return [project for project in found if project.is_usable()]


def distinct(projects: Iterable[Project]) -> list[Project]:
    return list({repr((each.texts, each.chosen, each.profiles, each.variables)): each for each in projects}.values())


def _examples(root: Path) -> Iterator[Project]:
    """Without the other files of their directories, as a CI job may have them. The manual deploys them whole."""
    for file in sorted(root.glob("compose-examples/*/*.yaml")):
        yield Project(str(file.relative_to(root)), {"compose.yaml": file.read_text()})


def _written_out(root: Path) -> Iterator[Project]:
    """The blocks of the manual, and the string literals of tests that need a lab."""
    for file in sorted([*root.rglob("*.md"), *root.glob("tests/**/*.py")]):
        texts = _YAML_BLOCK.findall(file.read_text()) if file.suffix == ".md" else _literals(file)
        for text in filter(_WHOLE_FILE.search, map(textwrap.dedent, texts)):
            yield Project(str(file.relative_to(root)), {"compose.yaml": text})


def _literals(file: Path) -> Iterator[str]:
    """Each placeholder of an f-string becomes 1, which is a valid name, port and count."""
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.JoinedStr):
            yield "".join(part.value if isinstance(part, ast.Constant) else "1" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def _loaded_by_tests(program: Program) -> Iterator[Project]:
    """Runs the release's unit tests of stacks. Their results do not matter."""
    tests = [
        path
        for path in program.root.glob("tests/unit/**/test_*.py")
        if re.search("compose|stack", str(path.relative_to(program.root)))
    ]
    record = program.root / "loads.jsonl"
    path = f"{program.environment['PYTHONPATH']}:{SCRIPTS}"
    with tempfile.TemporaryDirectory() as short:  # the path of a socket has at most 107 bytes
        subprocess.run(
            [sys.executable, "-m", "pytest", "-q", "-p", "record_loads", f"--basetemp={short}/tests", *tests],
            cwd=program.root,
            env={**program.environment, "PYTHONPATH": path, "RECORDED_LOADS": str(record)},
            timeout=900,
            check=False,
        )
    counts: Counter[str] = Counter()
    for load in map(json.loads, record.read_text().splitlines()):
        counts[test := load.pop("test")] += 1
        if counts[test] <= PER_TEST:
            yield Project(test, **load)
