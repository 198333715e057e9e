"""Our converter of parameters agrees with typer's, and a bad value gets one sentence."""

from pathlib import Path
from typing import Any

import pytest
import typer
from typer._coercion import build_runtime_param

from orchestrator.cli import main
from orchestrator.cli.startup.lazy import walk
from orchestrator.cli.startup.values import Converter

WORDS = (
    "",
    "web",
    "0",
    "1",
    "007",
    "-1",
    "+1",
    " 1",
    "1_0",
    "1.5",
    "8",
    "65536",
    "9" * 30,
    "٣",
    "5%",
    "-",
    "/",
    "a//b/",
)
UNKNOWN_CONSTRAINTS = (
    "gt", "lt", "clamp", "min_length", "max_length", "pattern",
    "exists", "file_okay", "dir_okay", "writable", "readable", "resolve_path", "path_type",
)  # fmt: skip


def outcome(converter: Any, value: Any, parameter: Any, context: typer.Context) -> str:
    try:
        return repr(converter.coerce(value, param=parameter, ctx=context))
    except typer.BadParameter as error:
        return error.message


@pytest.mark.slow
@pytest.mark.essential
def test_every_parameter_is_converted_as_typer_would() -> None:
    kinds, unconstrained = {}, typer.Option()
    for context in walk(main.root_command()):
        for parameter in context.command.params:
            descriptor = parameter.type_descriptor
            info = descriptor.parameter_info
            for name in UNKNOWN_CONSTRAINTS:
                assert getattr(info, name) == getattr(unconstrained, name), f"{context.command_path}: {parameter.name}"
            kinds[descriptor.validation_annotation, info.min, info.max, info.parser] = parameter, context
    assert {str, bool, int, Path, list[str], list[Path]} <= {kind for kind, *_ in kinds}
    for parameter, context in kinds.values():
        descriptor = parameter.type_descriptor
        ours, typers = Converter(descriptor), build_runtime_param(descriptor)
        values = [(), WORDS, *([word] for word in WORDS)] if descriptor.is_variadic else WORDS
        for value in (None, parameter.default, *values):
            assert outcome(ours, value, parameter, context) == outcome(typers, value, parameter, context)


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("service rollback --to x web", "'--to': Input should be a valid integer"),
        ("service rollback --to 0 web", "'--to': Input should be greater than or equal to 1"),
        ("volume create --copies 8 data", "'--copies': Input should be less than or equal to 7"),
        ("service update --canary-share x web", "'--canary-share': 'x' is not a whole percentage"),
    ],
)
def test_a_bad_value_gets_one_sentence(line: str, sentence: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(line.split()) == 2
    assert capsys.readouterr().err.splitlines()[-1].startswith(f"Error: Invalid value for {sentence}")
