"""Runs operations in a separate process that exits after its response.

A module that offers operations runs as `python -m MODULE OPERATION`. It reads one JSON object from standard input, and
writes the result or the error as JSON to standard output. Secrets pass only through these pipes, never through
arguments or files.
"""

import json
import sys
from collections.abc import Callable, Mapping
from typing import IO, Any

from swarm.basics.errors import InternalError, SwarmError, kind_named
from swarm.host.python import python
lazy from swarm.host.process import run

TIMEOUT = 120.0  # seconds for one call; a slow host can take long to start Python
MAX_INPUT_BYTES = 1 << 20

type Values = Mapping[str, Any]  # values that JSON can hold
type Operations = Mapping[str, Callable[[Values], Values]]


async def call(module: str, operation: str, values: Values, *, timeout: float = TIMEOUT) -> Values:
    """Runs one operation. Raises its error, or InternalError or DeadlineExceeded if the process fails."""
    completed = await run(
        python("-m", module, operation),
        stdin=json.dumps(values).encode(),
        timeout=timeout,
    )
    try:
        response = json.loads(completed.stdout)
    except ValueError as error:
        raise InternalError(f"{operation}: its process did not answer in JSON") from error
    if not isinstance(response, dict):
        raise InternalError(f"{operation}: its process answered something else than an object")
    if "error" in response:
        raise kind_named(response["error"])(response["message"])
    return response


def serve(operations: Operations, operation: str, requests: IO[bytes], responses: IO[bytes]) -> None:
    """Runs one operation. A SwarmError goes to the caller. Any other exception is a bug and stops the process with a
    traceback."""
    response: Values
    try:
        response = operations[operation](json.loads(requests.read(MAX_INPUT_BYTES)))
    except SwarmError as error:
        response = {"error": error.kind, "message": str(error)}
    responses.write(json.dumps(response).encode())
    responses.flush()


def main(operations: Operations) -> None:
    """The main function of a module that offers operations."""
    serve(operations, sys.argv[1], sys.stdin.buffer, sys.stdout.buffer)
