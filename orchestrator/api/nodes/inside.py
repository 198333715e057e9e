"""The gRPC service `Inside`, which gives users access to running tasks.

Every manager serves it from its own replica, even if there is no leader. The manager finds the task's node and relays data
between the caller and the node's agent. Each caller has its own call to the agent, so a slow reader does not delay others.
"""

import asyncio
import logging
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any

import grpc
from swarm.audit.calls import note_name
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, SwarmError, Unavailable, from_rpc
from swarm.concurrency.cancellation import raise_if_cancelled
from swarm.identity.authorization import is_team_member
from swarm.identity.redaction import action_without_arguments
from swarm.rpc import reads
from swarm.rpc.servers import current_peer, first_request
from swarm.rpc.streams import relayed
from swarm.rules.task_causes import takes_calls
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2
from swarm.v1.inside_pb2_grpc import InsideServicer, NodeInsideStub

from orchestrator.api.nodes.agents import AgentChannel, Answer, map_limited
from orchestrator.api.nodes.parts import AnswerBatch, NodeQuestion
from orchestrator.api.nodes.reads import AgentReader, AskSessions, no_sessions
from orchestrator.core.consensus import Consensus
from orchestrator.core.queries.lookup import find_service_or_task, name_of_task
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.events import task_attributes
from orchestrator.core.store.states import is_serving
from orchestrator.core.store.tables import node_name
from orchestrator.core.store.threads import run_scan_in_thread_if_large
from orchestrator.core.teams.admission import check_may_enter_task
from orchestrator.core.teams.visibility import visible_snapshot

log = logging.getLogger(__name__)

LOOK_TIMEOUT = 3.0  # seconds for a node to report the resource usage of its tasks
MAX_INSPECTED = 20_000  # tasks; their figures fit into one message
READ_TIMEOUT = 5.0  # seconds to catch up with the leader
MAX_COMMAND = 200  # characters of a command in its event
_ACTIONS = {"exec": "exec_start", "forward": "port-forward"}  # the other actions have the names of their commands


@dataclass(eq=False)
class InsideService(InsideServicer):
    """The servicer. `agent_channel` returns the connection to a node's agent. `record` writes an event."""

    store: Store
    consensus: Consensus
    agent_channel: AgentChannel
    record: Callable[[types_pb2.Event], Awaitable[None]]
    agent_sessions: AskSessions = no_sessions

    def __post_init__(self) -> None:
        self._agents = AgentReader(self.store, self.agent_channel, self.agent_sessions)
        self._recording: set[asyncio.Task[None]] = set()

    def _note(self, event: types_pb2.Event) -> None:
        """Records who accesses a task. The call does not wait for this, because access must also work without a leader."""
        attributes, action = event.attributes, action_without_arguments(event.action)
        log.info("%s: %s in task %s on node %s", attributes["user"], action, event.id, attributes["node"])
        recording = asyncio.create_task(self._recorded(event))
        self._recording.add(recording)
        recording.add_done_callback(self._recording.discard)

    async def _recorded(self, event: types_pb2.Event) -> None:
        try:
            await self.record(event)
        except SwarmError as error:
            raise_if_cancelled()
            action = action_without_arguments(event.action)
            log.warning("only this log says that %s used %s: %s", event.attributes["user"], action, error)

    async def Connect(
        self, requests: AsyncIterator[inside.ConnectRequest], context: Any
    ) -> AsyncIterator[inside.ConnectResponse]:
        first = await first_request(requests)
        opening = first.opening
        task = await self._task(opening.reference, any_state=opening.resume or opening.attach.start)
        if is_team_member(current_peer()):
            check_may_enter_task(self.store.snapshot(), current_peer().deploys, task, opening)
            # A node finds a session by its id alone, whichever task the opening names.
            opening.session_id = sha256(f"{task.id} {opening.session_id}".encode()).hexdigest()[:32]
        node = self.store.snapshot().nodes.get(task.node_id)
        if node is None:
            raise NotFound(f"the node of task {name_of_task(task)} was removed")
        opened = inside.Opened(task_id=task.id, task_name=name_of_task(task), node_name=node_name(node))
        if not opening.resume:
            self._note(access_event(current_peer().name, opening, task, self.store.snapshot()))
        opening.reference = task.id
        note_name(task.id, opened.task_name)
        connect, agent = NodeInsideStub(self.agent_channel(node)).Connect, f'the agent of node "{opened.node_name}"'
        async for response in relayed(connect, first, requests, agent, handshake=True):
            if response.HasField("opened"):
                response.opened.CopyFrom(opened)
            yield response

    async def Look(self, request: inside.LookRequest, context: Any) -> inside.LookResponse:
        return _joined(await (await self._question(request)).whole())

    async def StreamLook(self, request: inside.LookRequest, context: Any) -> AsyncIterator[inside.LookResponse]:
        async with aclosing((await self._question(request)).parts()) as parts:
            async for part in parts:
                yield _joined(part)

    async def _question(self, request: inside.LookRequest) -> NodeQuestion[inside.LookResponse]:
        """Prepares the question for the nodes of the tasks. A node that does not answer gets a response with a notice."""
        request.hosts &= not is_team_member(current_peer())
        tasks = await self._running_tasks(request.references)
        if len(tasks) > MAX_INSPECTED and request.hosts:
            tasks = ()
        elif len(tasks) > MAX_INSPECTED:
            raise InvalidArgument(
                f"{len(tasks)} tasks are too many to look at; name services with at most {MAX_INSPECTED}"
            )
        by_node: dict[str, list[str]] = {}  # the ids of the tasks
        for task in tasks:
            by_node.setdefault(task.node_id, []).append(task.id)
        if request.hosts and not request.references:
            for node in self.store.snapshot().nodes:
                if node.status.state != types_pb2.NODE_STATE_DOWN:
                    by_node.setdefault(node.id, [])
        names = {task.id: name_of_task(task) for task in tasks}
        asked = [
            (node, inside.LookRequest(references=by_node[node.id], processes=request.processes, hosts=request.hosts))
            for node in filter(None, map(self.store.snapshot().nodes.get, by_node))
        ]
        return NodeQuestion([node for node, _ in asked], partial(self._look_at_all, asked, names))

    async def _running_tasks(self, references: Iterable[str]) -> Collection[types_pb2.Task]:
        """The running tasks that the references mean, or all running tasks if there are no references.

        A reference may be the name of a stack, unless a service has that name too."""
        if not references:
            seen = self._seen().tasks
            return await run_scan_in_thread_if_large(self.store.snapshot(), lambda _: list(filter(_runs, seen)))
        found: dict[str, types_pb2.Task] = {}
        for reference in references:
            found.update((task.id, task) for task in await self._tasks_named(reference) if _runs(task))
        return found.values()

    async def _tasks_named(self, reference: str) -> Iterable[types_pb2.Task]:
        seen = self._seen()
        if reference and not seen.services.named(reference) and (services := services_of(seen, reference)):
            return [task for service in services for task in seen.tasks.of_service(service.id)]
        first = await self._task(reference)
        snapshot = self.store.snapshot()
        service = snapshot.services.get(first.service_id)
        whole = service is not None and reference in (service.spec.name, service.id)
        return snapshot.tasks.of_service(first.service_id) if whole else (first,)

    async def _look_at_all(
        self,
        asked: Sequence[tuple[types_pb2.Node, inside.LookRequest]],
        names: Mapping[str, str],
        found: Callable[[Answer[inside.LookResponse]], None],
    ) -> None:
        """Asks each node in its session, and calls those that did not answer there.

        That includes nodes that count as down, because this replica may be outdated. `names` has those of the tasks."""
        rest = dict(enumerate(asked))

        def take(number: int, result: list[inside.LookResponse] | SwarmError) -> None:
            if not result or not isinstance(result, list):
                return
            (node, request), answer = rest.pop(number), result[0]
            response = inside.LookResponse(
                tasks=asked_usage(request, answer), hosts=answer.hosts, notices=answer.notices
            )
            for usage in response.tasks:
                usage.task_name, usage.node_name = names[usage.task_id], node_name(node)
            for host in response.hosts:
                host.node_id = node.id
            found((node, response))

        async def call(number: int) -> None:
            take(number, [await self._look(*asked[number])])

        await self._agents.each_in_sessions(reads.LOOK, asked, LOOK_TIMEOUT, take)
        await map_limited(list(rest), call)

    async def _look(self, node: types_pb2.Node, request: inside.LookRequest) -> inside.LookResponse:
        try:
            return await NodeInsideStub(self.agent_channel(node)).Look(request, timeout=LOOK_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise_if_cancelled()
            notice = f'node "{node_name(node)}" does not answer: {from_rpc(error, "its agent")}'
            return inside.LookResponse(notices=[notice])

    def _seen(self) -> Snapshot:
        return visible_snapshot(self.store.snapshot(), current_peer())

    async def _task(self, reference: str, *, any_state: bool = False) -> types_pb2.Task:
        """The task that a reference means. If `any_state` is set, it need not run."""
        try:
            return running_task(self._seen(), reference, any_state=any_state)
        except NotFound, FailedPrecondition:
            # This manager's replica may be outdated.
            if self.consensus.leadership().is_leader:
                await self.consensus.read_barrier(timeout=READ_TIMEOUT)
            elif not self.consensus.is_current():
                raise Unavailable(
                    f'this manager has no leader and knows no running task "{reference}"; try again later'
                ) from None
            return running_task(self._seen(), reference, any_state=any_state)


def _joined(part: AnswerBatch[inside.LookResponse]) -> inside.LookResponse:
    joined = inside.LookResponse(waiting_for=part.waiting_for)
    for _, response in part.responses:
        joined.MergeFrom(response)
    return joined


def running_task(snapshot: Snapshot, reference: str, *, any_state: bool = False) -> types_pb2.Task:
    """The task with this name or id, or a running task of the service with this name.

    Of a service's tasks on nodes that are up, it prefers those that serve, and then the lowest slot.

    If `any_state` is set, the named task need not run. Raises NotFound, InvalidArgument (ambiguous), FailedPrecondition (not
    running)."""
    found = find_service_or_task(snapshot, reference)
    if isinstance(found, types_pb2.Task):
        if any_state or _runs(found):
            return found
        state = types_pb2.TaskState.Name(found.status.state).removeprefix("TASK_STATE_").lower()
        raise FailedPrecondition(f"task {name_of_task(found)} does not run: it is {state}")
    running = [task for task in snapshot.tasks.of_service(found.id) if _runs(task) and _is_up(snapshot, task)]
    if not running:
        raise FailedPrecondition(
            f'service "{reference}" has no task that runs; `swarmctl service ps {reference}` says why'
        )
    return min(running, key=lambda task: (not is_serving(task), task.slot, task.node_id, task.id))


def _is_up(snapshot: Snapshot, task: types_pb2.Task) -> bool:
    node = snapshot.nodes.get(task.node_id)
    return node is not None and takes_calls(node)


def _runs(task: types_pb2.Task) -> bool:
    """Whether its container runs. A task stays STARTING until it is ready."""
    is_probed = task.status.state == types_pb2.TASK_STATE_STARTING and bool(task.status.health)
    return is_probed or task.status.state == types_pb2.TASK_STATE_RUNNING


def access_event(who: str, opening: inside.Opening, task: types_pb2.Task, snapshot: Snapshot) -> types_pb2.Event:
    """The event that says who accessed which task, and how."""
    what = opening.WhichOneof("what") or ""
    attributes = task_attributes(task, snapshot) | {"user": who}
    action = _ACTIONS.get(what, what)
    if what == "exec":
        action += f": {shlex.join(opening.exec.arguments)[:MAX_COMMAND]}"
    elif what == "copy":
        attributes["path"] = opening.copy.path
    elif what == "forward":
        attributes["port"] = str(opening.forward.port)
    return types_pb2.Event(type="task", action=action, id=task.id, attributes=attributes)


def asked_usage(request: inside.LookRequest, response: inside.LookResponse) -> list[inside.TaskUsage]:
    """The usage of the tasks that a node was asked about. Its word does not count for the tasks of other nodes."""
    asked = set(request.references)
    return [usage for usage in response.tasks if usage.task_id in asked]
