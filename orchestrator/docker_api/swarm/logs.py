"""The output of services and tasks."""

import contextlib
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable

from swarm.basics.clock import rfc3339_fixed
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.http.messages import Document
from swarm.rules.log_lines import Line, LineSource, lines_of
from swarm.specs.containers import log_drivers
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.client.aio import resumed
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.remote import RemoteManagers
from orchestrator.docker_api.router import STDERR, STDOUT, HttpRoutes, frame, stream_type, streamed
from orchestrator.docker_api.swarm import lookup

routes = HttpRoutes()


@routes.add("GET", "/services/{name}/logs")
@routes.add("GET", "/tasks/{name}/logs")
async def logs(call: Call) -> Document:
    return await logs_of(call, call.name)


async def logs_of(call: Call, reference: str) -> Document:
    """Lines in frames: stdout or stderr, and the length."""
    if not call.flag("stdout") and not call.flag("stderr"):
        raise InvalidArgument("Bad parameters: you must choose at least one stream")
    request = control.ServiceLogsRequest(
        reference=reference,
        follow=call.flag("follow"),
        tail=call.tail(),
        since=call.time("since"),
        until=call.time("until"),
        ended=True,
        in_runs=True,
    )
    service = await _service_of(call.managers, reference)
    return await streamed(_frames(call, request, service), stream_type(call, terminal=False))


async def _frames(call: Call, request: control.ServiceLogsRequest, service: types.Service) -> AsyncGenerator[bytes]:
    wanted = {control.LOG_STREAM_STDOUT: call.flag("stdout"), control.LOG_STREAM_STDERR: call.flag("stderr")}
    shown = _shown_as(service, timestamps=call.flag("timestamps"), details=call.flag("details"))
    yield b""
    async for lines in _lines(call.managers, request):
        yield b"".join([shown(line) for line in lines if wanted.get(line.source.stream, True)])


def _shown_as(service: types.Service, *, timestamps: bool, details: bool) -> Callable[[Line], bytes]:
    @functools.lru_cache(maxsize=1024)
    def details_of(source: LineSource) -> bytes:
        task = service.spec.task
        of = {"node.id": source.node_id, "service.id": service.id, "task.id": source.task_id}
        values = log_drivers.tag_values(source.task_id, f"{source.task_name}.{source.task_id}", task.container.image)
        values[".Service.Name"] = service.spec.name
        chosen = log_drivers.details(task.log.options, task.container.labels, task.container.env, values)
        own = [f"com.docker.swarm.{key}={value}" for key, value in of.items()]
        return f"{','.join(filter(None, [*own, chosen]))} ".encode()

    def shown(line: Line) -> bytes:
        at, source, text = line
        if source.notice:
            return b"" if details else frame(STDERR, f"{source.notice}\n".encode())
        words = [f"{rfc3339_fixed(*divmod(at, 10**9))} ".encode()] if timestamps else []
        if details:
            words.append(details_of(source))
        stream = STDERR if source.stream == control.LOG_STREAM_STDERR else STDOUT
        return frame(stream, b"".join([*words, text, b"\n"]))

    return shown


async def _lines(managers: RemoteManagers, request: control.ServiceLogsRequest) -> AsyncIterator[list[Line]]:
    """Yields the log's lines in batches. After a lost connection, it resumes after the last line."""
    last = 0
    async for record in resumed(managers.control.ServiceLogs, request):
        lines = lines_of(record)
        last = max(last, lines[-1].at)
        if last:
            request.tail = -1
            request.since.FromNanoseconds(last + 1)
        yield lines


async def _service_of(managers: RemoteManagers, reference: str) -> types.Service:
    """A service, or a task's service. Raises NotFound."""
    try:
        return (await lookup.service(managers, reference)).summary.service
    except NotFound as no_service:
        try:
            task = (await managers.control.GetTask(control.GetRequest(reference=reference))).task
        except NotFound:
            raise no_service from None
    with contextlib.suppress(NotFound):  # it is being removed
        return (await lookup.service(managers, task.service_id)).summary.service
    return types.Service(id=task.service_id)
