"""Merges the logs of services or of one task from all nodes into one stream.

The manager calls the agent of each node (`NodeAgent.TaskLogs`). Each call puts its lines into a bounded queue, so a fast
agent has to wait for a slow reader. Existing lines are sorted by time across all nodes. With `follow`, new lines come behind
them in the order in which they arrive, also from tasks that start later.

If there are many nodes, their sessions bring the existing lines (`orchestrator.api.nodes.reads`). Only nodes with many lines
then get a call.

With `unsorted`, slow nodes do not hold up the others. The logs then come in parts, and each part is sorted by itself.

Nodes also keep the logs of tasks that have left the store. With `archived`, the manager also asks all nodes which they have.

If a node is unreachable, the stream contains a notice and continues.
"""

import asyncio
import heapq
import math
import random
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import KW_ONLY, dataclass
from functools import partial
from itertools import batched, chain, islice
from operator import itemgetter

import grpc
from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.errors import DeadlineExceeded, NotFound, SwarmError, from_rpc
from swarm.basics.names import MAX_LOG_TASKS, some_of
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.concurrency.retry import Backoff
from swarm.identity.peers import LOCAL_PEER, Peer
from swarm.rpc import reads
from swarm.rpc.cancellable_stream import CancellableStream
from swarm.rpc.streams import in_parts
from swarm.rules.log_lines import Line, LineReader, LineSource, LineWriter, grep_filter, in_order
from swarm.rules.task_causes import cause_of
from swarm.v1 import control_pb2, node_pb2, types_pb2
from swarm.v1.node_pb2_grpc import NodeAgentStub

from orchestrator.api.listing import matching
from orchestrator.api.lists import SERVICE_FILTERS
from orchestrator.api.nodes.agents import MAX_CONCURRENT, AgentChannel, ConcurrencyLimit
from orchestrator.api.nodes.parts import PART_INTERVAL
from orchestrator.api.nodes.reads import AgentReader, AskSessions, no_sessions
from orchestrator.core.queries.lookup import find_service_or_task, name_of_task
from orchestrator.core.queries.stopping_tasks import is_still_stopping
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.states import is_live, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.visibility import VisibilityFilter, visible_snapshot

QUEUE_BATCHES = 4
BATCH_LINES = 1_000  # of those that the sessions brought
RECORD_TIMEOUT = 10.0  # seconds to wait for the next record, unless the caller follows the logs
SEARCH_TIMEOUT = 600.0  # the same with `grep`: a node may read all its logs before it finds a line
SCAN_DELAY_PER_TASK = 0.0001  # seconds between two scans for new tasks, for each task of the services
OUT_OF_ORDER = "the lines above may not be sorted by time, because some nodes answered late; --sort waits for all"

Batches = asyncio.Queue[list[Line] | None]  # None marks the end
type Log = Iterator[Line] | AsyncIterator[list[Line]]  # all lines are here, or they still arrive


@dataclass(frozen=True)
class Limits:
    tasks_per_call: int = MAX_LOG_TASKS
    agent_timeout: float = 5.0  # seconds that an agent may be silent before its logs count as missing
    patience: float = 3.0  # seconds that `unsorted` waits for a few nodes, so that their lines usually stay sorted


_BACKOFF = Backoff(first=0.1, maximum=10.0)
_LIMITS = Limits()


class _Replaced(Exception):
    """This manager replaced the connection, for example after its certificate was renewed. The next call gets a new one."""


def has_log(task: types_pb2.Task) -> bool:
    """Whether a node started the task's container or one of its steps, or tried to."""
    has_started = task.status.state >= types_pb2.TASK_STATE_STARTING
    return bool(task.node_id) and (has_started or cause_of(task.status) == types_pb2.TASK_CAUSE_RUNS_STEP)


@dataclass(eq=False)
class LogStream:
    """One `ServiceLogs` call."""

    store: Store
    agent_channel: AgentChannel
    request: control_pb2.ServiceLogsRequest
    _: KW_ONLY
    rng: random.Random
    now: float  # seconds since the epoch
    limits: Limits = _LIMITS
    caller: Peer = LOCAL_PEER
    sessions: AskSessions = no_sessions

    def __post_init__(self) -> None:
        self._agents = AgentReader(self.store, self.agent_channel, self.sessions)
        self._service_id = self._task_id = ""  # at most one is set; neither with filters
        self._unknown: NotFound | None = None  # the store lacks the reference, but nodes may have its logs
        self._has_archived = False
        self._concurrency = ConcurrencyLimit()
        self._begun: set[str] = set()  # ids of the tasks for which reading has begun

    async def records(self) -> AsyncIterator[control_pb2.LogRecord]:
        """Yields all records. With `follow`, ends when the services or the task are gone. Raises NotFound, InvalidArgument."""
        grep_filter(self.request.grep)  # refuses a bad pattern before the nodes get it
        self._find_subject(visible_snapshot(self.store.snapshot(), self.caller))
        writer = LineWriter(self.request)
        async with CancellableStream(self._lines()) as batches:
            async for batch in batches:
                if isinstance(batch, control_pb2.LogRecord):
                    yield batch
                    continue
                for record in writer.records(self._visible(batch)):
                    yield record

    def _visible(self, lines: list[Line]) -> list[Line]:
        """The lines that the caller may see."""
        return lines

    def _find_subject(self, snapshot: Snapshot) -> None:
        if self.request.filters:
            if not self._services(snapshot):
                raise NotFound("no service matches the filters; `swarmctl service ls` lists the services")
            return
        try:
            found = find_service_or_task(snapshot, self.request.reference)
        except NotFound as error:
            if not self.request.archived:
                raise
            self._unknown = error
            return
        if isinstance(found, types_pb2.Task):
            self._task_id = found.id
        else:
            self._service_id = found.id

    def _services(self, snapshot: Snapshot) -> list[str]:
        """The ids of the requested services that exist."""
        snapshot = visible_snapshot(snapshot, self.caller)
        if self.request.filters:
            return [service.id for service in matching(snapshot.services, self.request.filters, SERVICE_FILTERS)]
        return [self._service_id] if self._service_id in snapshot.services else []

    async def _lines(self) -> AsyncIterator[list[Line] | control_pb2.LogRecord]:
        """Yields the existing lines of all nodes, oldest first. With `follow`, then yields new lines as they arrive."""
        snapshot = self.store.snapshot()
        readers = await run_scan_in_thread_if_large(snapshot, self._new_readers)
        async for batch in self._existing(snapshot, readers):
            yield batch
        if self._unknown is not None and not self._has_archived:
            raise self._unknown
        if self.request.follow:
            async for new in self._following(readers):
                yield new

    def _new_readers(self, snapshot: Snapshot) -> list[NodeLogs]:
        """Readers for the tasks that have none yet."""
        found = []
        unread = (task for task in self._tasks(snapshot) if task.id not in self._begun)
        for node_id, tasks in _batches(unread, self.limits.tasks_per_call):
            self._begun.update(task.id for task in tasks)
            found.append(self._reader(node_id, {task.id: name_of_task(task) for task in tasks}))
        return found

    async def _archive_readers(self, snapshot: Snapshot) -> tuple[list[NodeLogs], list[str]]:
        """Readers for the tasks that have left the store, and a notice if some nodes cannot say which they have."""
        if not self.request.archived or self.request.access or self._task_id:
            return [], []
        reference = "" if self._unknown is None else self.request.reference
        request = node_pb2.FindLogsRequest(service_ids=self._services(snapshot), reference=reference)
        nodes = {node.id: node for node in snapshot.nodes}
        responses, _ = await self._agents.read(
            reads.FIND_LOGS, ((node, request) for node in nodes.values()), RECORD_TIMEOUT
        )
        found = {node.id: each.task_names for node, each in responses if not isinstance(each, SwarmError)}
        readers, size, stored = [], self.limits.tasks_per_call, self.store.snapshot().tasks
        visibility = VisibilityFilter(snapshot, self.caller)
        for node_id, names in found.items():
            # The tasks of a removed service may still be in the store, but have no other reader.
            new = [
                (id_, name)
                for id_, name in names.items()
                if id_ not in self._begun and (reference or id_ not in stored) and visibility.sees("task", name)
            ]
            readers += [self._reader(node_id, dict(batch)) for batch in batched(new, size, strict=False)]
        silent = sorted(node_name(nodes[id_]) for id_ in nodes.keys() - found.keys())
        return readers, [f"logs of removed tasks may be missing: no answer from {some_of(silent)}"] if silent else []

    def _reader(self, node_id: str, names: Mapping[str, str], access: node_pb2.AccessFilter | None = None) -> NodeLogs:
        return NodeLogs(
            self.store,
            self.agent_channel,
            self.request,
            node_id,
            names,
            access=access,
            concurrency=self._concurrency,
            agent_timeout=self.limits.agent_timeout,
            rng=self.rng,
            began=self.now,
        )

    async def _existing(
        self, snapshot: Snapshot, readers: Sequence[NodeLogs]
    ) -> AsyncIterator[list[Line] | control_pb2.LogRecord]:
        patience = PART_INTERVAL if len(readers) > MAX_CONCURRENT else self.limits.patience
        is_split, with_lines = False, 0
        async with (
            asyncio.TaskGroup() as group,
            aclosing(
                in_parts(partial(self._open_all, snapshot, readers, group), patience if self.request.unsorted else None)
            ) as parts,
        ):
            async for logs, is_last in parts:
                if logs and not is_last and not is_split:
                    is_split = True
                    yield control_pb2.LogRecord(out_of_order=True)
                whole = [log for log in logs if isinstance(log, Iterator)]
                has_lines = False
                async for batch in in_order([_merged(whole), *(log for log in logs if isinstance(log, AsyncIterator))]):
                    has_lines |= bool(batch[-1].at)
                    yield batch
                with_lines += has_lines
        if is_split:
            yield control_pb2.LogRecord(out_of_order=False)
        if with_lines > 1:
            yield [Line(0, LineSource("", "", "", notice=OUT_OF_ORDER), b"")]

    async def _open_all(
        self, snapshot: Snapshot, readers: Sequence[NodeLogs], group: asyncio.TaskGroup, found: Callable[[Log], None]
    ) -> None:
        """Opens the logs of `readers`, and meanwhile looks for archived ones."""

        async def open_archived() -> None:
            archived, notices = await self._archive_readers(snapshot)
            self._has_archived = bool(archived)
            if notices:
                found(Line(0, LineSource("", "", "", notice=notice), b"") for notice in notices)
            await self._open(archived, group, found)

        await asyncio.gather(self._open(readers, group, found), open_archived())

    async def _open(self, readers: Sequence[NodeLogs], group: asyncio.TaskGroup, found: Callable[[Log], None]) -> None:
        """Calls `found` with the existing lines of each reader, as soon as the first ones are there. Calls to agents
        continue in `group`."""
        nodes = self.store.snapshot().nodes
        asked = [(nodes[reader.node_id], reader) for reader in readers if reader.node_id in nodes]
        rest = dict.fromkeys(readers)

        def take(number: int, result: list[control_pb2.LogRecord] | DeadlineExceeded) -> None:
            if isinstance(result, list):
                node, reader = asked[number]
                del rest[reader]
                found(chain.from_iterable(map(partial(reader.take, node, LineReader()), result)))

        async def read(reader: NodeLogs, queue: Batches) -> None:
            await reader.read(queue, follow=False)
            await queue.put(None)

        async def call(reader: NodeLogs) -> None:
            queue: Batches = asyncio.Queue(QUEUE_BATCHES)
            group.create_task(read(reader, queue))
            found(_queued(await queue.get(), queue))

        timeout = SEARCH_TIMEOUT if self.request.grep else RECORD_TIMEOUT
        requests = [(node, reader.request) for node, reader in asked]
        await self._agents.each_in_sessions(reads.TASK_LOGS, requests, timeout, take)
        await asyncio.gather(*map(call, rest))

    async def _following(self, readers: Sequence[NodeLogs]) -> AsyncIterator[list[Line]]:
        queue: Batches = asyncio.Queue(QUEUE_BATCHES)
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(self._follow_all(readers, queue))
            while not (reading.done() and queue.empty()):
                waiting: asyncio.Future[list[Line] | None] = asyncio.ensure_future(queue.get())
                try:
                    await asyncio.wait((waiting, reading), return_when=asyncio.FIRST_COMPLETED)
                    if waiting.done() and (batch := waiting.result()) is not None:
                        yield batch
                finally:
                    waiting.cancel()

    async def _follow_all(self, readers: Sequence[NodeLogs], queue: Batches) -> None:
        """Follows the tasks, and those that start later. Ends when no more lines can come."""
        snapshot, watch = self.store.watch()
        with watch:
            async with asyncio.TaskGroup() as group:
                for reader in readers:
                    group.create_task(reader.read(queue, follow=True))
                while True:
                    for reader in await run_scan_in_thread_if_large(snapshot, self._new_readers):
                        group.create_task(reader.read(queue, follow=True))
                    if not self._may_have_more(snapshot):
                        return
                    await asyncio.sleep(
                        SCAN_DELAY_PER_TASK * sum(map(snapshot.tasks.count_of_service, self._services(snapshot)))
                    )
                    snapshot = (await watch.next()).snapshot

    def _tasks(self, snapshot: Snapshot) -> list[types_pb2.Task]:
        """The requested tasks that have a log."""
        if self._task_id:
            task = snapshot.tasks.get(self._task_id)
            return [task] if task is not None and has_log(task) else []
        found: list[types_pb2.Task] = []
        for service_id in self._services(snapshot):
            tasks = list(snapshot.tasks.of_service(service_id))
            found += [task for task in tasks if has_log(task)] if self.request.ended else _current(snapshot, tasks)
        since = self.request.since
        return [task for task in found if not _exited_before(task, since)] if since.seconds else found

    def _may_have_more(self, snapshot: Snapshot) -> bool:
        """Whether more records can come: a service still exists, or the requested task has not ended."""
        task = snapshot.tasks.get(self._task_id)
        if self._task_id:
            return task is not None and task.status.state < types_pb2.TASK_STATE_COMPLETE
        return bool(self._services(snapshot))


class NodeLogs:
    """The logs of some tasks on one node. A second `read` continues where the first one ended.

    `names` has the tasks' names by id. With `access` it reads the access log, and `names` has those of services.
    `began` is the time of the user's command."""

    def __init__(
        self,
        store: Store,
        agent_channel: AgentChannel,
        wanted: control_pb2.ServiceLogsRequest,
        node_id: str,
        names: Mapping[str, str],
        *,
        access: node_pb2.AccessFilter | None = None,
        concurrency: ConcurrencyLimit,
        agent_timeout: float,
        rng: random.Random,
        began: float,
    ) -> None:
        self._began, self._has_notified = began, False
        self._concurrency, self._agent_timeout = concurrency, agent_timeout
        self._silent_since = math.inf  # the first wait for the concurrency limit does not count
        self._store, self._agent_channel, self.node_id, self._rng = store, agent_channel, node_id, rng
        self._names = names
        task_ids = list(names) if access is None else []
        self.request = node_pb2.TaskLogsRequest(task_ids=task_ids, access=access, tail=wanted.tail, in_runs=True)
        self.request.grep, self.request.masked, self.request.in_columns = wanted.grep, wanted.masked, True
        if wanted.HasField("since"):
            self.request.since.CopyFrom(wanted.since)
        if wanted.HasField("until"):
            self.request.until.CopyFrom(wanted.until)

    async def read(self, queue: Batches, *, follow: bool) -> None:
        """Puts the lines into the queue. Continues after a lost connection where it stopped.

        An agent may be silent for a moment, for example while its role changes. A longer silence causes a notice."""
        self.request.follow = follow
        loop = asyncio.get_running_loop()
        delays, self._silent_since = _BACKOFF.delays(self._rng), math.inf
        while True:
            snapshot = self._store.snapshot()
            node = snapshot.nodes.get(self.node_id)
            if node is None:
                label = self._store.history.name_of_removed("node", self.node_id) or self.node_id
                gone = ", ".join(sorted(set(self._names.values()))) if self.request.task_ids else "its proxy"
                await self._notice(queue, label, f"node {label} was removed; the logs of {gone} went with it")
                return
            before = self.request.since.ToNanoseconds()
            try:
                error = await self._read_call(node, queue)
            except _Replaced:
                continue
            if error is None or isinstance(error, NotFound):  # the end, or there is no log
                return
            if self.request.since.ToNanoseconds() != before:
                delays, self._silent_since, self._has_notified = _BACKOFF.delays(self._rng), loop.time(), False
            is_down = node.status.state == types_pb2.NODE_STATE_DOWN
            if is_down or loop.time() - self._silent_since >= self._agent_timeout:
                label = node_name(node)
                if not self._has_notified:
                    sentence = f'node "{label}" is not reachable, its logs are missing here: {error}'
                    await self._notice(queue, label, sentence, missing=True)
                    self._has_notified = True
                    self._skip_to_beginning()
                if not follow:
                    return
            if follow and self.request.task_ids and all(task_id not in snapshot.tasks for task_id in self._names):
                return
            await asyncio.sleep(next(delays))

    def _skip_to_beginning(self) -> None:
        """Makes the next call ask for all lines from `since` on, or else since the command began.

        Otherwise `tail` would cut off some of them when the node is back."""
        if self.request.tail == 0 or (self.request.tail > 0 and not self.request.HasField("since")):
            self.request.since.FromNanoseconds(max(self.request.since.ToNanoseconds(), int(self._began * 1e9)))
        self.request.tail = -1

    def take(self, node: types_pb2.Node, of_call: LineReader, record: control_pb2.LogRecord) -> list[Line]:
        """The lines of a record. Moves the start of the request behind them, so that the next call continues there."""
        label = node_name(node)
        for part in record.columns.sources if record.HasField("columns") else record.runs or (record,):
            part.task_name = self._names.get(part.task_id, part.task_name)
            part.node_id, part.node_name = node.id, label
        batch = of_call.lines(record)
        if batch[-1].at:
            self.request.since.FromNanoseconds(batch[-1].at + 1)
            self.request.tail = -1
        return batch

    async def _notice(self, queue: Batches, label: str, text: str, *, missing: bool = False) -> None:
        await queue.put([Line(0, LineSource("", "", self.node_id, label, notice=text, missing=missing), b"")])

    async def _read_call(self, node: types_pb2.Node, queue: Batches) -> SwarmError | None:
        """Makes one call to the agent and returns its error, if any. Raises _Replaced."""
        request, call, of_call = self.request, None, LineReader()
        timeout = RECORD_TIMEOUT
        try:
            async with self._concurrency.slot(), asyncio.timeout(RECORD_TIMEOUT):
                self._silent_since = min(self._silent_since, asyncio.get_running_loop().time())
                call = NodeAgentStub(self._agent_channel(node)).TaskLogs(request)
                await call.wait_for_connection()
            timeout = SEARCH_TIMEOUT if request.grep else RECORD_TIMEOUT
            while True:
                async with asyncio.timeout(None if request.follow else timeout):
                    record = await call.read()
                if not isinstance(record, control_pb2.LogRecord):  # the end
                    return None
                await queue.put(self.take(node, of_call, record))
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            return from_rpc(error, "its agent")
        except asyncio.CancelledError:
            raise_if_cancelled()
            raise _Replaced from None
        except TimeoutError:
            return SwarmError(f"it did not answer within {timeout:g} s")
        finally:
            if call is not None:
                call.cancel()


async def _queued(batch: list[Line] | None, queue: Batches) -> AsyncIterator[list[Line]]:
    """The first batch, and those that follow it in the queue."""
    while batch is not None:
        yield batch
        batch = await queue.get()


async def _merged(logs: Iterable[Iterator[Line]]) -> AsyncIterator[list[Line]]:
    """Merges logs that are all here. `in_order` would make a batch, and so a message, for each log."""
    lines = heapq.merge(*logs, key=itemgetter(0))
    while batch := list(islice(lines, BATCH_LINES)):
        yield batch


def _exited_before(task: types_pb2.Task, since: Timestamp) -> bool:
    """Whether the task exited before `since`.

    If so, it does not matter whether the task's node is reachable. An orphaned task may still run."""
    has_exited = types_pb2.TASK_STATE_COMPLETE <= task.status.state <= types_pb2.TASK_STATE_REJECTED
    return has_exited and task.status.at.seconds < since.seconds


def _current(snapshot: Snapshot, tasks: Sequence[types_pb2.Task]) -> list[types_pb2.Task]:
    """The latest tasks of each slot, and all tasks that are still stopping."""
    stopping = (task for task in tasks if has_log(task) and is_still_stopping(snapshot, task))
    return list({task.id: task for task in (*_latest(tasks), *stopping)}.values())


def _latest(tasks: Sequence[types_pb2.Task]) -> list[types_pb2.Task]:
    """The live tasks of each slot, or the last task if none is live. Skips removed slots if the service has others."""
    wanted = {_slot_of(task) for task in tasks if is_wanted(task)}
    slots: dict[tuple[int, str], list[types_pb2.Task]] = {}
    for task in filter(has_log, tasks):
        if not wanted or _slot_of(task) in wanted:
            slots.setdefault(_slot_of(task), []).append(task)
    return [
        task
        for found in slots.values()
        for task in (
            [each for each in found if is_live(each)] or [max(found, key=lambda each: each.meta.created_index)]
        )
    ]


def _slot_of(task: types_pb2.Task) -> tuple[int, str]:
    return task.slot, "" if task.slot else task.node_id


def _batches(tasks: Iterable[types_pb2.Task], size: int) -> Iterator[tuple[str, list[types_pb2.Task]]]:
    """Yields each node id with its tasks, in batches of at most `size`."""
    nodes: dict[str, list[types_pb2.Task]] = {}
    for task in tasks:
        nodes.setdefault(task.node_id, []).append(task)
    for node_id, found in nodes.items():
        for first in range(0, len(found), size):
            yield node_id, found[first : first + size]
