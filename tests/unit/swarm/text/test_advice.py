"""`swarm.text.advice` quotes what it is given, nothing bypasses it, and the command line understands all that it makes."""

import ast
import re
import shlex
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.text.advice import Origin, node_word, swarmctl
from swarm.v1.types_pb2 import Node

from orchestrator.wording.words import wrapped
from tests import ROOT
from tests.support.cli.parsing import parse

ADVISING = (
    "core/controllers",
    "core/scheduler",
    "features/findings",
    "features/forecast",
    "features/delivery/requests",
    "features/delivery/releases",
    "features/delivery/sources",
)
WORDS = st.text("a1 ;'\"`$&|{}*\\\n", max_size=8)
SAMPLES = {"--role {}": "--role admin", "[OPTIONS] ": "", "{}": "1", "?": ""}


def sources(*directories: str) -> Iterator[Path]:
    for directory in directories:
        yield from sorted((ROOT / directory).rglob("*.py"))


def templates(path: Path) -> Iterator[tuple[ast.expr, int]]:
    """Each with the number of its values."""
    if "swarm.text.advice import" in (text := path.read_text()) or path.name == "advice.py":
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


def test_a_command_in_backticks_stays_on_one_line() -> None:
    assert wrapped("run `a || b c` and then `d e`", 5) == ["run", "`a || b c`", "and", "then", "`d e`"]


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
    assert not spelled, "make these with swarm.text.advice.swarmctl"


@pytest.mark.parametrize("name", ["", "w1; echo x", "a`b", "w1\n", "--force", "self", "0123456789ab"])
def test_a_command_has_the_id_of_a_node_with_an_unusual_name(name: str) -> None:
    assert node_word(Node(id="n1", description={"hostname": name}), ()) == "n1"
    assert (
        node_word(Node(id="n1", spec={"name": "web-1.example.com"}, description={"hostname": name}), ())
        == "web-1.example.com"
    )


@pytest.mark.parametrize(("name", "word"), [("w1", "w1"), ("w2", "n1"), ("W2", "W2"), ("n2", "n1"), ("-w", "n1")])
def test_a_command_never_has_a_name_that_could_mean_another_node(name: str, word: str) -> None:
    nodes = [Node(id="n1", description={"hostname": name}), Node(id="n2", description={"hostname": "w2"})]
    assert node_word(nodes[0], nodes) == word


@pytest.mark.slow
def test_no_message_puts_the_name_of_a_node_into_a_command() -> None:
    """It also finds a name that the same function has assigned to a variable."""
    is_name = re.compile(r"^(node_name|name_of|[\w.]*nodes\.name_of)\(|\.hostname\b|\bnode\.(spec\.)?name$").search
    found = set()
    for path in sources("agent", "orchestrator", "proto/swarm"):
        functions = ast.walk(ast.parse(text)) if "swarmctl " in (text := path.read_text()) else ()
        for nodes in (
            list(ast.walk(each)) for each in functions if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
        ):
            pairs = (pair for each in nodes if isinstance(each, ast.Assign) for pair in assigned(each))
            variables = {target for target, value in pairs if is_name(value)}
            for joined in (each for each in nodes if isinstance(each, ast.JoinedStr)):
                before = ""
                for part in joined.values:
                    value = ast.unparse(part.value) if isinstance(part, ast.FormattedValue) else ""
                    if re.search(r"swarmctl [^`;]*$", before) and (is_name(value) or value in variables):
                        found.add(f"{path}:{joined.lineno}")
                    before += "X" if value else part.value
    assert not found, (
        "use swarm.text.advice.node_word for the name, or make the command with swarm.text.advice.swarmctl"
    )


@pytest.mark.slow
def test_no_full_stop_touches_a_command() -> None:
    """Users would paste it as a part of the last word. It also finds a command in a variable of the same function."""
    found = set()
    for path in sources("agent", "orchestrator", "proto/swarm"):
        functions = ast.walk(ast.parse(text)) if "swarmctl(" in (text := path.read_text()) else ()
        for nodes in (
            list(ast.walk(each)) for each in functions if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)
        ):
            pairs = (pair for each in nodes if isinstance(each, ast.Assign) for pair in assigned(each))
            values = [(target, value) for target, value in pairs if target.isidentifier()]
            for joined in (each for each in nodes if isinstance(each, ast.JoinedStr)):
                for part, after in pairwise(joined.values):
                    is_at_stop = isinstance(after, ast.Constant) and re.match(r"\.(\s|$)", after.value)
                    if is_at_stop and ends_in_command(part, values):
                        found.add(f"{path}:{joined.lineno}")
    assert not found, "continue after a semicolon, or put the command between backticks"


def ends_in_command(node: ast.expr, values: list[tuple[str, str]]) -> bool:
    match node:
        case ast.FormattedValue(value=last) | ast.JoinedStr(values=[*_, last]) | ast.BinOp(right=last):
            return ends_in_command(last, values)
        case ast.Name(id=name):
            others = [pair for pair in values if pair[0] != name]
            own = (ast.parse(value, mode="eval").body for target, value in values if target == name)
            return any(ends_in_command(each, others) for each in own)
    return "swarmctl(" in ast.unparse(node)


def assigned(statement: ast.Assign) -> Iterator[tuple[str, str]]:
    target, value = statement.targets[0], statement.value
    is_several = isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple)
    for pair in zip(target.elts, value.elts, strict=False) if is_several else [(target, value)]:
        yield ast.unparse(pair[0]), ast.unparse(pair[1])
