"""The expressions with which users search logs."""

import subprocess
import sys

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.rules.log_lines import Line, LineSource, grep_filter


def test_an_expression_that_backtracks_elsewhere_finishes() -> None:
    line = Line(1, LineSource("t", "web.1", "n"), b"a" * 100_000 + b"b")
    assert grep_filter("(a+)+$")([line]) == []


@pytest.mark.parametrize("grep", ["(", r"(a)\1", "(?=a)", "a" * 20_000, r"\pL{1000}", "\udcff"], ids=range(6))
def test_a_bad_expression_gets_a_sentence(grep: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^cannot search for .{1,300}$"):
        grep_filter(grep)


@pytest.mark.slow
def test_daemons_load_the_engine_only_for_a_search() -> None:
    modules = "sys, agent.daemon, orchestrator.api.services.logs, orchestrator.console.site, swarm.rules.log_lines"
    program = f"import {modules}; swarm.rules.log_lines.grep_filter(''); sys.exit('re2' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
