"""`docker exec`: runs commands in containers.

A client creates a command, starts it on a connection that then carries its streams, and finally asks for its exit code.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

from swarm.basics.errors import Conflict, FailedPrecondition, NotFound, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document, RawStream
from swarm.identity.authorization import Action, allowed
from swarm.v1 import inside_pb2 as inside
from swarm.v1.containers_pb2 import LocalContainer

from orchestrator.client import detach_keys
from orchestrator.client.aio_exec import CommandSession, Connect, StandardStreams
from orchestrator.docker.containers import docker_id
from orchestrator.docker.exec import inspected, read_exec
from orchestrator.docker.parts import Json, parsing
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import acting
from orchestrator.docker_api.router import HttpRoutes, frame, raw_stream

MAX_KNOWN = 1000  # commands; the oldest that do not run are dropped
MAX_ACTION = 4096  # characters of an event's command line; the node keeps its latest events in memory
KEYS = "ctrl-p,ctrl-q"
_STREAMS = {"AttachStdout": 1, "AttachStderr": 2}
CANNOT_START = 126  # Docker's exit code for a command that could not start


@dataclass
class ExecInstance:
    """A command of `docker exec`."""

    id: str
    opening: inside.Opening  # its reference is the container
    keys: bytes
    container_id: str  # as clients see it
    unwanted: frozenset[int]  # the streams that the client does not attach
    session: CommandSession | None = None  # once it was started
    waiting: asyncio.Task[SwarmError | None] | None = None  # for the exit code; it may outlast the client
    is_over: bool = False
    exit_code: int | None = None

    @property
    def is_running(self) -> bool:
        return self.waiting is not None and not self.is_over

    def shown(self) -> Json:
        return {
            **inspected(self.opening, arguments=allowed(acting.get(), Action.SEE_SENSITIVE)),
            "ID": self.id,
            "ContainerID": self.container_id,
            "Running": self.is_running,
            "ExitCode": self.exit_code,
            **{key.replace("Attach", "Open"): stream not in self.unwanted for key, stream in _STREAMS.items()},
        }

    async def report(self, call: Call, action: str, **attributes: str) -> None:
        if action in ("exec_create", "exec_start"):
            program, *arguments = self.opening.exec.arguments
            action = f"{action}: {program} {' '.join(arguments)}"[:MAX_ACTION]
        await call.report("container", action, self.opening.reference, execID=self.id, **attributes)


class _Client:
    """A client behind an HTTP connection. Without a terminal, output comes in frames."""

    def __init__(self, stream: RawStream, unwanted: frozenset[int], *, terminal: bool) -> None:
        self._stream, self._unwanted, self._terminal = stream, unwanted, terminal
        self.read = stream.read

    async def write(self, stream: int, data: bytes) -> None:
        if stream not in self._unwanted:
            with suppress(OSError):  # the command outlasts a client that is gone
                await self._stream.write(data if self._terminal else frame(stream, data))


class _DetachedClient:
    """Keeps the error message of a command that could not start."""

    def __init__(self) -> None:
        self.message = ""

    async def read(self) -> bytes:
        return b""

    async def write(self, stream: int, data: bytes) -> None:
        self.message += data.decode(errors="replace").removeprefix("Error: ").strip()


def exec_routes(  # noqa: C901
    prepare: Callable[[Call, inside.Opening], Awaitable[LocalContainer]],
    connect: Callable[[Call], Connect],
    known: dict[str, ExecInstance],
) -> HttpRoutes:
    """The endpoints of `docker exec`.

    `prepare` returns the request's container, and raises SwarmError if the command cannot run there. `connect`
    finds the service that runs the commands. `known` gets them, by their ids."""
    routes = HttpRoutes()

    def get(call: Call) -> ExecInstance:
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
        if len(known) >= MAX_KNOWN:
            known.pop(next((each.id for each in known.values() if not each.is_running), ""), None)
        id_ = secrets.token_hex(32)
        unwanted = frozenset(stream for key, stream in _STREAMS.items() if body.get(key) is False)
        command = known[id_] = ExecInstance(id_, opening, keys, docker_id(container), unwanted)
        await command.report(call, "exec_create")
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
        await command.report(call, "exec_start")
        if is_detached:
            await _start_detached(call, command, session)
            return None

        is_raw = bool(body.get("Tty"))  # the client chooses the framing, whether or not the command has a terminal

        async def carry(stream: RawStream) -> None:
            client = _Client(stream, command.unwanted, terminal=is_raw)
            command.waiting = asyncio.create_task(_run(call, command, session, client))
            try:
                error = await asyncio.shield(command.waiting)
            except asyncio.CancelledError:
                session.detach()  # as in Docker. Its clients also detach by just closing the connection
                raise
            if error:
                await client.write(2, f"Error: {error}\n".encode())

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
        return get(call).shown()

    return routes


async def _start_detached(call: Call, command: ExecInstance, session: CommandSession) -> None:
    """Returns when the command runs. Raises SwarmError if it cannot start."""
    client = _DetachedClient()
    command.waiting = asyncio.create_task(_run(call, command, session, client))
    started = asyncio.create_task(session.runs_detached.wait())
    try:
        await asyncio.wait([command.waiting, started], return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_and_wait(started)
    if not session.runs_detached.is_set():
        raise command.waiting.result() or FailedPrecondition(client.message or "the command failed")


async def _run(
    call: Call, command: ExecInstance, session: CommandSession, client: StandardStreams
) -> SwarmError | None:
    """Notes how the command ends. Returns the error if it cannot be reached."""
    try:
        command.exit_code = await session.run(client)
    except SwarmError as error:
        command.exit_code = None if session.runs_detached.is_set() else CANNOT_START
        return error
    finally:
        command.is_over = True
    if session.has_exited:
        await command.report(call, "exec_die", exitCode=str(command.exit_code))
    else:
        await command.report(call, "exec_detach")
    return None
