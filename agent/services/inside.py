"""The gRPC service `NodeInside`: runs commands in this node's containers, attaches to them, copies files, forwards ports."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from swarm.audit.calls import note_name
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import attaching
from swarm.rpc.servers import first_request
from swarm.v1 import inside_pb2 as inside
from swarm.v1.inside_pb2_grpc import NodeInsideServicer

from agent.containers.engine import Engine
from agent.exec.debugger import debugger
from agent.exec.files import ProcessView, copier
from agent.exec.sessions import ExecSessions, no_session
from agent.node.host_usage import host_usage
from agent.runtime.interface import AttachmentFiles, ContainerPhase, ExecSettings, Program, Terminal, own_program
from agent.standalone.controller import StandaloneController
from agent.tasks.worker import TaskWorker
from agent.volumes.replication.freezing import Freezer

CHUNK_BYTES = 256 << 10


class InsideService(NodeInsideServicer):
    def __init__(self, engine: Engine, sessions: ExecSessions, freezer: Freezer | None = None) -> None:
        self._engine = engine
        self._runtime = engine.backends.runtime
        self._sessions = sessions
        self._freezer = freezer

    def _standalone(self, container_id: str) -> StandaloneController | None:
        """The controller of the container if it is a standalone one.

        Only a standalone container takes input from any client, and has files while it does not run."""
        container = self._engine.get(container_id)
        controller = self._engine.controller(container) if container is not None else None
        return controller if isinstance(controller, StandaloneController) else None

    async def Connect(
        self, requests: AsyncIterator[inside.ConnectRequest], context: Any
    ) -> AsyncIterator[inside.ConnectResponse]:
        opening = (await first_request(requests)).opening
        if (container := self._engine.get(opening.reference)) is not None and container.is_listed:
            note_name(container.id, container.view.name)
        reader, writer = await self._open(opening)
        yield inside.ConnectResponse(opened=inside.Opened(task_id=opening.reference))
        sending = asyncio.create_task(_send(requests, writer))
        try:
            with suppress(ConnectionError):  # the holder closed the connection while the client still sent data
                while data := await reader.read(CHUNK_BYTES):
                    yield inside.ConnectResponse(data=data)
        finally:
            await cancel_and_wait(sending)
            writer.close()

    async def _open(self, opening: inside.Opening) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connects to the session, and starts it if it is new. Raises NotFound if the session to resume is closed."""
        connection = await self._sessions.connect(opening.session_id)
        if connection is not None:
            return connection
        if opening.resume:
            raise no_session(opening.session_id)
        if opening.HasField("exec") and (controller := self._standalone(opening.reference)):
            controller.check_running()
        if (container := self._engine.get(opening.reference)) is not None:
            container.was_entered = True
        if self._freezer is not None:
            await self._freezer.admit()
        size = opening.terminal
        terminal = Terminal(size.rows or 24, size.columns or 80) if opening.HasField("terminal") else None
        if opening.HasField("attach") and (controller := self._standalone(opening.reference)):
            return await self._attach(controller, opening, terminal)
        if opening.attach.start:
            return await self._start_one_off(opening, terminal)
        program = await self._program(opening, has_terminal=terminal is not None)
        return await self._sessions.begin(opening.session_id, program, stdin=opening.stdin, terminal=terminal)

    async def _attach(
        self, controller: StandaloneController, opening: inside.Opening, terminal: Terminal | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connects to the container's own command, and starts it if that is wanted. Raises SwarmError."""
        if not opening.attach.start:
            controller.check_running()
        with controller.clients.attach() as client:
            starting: asyncio.Future[Any] = asyncio.ensure_future(
                controller.start() if opening.attach.start else client.streams
            )
            try:
                await asyncio.wait((starting, client.streams), return_when=asyncio.FIRST_COMPLETED)
                if not client.streams.done() or (streams := client.streams.result()) is None:
                    await starting
                    raise FailedPrecondition(f"another client started container {controller.record.name}; attach to it")
                stdin = opening.stdin and controller.record.spec.stdin
                session = await self._attend(opening, streams, terminal, stdin=stdin)
                client.connected.set()
                await starting
            finally:
                await cancel_and_wait(starting)
        return session

    async def _start_one_off(
        self, opening: inside.Opening, terminal: Terminal | None
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        container = self._engine.get(opening.reference)
        if container is None or not isinstance(worker := self._engine.controller(container), TaskWorker):
            raise NotFound(f"there is no container {opening.reference} on this node")
        with worker.client.attaching():
            return await self._attend(opening, container.streams(), terminal, stdin=opening.stdin, owns=True)

    async def _attend(
        self,
        opening: inside.Opening,
        streams: AttachmentFiles,
        terminal: Terminal | None,
        *,
        stdin: bool,
        owns: bool = False,
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        state = await self._runtime.state(opening.reference)
        with await attaching.open_socket(streams.socket) as monitor:
            return await self._sessions.attend(
                opening.session_id,
                monitor,
                streams.control,
                first_process=state.pid if state is not None else 0,
                stdin=stdin,
                terminal=terminal,
                owns_container=owns,
            )

    async def _program(self, opening: inside.Opening, *, has_terminal: bool) -> Program:
        """Returns the program for the session. Raises NotFound or FailedPrecondition if the task does not run here."""
        task_id = opening.reference
        match opening.WhichOneof("what"):
            case "exec":
                command = opening.exec
                settings = ExecSettings(
                    tuple(command.arguments),
                    tuple(command.environment),
                    command.directory,
                    command.user,
                    has_terminal,
                    command.privileged,
                )
                return self._runtime.program(task_id, settings)
            case "copy":
                if opening.copy.into_task:
                    action = "extract" if opening.copy.keep_owner else "unpack"
                else:
                    action = "follow" if opening.copy.follow_link else "pack"
                controller = self._standalone(task_id)
                if controller is not None and not controller.container.is_running:
                    return copier(await controller.files(), action, opening.copy.path)
                return copier(ProcessView(await self._pid(task_id), task_id), action, opening.copy.path)
            case "attach":
                return self._runtime.attachment(task_id)
            case "forward":
                namespace = f"/proc/{await self._pid(task_id)}/ns/net"
                return own_program("agent.exec.port", namespace, str(opening.forward.port))
            case "debug":
                pid, apart = await self._pid(task_id), self._runtime.may_trace(task_id)
                return debugger(pid, tuple(opening.debug.arguments), self._runtime.bind_mounts(task_id), apart=apart)
        raise InvalidArgument("this node does not know this kind of session; its swarmd is older than the caller")

    async def _pid(self, task_id: str) -> int:
        state = await self._runtime.state(task_id)
        if state is None or state.phase is not ContainerPhase.RUNNING or not state.pid:
            raise FailedPrecondition(f"task {task_id} does not run on this node")
        return state.pid

    async def Look(self, request: inside.LookRequest, context: Any) -> inside.LookResponse:
        response = inside.LookResponse(
            hosts=[host_usage(self._engine.backends.directories.state)] if request.hosts else ()
        )
        for task_id in request.references:
            with suppress(NotFound):  # it has just exited
                response.tasks.append(await self._usage(task_id, with_processes=request.processes))
        return response

    async def _usage(self, task_id: str, *, with_processes: bool) -> inside.TaskUsage:
        runtime = self._runtime
        stats = await runtime.stats(task_id)
        found = await runtime.running_processes(task_id) if with_processes else []
        return inside.TaskUsage(
            task_id=task_id,
            at=time.monotonic(),
            cpu_seconds=stats.cpu_seconds,
            memory_bytes=stats.memory_bytes,
            memory_limit=stats.memory_limit,
            received_bytes=stats.received_bytes,
            sent_bytes=stats.sent_bytes,
            read_bytes=stats.read_bytes,
            written_bytes=stats.written_bytes,
            process_count=stats.pids,
            processes=[inside.TaskProcess(**asdict(process)) for process in found],
        )


async def _send(requests: AsyncIterator[inside.ConnectRequest], writer: asyncio.StreamWriter) -> None:
    """Forwards the client's data to the session until either of them closes.

    If we closed the connection while there is something to read, the session would lose what we sent last."""
    with suppress(ConnectionError):
        async for request in requests:
            writer.write(request.data)
            await writer.drain()
        writer.write_eof()
