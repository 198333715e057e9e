"""`swarm.advice` quotes what it is given, nothing bypasses it, and the command line understands all that it makes."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.advice import Origin, swarmctl

from orchestrator.wording.words import wrapped
from tests import ROOT
from tests.unit.orchestrator.cli.test_documents import parse

ADVISING = ("findings", "controllers", "scheduler", "forecast")
WORDS = st.text("a1 ;'\"`$&|{}*\\\n", max_size=8)
SAMPLES = {"--role {}": "--role admin", "[OPTIONS] ": "", "{}": "1", "?": ""}


def sources(*directories: str) -> Iterator[Path]:
    for directory in directories:
        yield from sorted((ROOT / directory).rglob("*.py"))


def templates(path: Path) -> Iterator[tuple[ast.expr, int]]:
    """Each with the number of its values."""
    if "swarm.advice import" in (text := path.read_text()) or path.name == "advice.py":
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "swarmctl":
                yield node.args[0], len(node.args) - 1


@given(WORDS, st.lists(WORDS, max_size=3))
def test_each_value_stays_one_word(name: str, values: list[str]) -> None:
    flags = [word for value in values for word in ("--env", f"A={value}")]
    assert shlex.split(swarmctl("run --env A={} {}", values, name)) == ["swarmctl", "run", *flags, name]


def test_none_leaves_out_its_flag_and_a_list_without_a_flag_gives_arguments() -> None:
    assert swarmctl("volume rm --node {} {}", None, ["a", "b c"]) == "swarmctl volume rm a 'b c'"


def test_a_switch_appears_if_its_value_is_true() -> None:
    assert swarmctl("volume promote --own? --empty? {}", True, False, "data") == "swarmctl volume promote --own data"


def test_a_quoted_name_does_not_end_a_line() -> None:
    command = swarmctl("node rm --force {}", "w1; echo x")
    assert wrapped(f"run: {command}; or wait", 10) == ["run:", f"{command};", "or wait"]


def test_advice_outside_of_stacks_is_only_the_command() -> None:
    assert Origin().lasting("COMMAND") == "COMMAND" and Origin().correct("it", "COMMAND") == "correct it: COMMAND"


@pytest.mark.slow
def test_the_command_line_understands_each_template() -> None:
    found = [(path, *each) for path in sources("agent", "orchestrator", "proto") for each in templates(path)]
    lines = set()
    for path, template, values in found:
        assert isinstance(template, ast.Constant), f"{path}:{template.lineno}: only a literal keeps names out"
        line = template.value
        assert line.count("{}") + line.count("?") == values, f"{path}:{template.lineno}"
        for blank, sample in SAMPLES.items():
            line = line.replace(blank, sample)
        lines.add(f"swarmctl {line}")
    assert lines
    for line in sorted(lines):
        print(line)  # shown if it fails
        parse(line)


def test_no_advice_spells_out_a_command() -> None:
    spelled = []
    for path in sources(*(f"orchestrator/{name}" for name in ADVISING)):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = (node for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
        spelled += [f"{path}:{text.lineno}" for text in texts if re.search(r"\bswarmctl\b", str(text.value))]
    assert not spelled, "make these with swarm.advice.swarmctl"
