"""`docker logs`: what a container has written, and what it writes from now on."""

from collections.abc import AsyncGenerator

from swarm.basics.clock import rfc3339_fixed
from swarm.basics.errors import InvalidArgument
from swarm.http.messages import Document
from swarm.rules.log_lines import lines_of
from swarm.specs.containers import log_drivers
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node

from orchestrator.docker.containers import labels_of
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node import lookup
from orchestrator.docker_api.router import HttpRoutes, frame, stream_type

routes = HttpRoutes()
_NUMBERS = {control.LOG_STREAM_STDOUT: 1, control.LOG_STREAM_STDERR: 2}


@routes.add("GET", "/containers/{name}/logs")
async def logs(call: Call) -> Document:
    wanted = {number for number, name in ((1, "stdout"), (2, "stderr")) if call.flag(name)}
    if not wanted:
        raise InvalidArgument("Bad parameters: you must choose at least one stream")
    found = await lookup.container(call)
    terminal, times = found.spec.task.container.tty, call.flag("timestamps")
    details = _details(found) if call.flag("details") else ""
    request = node.TaskLogsRequest(
        task_ids=[found.id],
        follow=call.flag("follow"),
        tail=call.tail(),
        since=call.time("since"),
        until=call.time("until"),
        in_runs=True,
    )

    async def parts() -> AsyncGenerator[bytes]:
        async for record in call.node.logs.TaskLogs(request):
            lines = []
            for at, source, text in lines_of(record):
                number = _NUMBERS.get(source.stream, 2)
                if number in wanted:
                    words = [f"{rfc3339_fixed(*divmod(at, 10**9))} " if times else "", f"{details} " if details else ""]
                    end = b"\n" if source.whole else b""
                    line = "".join(words).encode() + (text or source.notice.encode()) + end
                    lines.append(line if terminal else frame(number, line))
            if lines:
                yield b"".join(lines)

    return Document(parts(), stream_type(call, terminal=terminal))


def _details(container: containers.LocalContainer) -> str:
    task = container.spec.task
    values = log_drivers.tag_values(container.id, container.name, task.container.image)
    return log_drivers.details(task.log.options, labels_of(container), container.environment, values)


async def lines_before(call: Call, container_id: str) -> AsyncGenerator[tuple[int, bytes]]:
    """What the container has written so far, with the number of each line's stream."""
    request = node.TaskLogsRequest(task_ids=[container_id], tail=-1, in_runs=True)
    async for record in call.node.logs.TaskLogs(request):
        for _, source, text in lines_of(record):
            if not source.notice:
                yield _NUMBERS.get(source.stream, 1), text + (b"\n" if source.whole else b"")
