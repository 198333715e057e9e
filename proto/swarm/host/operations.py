"""Runs operations in a separate process that ends after its answer.

A module that offers operations runs as `python -m MODULE OPERATION`. It reads one JSON object from standard input, and
writes the answer or the error as JSON to standard output. Secrets pass only through these pipes, never through
arguments or files.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from typing import IO, Any

from swarm.errors import InternalError, SwarmError, kind_named
from swarm.host.python import python

TIMEOUT = 120.0  # seconds for one call; a slow host can take long to start Python
MAX_INPUT_BYTES = 1 << 20

Values = Mapping[str, Any]  # values that JSON can hold
Operations = Mapping[str, Callable[[Values], Values]]


async def call(module: str, operation: str, values: Values, *, timeout: float | None = None) -> Values:
    """Runs one operation. Raises its error, or InternalError or DeadlineExceeded if the process fails."""
    from swarm.host.process import run  # imported here because the other process does not need asyncio

    completed = await run(
        python("-m", module, operation),
        stdin=json.dumps(values).encode(),
        timeout=TIMEOUT if timeout is None else timeout,
    )
    try:
        answer = json.loads(completed.stdout)
    except ValueError as error:
        raise InternalError(f"{operation}: its process did not answer in JSON") from error
    if not isinstance(answer, dict):
        raise InternalError(f"{operation}: its process answered something else than an object")
    if "error" in answer:
        raise kind_named(answer["error"])(answer["message"])
    return answer


def serve(operations: Operations, operation: str, requests: IO[bytes], answers: IO[bytes]) -> None:
    """Runs one operation. A SwarmError goes to the caller. Any other exception is a bug and ends the process with a
    traceback."""
    answer: Values
    try:
        answer = operations[operation](json.loads(requests.read(MAX_INPUT_BYTES)))
    except SwarmError as error:
        answer = {"error": error.kind, "message": str(error)}
    answers.write(json.dumps(answer).encode())
    answers.flush()


def main(operations: Operations) -> None:
    """The main function of a module that offers operations."""
    serve(operations, sys.argv[1], sys.stdin.buffer, sys.stdout.buffer)
