"""The session with a manager, against real gRPC on a Unix socket and a manager that follows a script."""

import asyncio
import contextlib
import errno
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.basics.clock import SystemClock, duration
from swarm.basics.errors import NodeRemoved, Unavailable, to_status
from swarm.identity.peers import TlsMaterial
from swarm.rpc.channels import open_local
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2_grpc import DispatcherServicer, add_DispatcherServicer_to_server

from agent.session.client import SessionClient
from agent.session.mirror import StaleAssignments
from tests.support.agents.fakes import assignments, make_task
from tests.support.waiting import until

Script = Callable[["Conversation"], Awaitable[None]]


class Conversation:
    """One session as a manager sees it."""

    def __init__(self, context: Any, hello: dispatcher.SessionHello) -> None:
        self._context, self.hello = context, hello

    async def read(self, kind: str) -> Any:
        """The next message of a kind; others are passed over."""
        async with asyncio.timeout(10):
            while True:
                message = await self._context.read()
                assert message is not grpc.aio.EOF, f"the agent ended the session before it said {kind}"
                if message.WhichOneof("message") == kind:
                    return getattr(message, kind)

    async def start(self, period: float = 1.0, **settings: Any) -> None:
        chosen = dispatcher.SessionSettings(heartbeat_period=duration(period), **settings)
        await self.send(start=dispatcher.SessionStart(session_id="s", settings=chosen))

    async def send(self, **message: Any) -> None:
        await self._context.write(dispatcher.ManagerMessage(**message))
        await asyncio.sleep(0.05)  # on a busy host, the agent may react before `write` returns


class Manager(DispatcherServicer):
    """Plays its scripts, one for each session."""

    def __init__(self, path: Path, *scripts: Script) -> None:
        self.path = path
        self.scripts = list(scripts)
        self.server = grpc.aio.server()
        add_DispatcherServicer_to_server(self, self.server)
        self.server.add_insecure_port(f"unix:{path}")
        self.done: asyncio.Queue[None] = asyncio.Queue()
        self.is_asked = asyncio.Event()

    async def Session(self, request_iterator: Any, context: Any) -> None:
        # First, as a real manager does: an agent cannot write to a stream that has ended.
        hello = (await context.read()).hello
        await self.scripts.pop(0)(Conversation(context, hello))
        self.done.put_nowait(None)

    async def ListVolumeUsers(self, request: dispatcher.VolumeUsersRequest, context: Any) -> dispatcher.VolumeUsers:
        if "slow" in request.volumes:
            self.is_asked.set()
            await asyncio.Event().wait()
        return dispatcher.VolumeUsers(newest=request.volumes)


class Handler:
    def __init__(self) -> None:
        self.received: list[dispatcher.Assignments] = []
        self.watermarks: list[int] = []
        self.stale = False
        self.updated = asyncio.Event()

    def hello(self) -> dispatcher.SessionHello:
        return dispatcher.SessionHello(boot_id="boot", boot_counter=4, seen_epoch=1, seen_index=9)

    async def settings(self, settings: dispatcher.SessionSettings) -> None:
        self.last_settings = settings

    async def assignments(self, message: dispatcher.Assignments) -> None:
        if self.stale:
            raise StaleAssignments("older")
        self.received.append(message)
        self.updated.set()

    def watermark(self, index: int) -> None:
        self.watermarks.append(index)
        self.updated.set()

    def lease_request(self) -> int:
        return 0

    async def leases(self, answer: dispatcher.Leases) -> None:
        pass

    def session_over(self) -> None:
        pass


@contextlib.asynccontextmanager
async def session(
    tmp_path: Path, *managers: list[Script], **timing: float
) -> AsyncIterator[tuple[SessionClient, Handler, list[Manager]]]:
    running = [Manager(tmp_path / f"m{number}", *scripts) for number, scripts in enumerate(managers)]
    for manager in running:
        await manager.server.start()
    handler = Handler()
    connected = SessionClient(
        handler,
        lambda: [str(manager.path) for manager in running],
        lambda: TlsMaterial(b"", b"", b""),
        clock=SystemClock(),
        rng=random.Random(3),
        connect=lambda address, tls, name, ping: open_local(Path(address)),
        **timing,
    )
    task = asyncio.create_task(connected.run())
    handler.task = task  # type: ignore[attr-defined]
    try:
        yield connected, handler, running
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        for manager in running:
            await manager.server.stop(None)


async def finished(manager: Manager) -> None:
    """Waits until a script has run to its end. Not for a script that makes the agent hang up: gRPC may cancel it first."""
    async with asyncio.timeout(10):
        await manager.done.get()


async def test_hello_names_the_boot_and_what_was_seen(tmp_path: Path) -> None:
    async def script(talk: Conversation) -> None:
        hello = talk.hello
        assert (hello.boot_id, hello.boot_counter, hello.seen_epoch, hello.seen_index) == ("boot", 4, 1, 9)
        await talk.start()

    async with session(tmp_path, [script]) as (_, _, (manager,)):
        await finished(manager)


async def test_descriptions_and_statuses_fit_the_limits_of_managers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    large = types.NodeDescription(images=[{"image_id": f"sha256:{number:064x}"} for number in range(1000)])
    monkeypatch.setattr(Handler, "hello", lambda _: dispatcher.SessionHello(description=large))
    monkeypatch.setattr(Handler, "described", lambda _: large, raising=False)
    sizes = []

    async def script(talk: Conversation) -> None:
        await talk.start()
        sizes.extend(each.ByteSize() for each in (talk.hello.description, await talk.read("description")))
        sizes.append((await talk.read("statuses")).updates[0].status.ByteSize())

    async with session(tmp_path, [script]) as (client, _, (manager,)):
        client.describe()
        client.status("t", types.TaskStatus(open_ports=range(20_000, 30_000)), urgent=True)
        await finished(manager)
    assert [0 < size <= limit << 10 for size, limit in zip(sizes, (64, 64, 8), strict=True)] == [True] * 3


async def test_a_session_is_opened_once_the_host_has_descriptors(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A session ended while swarmd had no descriptor left to look up what it says of its host: the node daemon failed
    unexpectedly, and the node was down until swarmd was restarted."""
    failures = [OSError(errno.EMFILE, os.strerror(errno.EMFILE))]
    hello = Handler.hello

    def refused(handler: Handler) -> dispatcher.SessionHello:
        if failures:
            raise failures.pop()
        return hello(handler)

    async def script(talk: Conversation) -> None:
        await talk.start()
        await talk.read("heartbeat")

    monkeypatch.setattr(Handler, "hello", refused)
    async with session(tmp_path, [script, script]) as (connected, handler, _):
        await until(lambda: connected.started != 0 or handler.task.done())
        assert connected.started == 1 and not failures


async def test_heartbeats_come_at_the_assigned_period(tmp_path: Path) -> None:
    async def script(talk: Conversation) -> None:
        await talk.start(period=0.01)
        for _ in range(20):  # at the default period, these would outlast the test's deadline
            await talk.read("heartbeat")

    async with session(tmp_path, [script]) as (_, _, (manager,)):
        await finished(manager)


async def test_assignments_and_watermarks_arrive(tmp_path: Path) -> None:
    async def script(talk: Conversation) -> None:
        await talk.start()
        await talk.send(assignments=assignments(10, make_task(), complete=True))
        await talk.send(watermark=dispatcher.Watermark(index=10))
        await talk.read("network_ack")

    async with session(tmp_path, [script]) as (connected, handler, (manager,)):
        async with asyncio.timeout(10):
            while not handler.watermarks:
                handler.updated.clear()
                await handler.updated.wait()
        assert [message.index for message in handler.received] == [10]
        connected.networks_applied(10)
        await finished(manager)


@pytest.mark.slow
async def test_statuses_are_sent_again_with_the_next_session_until_acknowledged(tmp_path: Path) -> None:
    async def lost(talk: Conversation) -> None:
        await talk.start()
        assert (await talk.read("statuses")).updates[0].task_id == "t1"

    async def confirmed(talk: Conversation) -> None:
        await talk.start()
        batch = await talk.read("statuses")
        assert batch.updates[0].task_id == "t1"
        await talk.send(status_ack=dispatcher.StatusAck(sequence=batch.sequence))
        await talk.read("heartbeat")

    async with session(tmp_path, [lost, confirmed]) as (connected, _, (manager,)):
        connected.status("t1", types.TaskStatus(state=types.TASK_STATE_RUNNING), urgent=True)
        await finished(manager)
        await finished(manager)
        assert connected.unacknowledged == 0


async def test_other_calls_use_the_connection_of_the_session_and_end_with_it(tmp_path: Path) -> None:
    async def script(talk: Conversation) -> None:
        await talk.start()
        await manager.is_asked.wait()

    async with session(tmp_path, [script]) as (connected, _, (manager,)):
        await until(lambda: connected.connected_to)
        manager.path.unlink()  # so no second connection is possible
        assert (await connected.volume_users(["data"])).newest == ["data"]
        with pytest.raises(Unavailable):
            await connected.volume_users(["slow"])


async def test_the_applied_index_is_sent_to_each_new_manager(tmp_path: Path) -> None:
    async def script(talk: Conversation) -> None:
        await talk.start()
        assert (await talk.read("network_ack")).index == 7

    async with session(tmp_path, [script, script]) as (connected, _, (manager,)):
        connected.networks_applied(7)
        await finished(manager)
        await finished(manager)


@pytest.mark.slow
async def test_a_manager_without_leader_leads_to_another_one(tmp_path: Path) -> None:
    async def refuse(talk: Conversation) -> None:
        end = dispatcher.SessionEnd(reason=dispatcher.SESSION_END_REASON_NO_LEADER, message="no leader")
        await talk.send(end=end)

    async def accept(talk: Conversation) -> None:
        await talk.start()
        await talk.read("heartbeat")

    async with session(tmp_path, [refuse] * 50, [accept]) as (_, _, managers):
        await finished(managers[1])


async def test_a_manager_that_lags_behind_is_left(tmp_path: Path) -> None:
    async def behind(talk: Conversation) -> None:
        await talk.start()
        await talk.send(assignments=assignments(1, complete=True))
        with contextlib.suppress(AssertionError):
            await talk.read("hello2")

    async with session(tmp_path, [behind] * 50) as (connected, handler, _):
        handler.stale = True
        await until(lambda: connected.started >= 2)
        assert connected.problem == "" or "older" in connected.problem


async def test_a_removed_node_stops_asking(tmp_path: Path) -> None:
    async def removed(talk: Conversation) -> None:
        end = dispatcher.SessionEnd(reason=dispatcher.SESSION_END_REASON_REMOVED, message="node n1 was removed")
        await talk.send(end=end)

    async with session(tmp_path, [removed]) as (_, handler, _):
        with pytest.raises(NodeRemoved, match="n1 was removed"):
            async with asyncio.timeout(10):
                await handler.task  # type: ignore[attr-defined]


async def test_a_node_id_that_another_host_uses_is_reported_and_not_fought_over(tmp_path: Path) -> None:

    async def cloned(talk: Conversation) -> None:
        await talk.start()
        end = dispatcher.SessionEnd(reason=dispatcher.SESSION_END_REASON_CLONED, message="two hosts have this identity")
        await talk.send(end=end)

    async with session(tmp_path, [cloned], conflict_delay=3600) as (connected, _, _):
        await until(lambda: connected.problem)
        assert connected.problem == "two hosts have this identity"
        assert connected.connected_to == ""


def stranger(talk: Conversation) -> Awaitable[None]:
    """What `servers` answers a caller that the manager does not know."""
    status, details, metadata = to_status(NodeRemoved("'n1' is not, or no longer, a member of this swarm"))
    aborted: Awaitable[None] = talk._context.abort(status, details, metadata)
    return aborted


@pytest.mark.slow
async def test_one_manager_that_does_not_know_the_node_may_just_lag_behind(tmp_path: Path) -> None:
    async def accept(talk: Conversation) -> None:
        await talk.start()
        await talk.read("heartbeat")

    async with session(tmp_path, [stranger] * 50, [accept], [accept]) as (connected, handler, managers):
        await until(lambda: not managers[1].done.empty() or not managers[2].done.empty())
        assert connected.started
        assert not handler.task.done()  # type: ignore[attr-defined]


async def test_a_node_that_a_majority_does_not_know_was_removed(tmp_path: Path) -> None:
    async def refuse(talk: Conversation) -> None:
        end = dispatcher.SessionEnd(reason=dispatcher.SESSION_END_REASON_NO_LEADER, message="no leader")
        await talk.send(end=end)

    async with session(tmp_path, [stranger] * 50, [stranger] * 50, [refuse] * 50) as (_, handler, _managers):
        with pytest.raises(NodeRemoved, match="no longer, a member"):
            async with asyncio.timeout(10):
                await handler.task  # type: ignore[attr-defined]


async def test_a_cancellation_that_meets_a_failure_is_not_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Found by a hanging test: the task group swallowed it, and the session went on for ever."""
    async with session(tmp_path, []) as (connected, handler, _):
        task = handler.task  # type: ignore[attr-defined]

        async def fails(address: str) -> None:
            task.cancel()
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                raise Unavailable("the stream broke at the same moment") from None

        monkeypatch.setattr(connected, "_session", fails)
        async with asyncio.timeout(10):
            await asyncio.wait({task})
        assert task.cancelled()


async def test_a_node_that_leaves_says_so_in_each_session_until_it_stays_after_all(tmp_path: Path) -> None:
    stayed = asyncio.Event()

    async def first(talk: Conversation) -> None:
        await talk.start()
        connected.leave()
        await talk.read("leaving")

    async def second(talk: Conversation) -> None:
        await talk.start()
        await talk.read("leaving")
        connected.leave(False)
        await asyncio.Event().wait()  # the agent ends this session: the next shall not be that of a node that leaves

    async def third(talk: Conversation) -> None:
        await talk.start(period=0.01)
        await talk.read("heartbeat")
        stayed.set()

    async with session(tmp_path, [first, second, third]) as (connected, _, _):
        await asyncio.wait_for(stayed.wait(), 10)


@pytest.mark.slow
async def test_a_session_is_reopened_with_a_new_certificate(tmp_path: Path) -> None:
    started = asyncio.Event()

    async def serve(conversation: Conversation) -> None:
        await conversation.start()
        await conversation.read("heartbeat")
        started.set()
        await conversation.read("leaving")  # never: the agent ends the session

    async def again(conversation: Conversation) -> None:
        pass

    async with session(tmp_path, [serve, again]) as (connected, _, (manager,)):
        async with asyncio.timeout(10):
            await started.wait()
        connected.reopen()
        await finished(manager)


async def test_a_shorter_heartbeat_period_counts_at_once(tmp_path: Path) -> None:

    async def script(conversation: Conversation) -> None:
        await conversation.start(period=3600)
        connected.networks_applied(1)
        await conversation.read("network_ack")  # now the agent sleeps
        await conversation.send(settings=dispatcher.SessionSettings(heartbeat_period=duration(0.01)))
        await conversation.read("heartbeat")

    async with session(tmp_path, [script], lease_period=3600) as (connected, _, managers):
        await finished(managers[0])
        assert connected.started == 1


async def test_leases_are_renewed_however_rare_heartbeats_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Handler, "lease_request", lambda _: 7)

    async def script(conversation: Conversation) -> None:
        await conversation.start(period=3600)
        assert (await conversation.read("heartbeat")).lease_request == 7

    async with session(tmp_path, [script], lease_period=0.01) as (_, _, managers):
        await finished(managers[0])


async def test_a_manager_that_answers_pings_but_sends_no_keepalives_is_left(tmp_path: Path) -> None:
    async def hangs(talk: Conversation) -> None:
        await talk.start(keepalive_period=duration(0.05))
        await asyncio.Event().wait()

    async with session(tmp_path, [hangs], [hangs]) as (connected, _, _):
        await until(lambda: connected.started == 2)
