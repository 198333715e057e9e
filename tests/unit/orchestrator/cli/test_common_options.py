import re

import pytest

from orchestrator.cli import main
from orchestrator.cli.startup.help import COMMON_OPTIONS


@pytest.mark.parametrize(("command", "common"), COMMON_OPTIONS.items())
def test_help_shows_the_common_options_first_and_once(
    command: str, common: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run([*command.split(), "--help"]) == 0
    sections = capsys.readouterr().out.partition("\nCommon Options:")[2].split("\nOptions:")
    first, others = (re.findall(r"^  (?:-\w, )?--([\w-]+)", text, re.MULTILINE) for text in sections)
    assert first == common.split()
    assert others and set(others).isdisjoint(first)
