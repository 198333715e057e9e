"""`docker exec`: runs commands in containers.

A client creates a command, starts it on a connection that then carries its streams, and finally asks for its exit code.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarm.errors import Conflict, FailedPrecondition, NotFound, SwarmError
from swarm.http.messages import Document, RawStream
from swarm.identity.authorization import Action, allowed
from swarm.v1 import inside_pb2 as inside
from swarm.v1.containers_pb2 import LocalContainer

from orchestrator.client import detach_keys
from orchestrator.client.aio_exec import CommandSession, Connect
from orchestrator.docker.containers import docker_id
from orchestrator.docker.exec import inspected, read_exec
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import acting
from orchestrator.docker_api.router import Routes, frame, raw_stream

MAX_KNOWN = 1000  # commands; the oldest are dropped
KEYS = "ctrl-p,ctrl-q"
_STREAMS = {"AttachStdout": 1, "AttachStderr": 2}
CANNOT_START = 126  # Docker's exit code for a command that could not start


@dataclass
class Command:
    """A command of `docker exec`."""

    opening: inside.Opening  # its reference is the container
    keys: bytes
    container_id: str  # as clients see it
    unwanted: frozenset[int]  # the streams that the client does not attach
    session: CommandSession | None = None  # once it was started
    exit_code: int | None = None

    def shown(self, id_: str) -> Json:
        started, arguments = self.session is not None, allowed(acting.get(), Action.SEE_SENSITIVE)
        return inspected(
            id_, self.container_id, self.opening, started=started, exit_code=self.exit_code, arguments=arguments
        )


class _Client:
    """A client behind an HTTP connection. Without a terminal, output comes in frames."""

    def __init__(self, stream: RawStream, unwanted: frozenset[int], *, terminal: bool) -> None:
        self._stream, self._unwanted, self._terminal = stream, unwanted, terminal
        self.read = stream.read

    async def write(self, stream: int, data: bytes) -> None:
        if stream not in self._unwanted:
            await self._stream.write(data if self._terminal else frame(stream, data))


class _DetachedClient:
    """Keeps the error message of a command that could not start."""

    def __init__(self) -> None:
        self.output = b""

    async def read(self) -> bytes:
        return b""

    async def write(self, stream: int, data: bytes) -> None:
        self.output += data


def exec_routes(
    prepare: Callable[[Call, inside.Opening], Awaitable[LocalContainer]], connect: Callable[[Call], Connect]
) -> Routes:
    """`prepare` returns the request's container, and raises SwarmError if the command cannot run there. `connect`
    finds the service that runs the commands."""
    routes = Routes()
    known: dict[str, Command] = {}

    def get(call: Call) -> Command:
        if call.name not in known:
            raise NotFound(f"No such exec instance: {call.name}")
        return known[call.name]

    @routes.add("POST", "/containers/{name}/exec", status=201)
    async def create(call: Call) -> Json:
        body = await call.json()
        opening = read_exec(body)
        with parsing("the command"):
            keys = detach_keys.keys(body.get("DetachKeys") or KEYS)
        container = await prepare(call, opening)
        opening.reference = container.id
        while len(known) >= MAX_KNOWN:
            del known[next(iter(known))]
        id_ = secrets.token_hex(32)
        unwanted = frozenset(stream for key, stream in _STREAMS.items() if body.get(key) is False)
        known[id_] = Command(opening, keys, docker_id(container), unwanted)
        return {"Id": id_}

    @routes.add("POST", "/exec/{name}/start")
    async def start(call: Call) -> Document | None:
        command, body = get(call), await call.json()
        if command.session is not None:
            raise Conflict(f"Error: Exec command {call.name} is already running")
        opening, has_terminal = command.opening, command.opening.HasField("terminal")
        with parsing("the terminal"):
            if has_terminal and (size := body.get("ConsoleSize")):
                opening.terminal.rows, opening.terminal.columns = size
        is_detached = bool(body.get("Detach"))
        opening.stdin = opening.stdin and not is_detached
        command.session = session = CommandSession(connect(call), opening, command.keys, detached=is_detached)
        if is_detached:
            await _run_detached(command, session)
            return None

        is_raw = bool(body.get("Tty"))  # the client chooses the framing, whether or not the command has a terminal

        async def carry(stream: RawStream) -> None:
            client, code = _Client(stream, command.unwanted, terminal=is_raw), CANNOT_START
            try:
                code = await session.run(client)
            except SwarmError as error:
                await client.write(2, f"Error: {error}\n".encode())
            finally:
                command.exit_code = code

        return raw_stream(call, carry, terminal=is_raw)

    @routes.add("POST", "/exec/{name}/resize")
    async def resize(call: Call) -> None:
        command, rows, columns = get(call), call.number("h"), call.number("w")
        if command.session is not None:
            command.session.resize(rows, columns)
        elif command.opening.HasField("terminal"):
            command.opening.terminal.rows, command.opening.terminal.columns = rows, columns

    @routes.add("GET", "/exec/{name}/json")
    async def inspect(call: Call) -> Json:
        return get(call).shown(call.name)

    return routes


async def _run_detached(command: Command, session: CommandSession) -> None:
    """Raises FailedPrecondition if the command cannot start."""
    client = _DetachedClient()
    command.exit_code = await session.run(client)
    if command.exit_code:
        message = client.output.decode(errors="replace").removeprefix("Error: ").strip()
        raise FailedPrecondition(message or "the command failed")
