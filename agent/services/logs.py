"""The gRPC service `NodeAgent`: returns the logs of this node's containers or of its proxy, merged by time, and follows them.

Existing lines are sorted strictly by time. New lines are sent as soon as they are written, so only lines that arrive
together are sorted.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field, replace
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import InvalidArgument, first_error
from swarm.basics.names import MAX_LOG_TASKS
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host.paths import exists
from swarm.rules.log_lines import Filter, Line, LineSource, LineWriter, grep_filter, in_order
from swarm.rules.long_lines import LinePieces, joined
from swarm.specs.containers.log_drivers import file_limit
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.node_pb2_grpc import NodeAgentServicer

from agent.containers.container import Container
from agent.containers.engine import Engine
from agent.containers.listeners import read_listeners
from agent.host.layout import ContainerOwner
from agent.logs.files import files_with_output
from agent.logs.masked import masked_end
from agent.logs.origin import SHORT_ID
from agent.logs.reading import read
from agent.proxy.traffic.access_log import AccessLines
from agent.runtime.masks import Masks
from agent.tasks import route_checks

QUEUE_BATCHES = 16  # kept in memory for a slow client; further lines stay on disk

_STREAMS = {"stdout": control.LOG_STREAM_STDOUT, "stderr": control.LOG_STREAM_STDERR}


@dataclass(frozen=True)
class TaskLog:
    """One container's log file, and the labels of its lines."""

    task_id: str
    name: str
    node_id: str
    path: Path
    exited: asyncio.Event
    masks: Masks = field(default_factory=Masks)

    def masked(self, secrets: Path) -> TaskLog:
        """This log with the secrets of that directory masked.

        Once they are gone, only the last lines are left. Raises OSError."""
        masks, end = Masks.load(secrets), masked_end(self.path)  # in this order, because a release may come between
        return replace(self, path=end) if exists(end) else replace(self, masks=masks)

    async def lines(self, **limits: Any) -> AsyncGenerator[list[Line]]:
        """See `agent.logs.reading.read`."""
        sources = {
            (name, whole): LineSource(self.task_id, self.name, self.node_id, stream=stream, whole=whole)
            for name, stream in _STREAMS.items()
            for whole in (True, False)
        }
        async with aclosing(read(self.path, exited=self.exited, **limits)) as batches:
            async for batch in batches:
                lines = [Line(at, sources[stream, whole], text) for at, stream, text, whole in batch]
                yield [each._replace(text=self.masks.hide(each.text)) for each in lines] if self.masks.parts else lines


@dataclass(frozen=True)
class Searched:
    """The lines of a log that a filter keeps."""

    log: Log
    keep: Filter

    async def lines(self, *, tail: int | None = None, **limits: Any) -> AsyncGenerator[list[Line]]:
        """The lines that match the search. `tail` counts the kept lines only, so it needs the whole log."""
        if tail == 0:
            return
        newest: deque[list[Line]] = deque(maxlen=tail)
        async with aclosing(self._matches(limits)) as batches:
            async for batch in batches:
                if tail is not None:
                    newest.extend(batch)
                elif batch:
                    yield list(chain.from_iterable(batch))
        if newest:
            yield list(chain.from_iterable(newest))

    async def _matches(self, limits: Mapping[str, Any]) -> AsyncGenerator[list[list[Line]]]:
        """Yields the matching lines in batches, each line as its pieces."""
        pieces = LinePieces()
        async with aclosing(self.log.lines(**limits)) as batches:
            async for batch in batches:
                yield self._kept(map(pieces.feed, batch))
        yield self._kept(pieces.unfinished())

    def _kept(self, lines: Iterable[list[Line]]) -> list[list[Line]]:
        return [pieces for pieces in lines if pieces and self.keep([joined(pieces)])]


Log = TaskLog | AccessLines | Searched


class NodeAgentService(NodeAgentServicer):
    def __init__(self, engine: Engine, access_log: Path | None = None) -> None:
        self._engine = engine
        self._archive = engine.backends.log_archive
        self._access_log = access_log

    async def FindLogs(self, request: node.FindLogsRequest, context: Any) -> node.FindLogsResponse:
        def is_wanted(task_id: str, service_id: str, service_name: str) -> bool:
            if request.reference:
                return request.reference in (service_name, task_id, task_id[:SHORT_ID])
            return service_id in request.service_ids

        found = node.FindLogsResponse()
        for container in self._engine.all(ContainerOwner.TASK):  # the managers may have removed one a moment ago
            labels = container.view.spec.task.container.labels
            service_id, service_name = (labels.get(f"com.docker.swarm.service.{key}", "") for key in ("id", "name"))
            if is_wanted(container.id, service_id, service_name) and files_with_output(container.log_path):
                found.task_names[container.id] = container.short_name
        for log in await self._archive.all():
            if is_wanted(log.task_id, log.service_id, log.service_name):
                found.task_names[log.task_id] = log.task_name
        return found

    async def AskRoute(self, request: node.AskRouteRequest, context: Any) -> node.AskRouteResponse:
        container, check = self._engine.get(request.task_id), request.check
        state = None if container is None else await self._engine.backends.runtime.state(container.id)
        if state is None or not state.pid:
            return node.AskRouteResponse()
        listeners = await asyncio.to_thread(read_listeners, state.pid)
        address = route_checks.address_inside_task(listeners or [], check.port)
        if not address:
            return node.AskRouteResponse()
        status = await route_checks.send_route_check(
            address, check.port, check, route_checks.NEW_TIMEOUT, beside=state.pid
        )
        return node.AskRouteResponse(status=status)

    async def _archived(self) -> dict[str, TaskLog]:
        exited = asyncio.Event()
        exited.set()
        return {
            log.task_id: TaskLog(log.task_id, log.task_name, log.node_id, self._archive.path_of(log), exited)
            for log in await self._archive.all()
        }

    def _access_lines(self, request: node.TaskLogsRequest) -> list[Log]:
        if request.HasField("access") and self._access_log is not None:
            return [AccessLines(self._access_log, request.access)]
        return []

    def _filtered(self, logs: list[Log], request: node.TaskLogsRequest) -> list[Log]:
        if request.masked:
            secrets = self._engine.backends.directories.files
            logs = [log.masked(secrets / log.task_id) for log in logs if isinstance(log, TaskLog)]
        if request.grep:
            keep = grep_filter(request.grep)
            logs = [Searched(log, keep) for log in logs]
        return logs

    async def TaskLogs(self, request: node.TaskLogsRequest, context: Any) -> AsyncGenerator[control.LogRecord]:  # noqa: C901
        if len(request.task_ids) > MAX_LOG_TASKS:
            raise InvalidArgument(f"the logs of at most {MAX_LOG_TASKS} tasks can be asked for at once")
        if context is not None:  # a read through the session has none
            await context.send_initial_metadata(())  # otherwise a quiet log would look like a node that does not answer
        logs = self._access_lines(request)
        containers = {task_id: self._engine.get(task_id) for task_id in request.task_ids}
        archived = await self._archived() if any(map(_may_be_archived, containers.values())) else {}
        for task_id, container in containers.items():
            if task_id in archived:
                logs.append(archived[task_id])
            elif container is None:
                yield control.LogRecord(task_id=task_id, notice="this node holds no log of the task any more")
            elif not file_limit(container.view.spec.task.log):
                yield control.LogRecord(task_id=task_id, notice="its output is not kept: the log driver is none")
            else:
                node_id = container.view.spec.task.container.labels.get("com.docker.swarm.node.id", "")
                logs.append(
                    TaskLog(task_id, container.short_name, node_id, container.log_path, container.output_complete)
                )
        logs = self._filtered(logs, request)
        now = int(self._engine.backends.clock.wall() * 1e9)
        since = _nanoseconds(request.since) if request.HasField("since") else None
        until = _nanoseconds(request.until) if request.HasField("until") else None
        tail = request.tail if request.tail >= 0 else None
        history_until = now if until is None else min(until, now)
        async with AsyncExitStack() as stack:
            history = merged(logs, tail=tail, since=since, until=history_until)
            parts = [await stack.enter_async_context(aclosing(history))]
            if request.follow and (until is None or until > now):
                new = following(logs, max(now + 1, since or 0), until)
                parts.append(await stack.enter_async_context(aclosing(new)))
                await anext(new)
            writer = LineWriter(request)
            for part in parts:
                async for batch in part:
                    for record in writer.records(batch):
                        yield record
        if request.follow:  # clients take the end of the stream for the exit
            await _exits_shown(containers.values())


def _may_be_archived(container: Container | None) -> bool:
    return container is None or (container.owner is ContainerOwner.TASK and not container.is_running)


async def _exits_shown(containers: Iterable[Container | None]) -> None:
    for container in filter(None, containers):
        await container.until_exit_is_shown()


def _nanoseconds(value: Timestamp) -> int:
    return value.seconds * 10**9 + value.nanos


async def merged(logs: Sequence[Log], *, tail: int | None, since: int | None, until: int) -> AsyncGenerator[list[Line]]:
    """Yields the existing lines of all logs, sorted by time. `tail` limits the lines of each task."""
    readers = [log.lines(tail=tail, since_ns=since, until_ns=until) for log in logs]
    try:
        async for batch in in_order(readers):
            yield batch
    finally:
        for reader in readers:
            await reader.aclose()


async def following(
    logs: Sequence[Log], since: int, until: int | None, *, queue_size: int = QUEUE_BATCHES
) -> AsyncGenerator[list[Line]]:
    """Yields lines written since `since`, until all containers have exited.

    The first batch is empty. From then on the logs are open, so rotation takes no lines while the caller does other work."""
    queue: asyncio.Queue[list[Line] | None] = asyncio.Queue(queue_size)

    async def pump(log: Log) -> None:
        async with aclosing(log.lines(since_ns=since, until_ns=until, follow=True)) as batches:
            async for batch in batches:
                await queue.put(batch)

    async def pump_all() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for log in logs:
                    group.create_task(pump(log))
        except ExceptionGroup as errors:
            await queue.put(None)
            raise first_error(errors) from errors
        await queue.put(None)  # not in a `finally`: after a cancellation nothing reads the queue, and `put` would block

    pumping = asyncio.create_task(pump_all())
    try:
        yield []
        over = False
        while not over:
            batches = [await queue.get()]
            while not queue.empty():
                batches.append(queue.get_nowait())
            over = None in batches
            if lines := sorted((line for batch in batches if batch for line in batch), key=itemgetter(0)):
                yield lines
        await pumping
    finally:
        await cancel_and_wait(pumping)
