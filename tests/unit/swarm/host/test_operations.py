"""Operations in a separate process. This module offers two itself."""

import io
import json
import sys
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded, InternalError, SwarmError, Unavailable
from swarm.host import operations
from swarm.host.process import CommandFailed


def refuse(values):
    raise Unavailable(f"{values['name']} does not answer")


OPERATIONS = {"double": lambda values: {"number": 2 * values["number"]}, "refuse": refuse}


async def test_an_operation_gets_its_values_and_returns_its_result() -> None:
    assert await operations.call(__name__, "double", {"number": 4}) == {"number": 8}


async def test_errors_keep_their_kind_and_their_sentence() -> None:
    with pytest.raises(Unavailable, match="m1 does not answer"):
        await operations.call(__name__, "refuse", {"name": "m1"})


def test_only_the_operations_of_the_table_are_done() -> None:
    for operation in ("os.getpid", "", "builtins.eval", "__class__"):
        with pytest.raises(KeyError):
            operations.serve(OPERATIONS, operation, io.BytesIO(b"{}"), io.BytesIO())


def test_what_travels_is_json() -> None:
    answers = io.BytesIO()
    operations.serve(OPERATIONS, "double", io.BytesIO(b'{"number": 1}'), answers)
    assert json.loads(answers.getvalue()) == {"number": 2}


@pytest.mark.parametrize(
    ("program", "raised"),
    [
        ("#!/bin/sh\nexit 3\n", CommandFailed),
        ("#!/bin/sh\necho nonsense\n", InternalError),
        ("#!/bin/sh\necho '[]'\n", InternalError),
        ("#!/bin/sh\nexec sleep 60\n", DeadlineExceeded),
    ],
)
async def test_a_process_that_fails_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str, raised: type[SwarmError]
) -> None:
    interpreter = tmp_path / "python"
    interpreter.write_text(program)
    interpreter.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(interpreter))
    timeout = 1.0 if raised is DeadlineExceeded else operations.TIMEOUT
    with pytest.raises(raised):
        await operations.call(__name__, "double", {"number": 1}, timeout=timeout)


if __name__ == "__main__":
    operations.main(OPERATIONS)
