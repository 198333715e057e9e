"""Logs from real (in-process) agents: merged, labelled, following tasks that appear, outliving agents that do not answer."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument, NotFound
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.rules.log_lines import lines_of
from swarm.v1 import control_pb2, node_pb2, types_pb2
from swarm.v1.dispatcher_pb2 import ReadResult
from swarm.v1.node_pb2_grpc import NodeAgentServicer, add_NodeAgentServicer_to_server

from orchestrator.api.services.logs import Limits, LogStream
from orchestrator.core.store import Create, Remove, SetDesiredState, SetTaskStatus, Update, copy_of, kinds
from tests.support.managers.api import Api, web
from tests.support.waiting import idle, until

TIMEOUT = 60.0
RUNNING = types_pb2.TASK_STATE_RUNNING


class Agent(NodeAgentServicer):
    """Prints, for each task asked for, the lines that the test gave it; while followed it stays open."""

    def __init__(self) -> None:
        self.lines: dict[str, list[bytes]] = {}
        self.requests: list[node_pb2.TaskLogsRequest] = []
        self.break_after: int | None = None
        self.refusals = 0
        self.is_awake = asyncio.Event()
        self.is_awake.set()

    async def TaskLogs(self, request, context):  # type: ignore[no-untyped-def]
        self.requests.append(request)
        await self.is_awake.wait()
        if len(self.requests) <= self.refusals:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "not yet")
        sent = 0
        for task_id in request.task_ids:
            for number, line in enumerate(self.lines.get(task_id, [])):
                at = timestamp(1000.0 + number)
                if request.HasField("since") and at.ToNanoseconds() < request.since.ToNanoseconds():
                    continue
                if self.break_after == sent:
                    self.break_after = None
                    await context.abort(grpc.StatusCode.UNAVAILABLE, "connection lost")
                sent += 1
                yield control_pb2.LogRecord(at=at, task_id=task_id, line=line)
        if request.follow:
            await asyncio.Event().wait()


class Hosts:
    def __init__(self, api: Api, channels: dict[str, grpc.aio.Channel], agents: dict[str, Agent]) -> None:
        self.api = api
        self.agents = agents
        self.channels = channels
        self.service_id = ""
        self.carried: set[str] = set()  # the nodes whose sessions bring their lines

    async def ask_sessions(self, read, requests, timeout, found) -> None:  # type: ignore[no-untyped-def]
        for number, (node, request) in enumerate(requests):
            if node.id in self.carried:
                agent = Agent()
                agent.lines = self.agents[node.id].lines
                records = agent.TaskLogs(node_pb2.TaskLogsRequest.FromString(request), None)
                responses = [record.SerializeToString() async for record in records]
                found(ReadResult(id=number, outcome=ReadResult.OUTCOME_DONE, responses=responses))

    async def add_task(self, id_: str, slot: int, node: str, state: types_pb2.TaskState.ValueType = RUNNING) -> None:
        task = types_pb2.Task(
            id=id_, service_id=self.service_id, service_name="web", slot=slot, node_id=node, desired_state=RUNNING
        )
        task.status.state = state
        await self.api.transactions.commit([Create(task)])

    def stream(self, limits: Limits | None = None, **fields: object) -> AsyncIterator[control_pb2.LogRecord]:
        request = control_pb2.ServiceLogsRequest(**{"reference": "web", "tail": -1, **fields})  # type: ignore[arg-type]
        opened = LogStream(
            self.api.store,
            lambda node: self.channels[node.id],
            request,
            rng=random.Random(1),
            now=1001.0,
            limits=limits or Limits(),
            sessions=self.ask_sessions,
        )
        return opened.records()


@asynccontextmanager
async def hosts(directory: Path, *names: str) -> AsyncIterator[Hosts]:
    api = await Api().start()
    channels: dict[str, grpc.aio.Channel] = {}
    agents: dict[str, Agent] = {}
    servers = []
    for number, name in enumerate(names, start=2):
        agent, server = Agent(), RpcServer()
        add_NodeAgentServicer_to_server(agent, server.server)
        server.listen_unix(directory / f"{name}.sock")
        await server.start()
        servers.append(server)
        agents[name], channels[name] = agent, open_local(directory / f"{name}.sock")
        node = types_pb2.Node(id=name, number=number)
        node.description.hostname = f"host-{name}"
        await api.transactions.commit([Create(node)])
    made = Hosts(api, channels, agents)
    made.service_id = "s1"
    await api.transactions.commit([Create(types_pb2.Service(id="s1", spec=web()))])
    try:
        yield made
    finally:
        for channel in channels.values():
            await channel.close()
        for server in servers:
            await server.stop(0)


async def collect(
    stream: AsyncIterator[control_pb2.LogRecord], until: Callable[[list[control_pb2.LogRecord]], bool]
) -> list[control_pb2.LogRecord]:
    records: list[control_pb2.LogRecord] = []
    async with asyncio.timeout(TIMEOUT):
        async for record in stream:
            records.append(record)
            if until(records):
                break
    await stream.aclose()  # type: ignore[attr-defined]
    return records


def never(records: list[control_pb2.LogRecord]) -> bool:
    return False


async def test_the_logs_of_all_nodes_come_labelled_and_end(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"one", b"two"]}
        made.agents["w2"].lines = {"b": [b"three"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        await made.add_task("c", 3, "", types_pb2.TASK_STATE_PENDING)
        records = await collect(made.stream(), never)
        assert sorted((record.task_name, record.node_name, record.line) for record in records) == [
            ("web.1", "host-w1", b"one"),
            ("web.1", "host-w1", b"two"),
            ("web.2", "host-w2", b"three"),
        ]


async def test_lines_come_in_the_order_of_time_over_all_nodes(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"1", b"2", b"3"]}
        made.agents["w2"].lines = {"b": [b"1", b"2", b"3"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        assert [record.line for record in await collect(made.stream(), never)] == [b"1", b"1", b"2", b"2", b"3", b"3"]


@pytest.mark.parametrize("carried", [set(), {"w1"}])
async def test_a_slow_node_does_not_hold_up_unsorted_logs(tmp_path: Path, carried: set[str]) -> None:
    async with hosts(tmp_path, "w1", "w2") as made, asyncio.timeout(TIMEOUT):
        made.carried = carried
        made.agents["w1"].lines = {"a": [b"1", b"2"]}
        made.agents["w2"].lines = {"b": [b"late"]}
        made.agents["w2"].is_awake.clear()
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        stream = made.stream(Limits(patience=0.01), unsorted=True)
        assert (await anext(stream)).out_of_order
        assert [(await anext(stream)).line for _ in range(2)] == [b"1", b"2"]
        made.agents["w2"].is_awake.set()
        late, end, note = await collect(stream, never)
        assert late.line == b"late" and end == control_pb2.LogRecord(out_of_order=False)
        assert "--sort" in note.notice and not note.missing


async def test_unsorted_logs_are_sorted_if_all_nodes_answer_in_time(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"1", b"2"]}
        made.agents["w2"].lines = {"b": [b"1", b"2"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        found = await collect(made.stream(Limits(patience=TIMEOUT), unsorted=True), never)
        assert [record.line for record in found] == [b"1", b"1", b"2", b"2"]


async def test_a_node_that_returns_is_followed_from_the_beginning_of_the_command(tmp_path: Path) -> None:
    """It was named twice, and `tail` then cut off what its task had written meanwhile."""
    async with hosts(tmp_path, "w1") as made, asyncio.timeout(TIMEOUT):
        made.agents["w1"].lines = {"a": [b"before", b"meanwhile", b"afterwards"]}
        made.agents["w1"].refusals = 2
        await made.add_task("a", 1, "w1")
        stream = made.stream(Limits(agent_timeout=0), follow=True, tail=1)
        notice, *lines = await collect(stream, lambda records: len(records) == 3)
        assert notice.missing and [record.line for record in lines] == [b"meanwhile", b"afterwards"]
        assert made.agents["w1"].requests[-1].tail == -1


async def test_a_node_that_returns_sends_its_lines_from_the_wanted_time_on(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made, asyncio.timeout(TIMEOUT):
        made.agents["w1"].lines = {"a": [b"before the command", b"meanwhile"]}
        made.agents["w1"].refusals = 2
        await made.add_task("a", 1, "w1")
        stream = made.stream(Limits(agent_timeout=0), follow=True, tail=5, since=timestamp(999.0))
        _, first = await collect(stream, lambda records: len(records) == 2)
        assert first.line == b"before the command"


async def test_following_begins_in_the_order_of_time(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"1", b"2", b"3"]}
        made.agents["w2"].lines = {"b": [b"1", b"2", b"3"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        found = await collect(made.stream(follow=True), lambda records: len(records) == 6)
        assert [record.line for record in found] == [b"1", b"1", b"2", b"2", b"3", b"3"]


async def test_newer_callers_get_many_lines_in_a_message(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"line %d" % number for number in range(1000)]}
        made.agents["w2"].lines = {"b": [b"last"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        records = await collect(made.stream(in_runs=True), never)
        lines = [line for record in records for line in lines_of(record)]
        assert {line.text for line in lines if line.source.node_name == "host-w1"} == set(made.agents["w1"].lines["a"])
        assert len(lines) == 1001 and [line.at for line in lines] == sorted(line.at for line in lines)


async def test_filters_choose_the_logs_of_several_services(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"web"], "b": [b"db"], "c": [b"other"]}
        await made.add_task("a", 1, "w1")
        for service_id, task_id in (("s2", "b"), ("s3", "c")):
            spec = web(name=service_id)
            if service_id == "s2":
                spec.labels["stack"] = "x"
            await made.api.transactions.commit([Create(types_pb2.Service(id=service_id, spec=spec))])
            made.service_id = service_id
            await made.add_task(task_id, 1, "w1")
        stack = control_pb2.Filter(key="label", value="stack=x")
        names = [control_pb2.Filter(key="name", value="web"), control_pb2.Filter(key="name", value="s3")]
        assert [record.line for record in await collect(made.stream(reference="", filters=[stack]), never)] == [b"db"]
        both = made.stream(reference="", filters=names, follow=True)
        assert {record.line for record in await collect(both, lambda found: len(found) == 2)} == {b"web", b"other"}
        nothing = control_pb2.Filter(key="label", value="stack=y")
        with pytest.raises(NotFound, match="no service matches"):
            await collect(made.stream(reference="", filters=[nothing]), never)


async def test_tasks_that_were_replaced_are_shown_on_request(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"old": [b"old"], "new": [b"new"], "ended": [b"ended"]}
        await made.add_task("old", 1, "w1", types_pb2.TASK_STATE_FAILED)
        await made.add_task("new", 1, "w1")
        await made.add_task(
            "ended", 2, "w1", types_pb2.TASK_STATE_FAILED
        )  # nothing runs in its slot: the last one counts
        assert {record.line for record in await collect(made.stream(), never)} == {b"new", b"ended"}
        everything = await collect(made.stream(ended=True), never)
        assert {record.line for record in everything} == {b"old", b"new", b"ended"}


async def test_tasks_that_are_still_stopping_are_shown_unless_their_node_is_down(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        lost = types_pb2.Node(id="lost", number=9, status={"state": types_pb2.NODE_STATE_DOWN})
        await made.api.transactions.commit([Create(lost)])
        for id_, slot, node in (("replaced", 1, "w1"), ("scaled-away", 2, "w1"), ("lost", 1, "lost"), ("new", 1, "w1")):
            made.agents["w1"].lines[id_] = [id_.encode()]
            await made.add_task(id_, slot, node)
            if id_ != "new":
                await made.api.transactions.commit([SetDesiredState(id_, types_pb2.TASK_STATE_SHUTDOWN)])
        lines = sorted(record.line for record in await collect(made.stream(), never))
        assert lines == [b"new", b"replaced", b"scaled-away"]


async def test_a_node_with_more_tasks_than_fit_into_a_call_shows_all(tmp_path: Path) -> None:
    """Of a node that remembers more than a thousand tasks of the service, ended ones too, nothing was shown: "is not reachable,
    its logs are missing here: the logs of at most 1000 tasks can be asked for at once"."""
    async with hosts(tmp_path, "w1") as made:
        for slot, id_ in enumerate("abc", start=1):
            made.agents["w1"].lines[id_] = [id_.encode()]
            await made.add_task(id_, slot, "w1")
        assert sorted(record.line for record in await collect(made.stream(Limits(tasks_per_call=2)), never)) == [
            b"a",
            b"b",
            b"c",
        ]
        assert sorted(len(request.task_ids) for request in made.agents["w1"].requests) == [1, 2]


async def test_one_tasks_logs_by_its_name(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"one"], "b": [b"two"]}
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w1")
        assert [record.line for record in await collect(made.stream(reference="web.2"), never)] == [b"two"]
        with pytest.raises(NotFound, match='no service and no task "nix"'):
            await collect(made.stream(reference="nix"), never)


async def test_a_step_that_still_runs_has_a_log(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"waiting for db"]}
        await made.add_task("a", 1, "w1", types_pb2.TASK_STATE_PREPARING)
        status = types_pb2.TaskStatus(state=types_pb2.TASK_STATE_READY, cause=types_pb2.TASK_CAUSE_RUNS_STEP)
        await made.api.transactions.commit([SetTaskStatus("a", status)])
        assert [record.line for record in await collect(made.stream(), never)] == [b"waiting for db"]


async def test_following_takes_up_tasks_that_start_later(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"one"]}
        made.agents["w2"].lines = {"b": [b"two"]}
        await made.add_task("a", 1, "w1")
        stream = made.stream(follow=True)
        async with asyncio.timeout(TIMEOUT):
            assert (await anext(stream)).line == b"one"
        await made.add_task("b", 2, "w2", types_pb2.TASK_STATE_PREPARING)
        status = types_pb2.TaskStatus(state=types_pb2.TASK_STATE_STARTING)
        await made.api.transactions.commit([SetTaskStatus("b", status)])
        assert [record.line for record in await collect(stream, lambda records: len(records) == 1)] == [b"two"]
        await until(lambda: len(made.agents["w1"].requests) > 1)
        assert [request.follow for request in made.agents["w1"].requests] == [False, True]


async def test_following_ends_with_the_service(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        stream = made.stream(follow=True)
        ending = asyncio.create_task(collect(stream, never))
        await idle()
        await made.api.transactions.commit([Remove(kinds.SERVICE, "s1")])
        assert await ending == []


async def test_a_node_that_is_not_reachable_is_a_notice(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1", "w2") as made:
        made.agents["w1"].lines = {"a": [b"one"]}
        made.channels["w2"] = open_local(tmp_path / "nobody.sock")
        await made.add_task("a", 1, "w1")
        await made.add_task("b", 2, "w2")
        records = await collect(made.stream(Limits(agent_timeout=0)), never)
        assert [record.line for record in records if record.line] == [b"one"]
        [notice] = [record for record in records if record.notice]
        assert notice.notice.startswith('node "host-w2" is not reachable') and notice.missing
        await made.api.transactions.commit([Remove(kinds.NODE, "w2")])
        assert any("node host-w2 was removed" in record.notice for record in await collect(made.stream(), never))


async def test_a_broken_connection_is_taken_up_where_it_broke(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"one", b"two", b"three"]}
        await made.add_task("a", 1, "w1")
        for follow in (False, True):
            made.agents["w1"].break_after = 2
            records = await collect(made.stream(follow=follow), lambda records: len(records) == 3)
            assert [record.line for record in records] == [b"one", b"two", b"three"]


async def test_a_connection_that_we_replace_is_taken_up_where_it_was(tmp_path: Path) -> None:
    """Half a minute after the manager's certificate had been renewed, `service logs -f` went silent about every node that was
    asked anything since, without a word: the old connection was closed, and its reader taken for one that was asked to stop."""
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"one"]}
        await made.add_task("a", 1, "w1")
        stream = made.stream(follow=True)
        async with asyncio.timeout(TIMEOUT):
            assert (await anext(stream)).line == b"one"
        made.agents["w1"].lines["a"] += [b"two"]
        old, made.channels["w1"] = made.channels["w1"], open_local(tmp_path / "w1.sock")
        following = asyncio.ensure_future(anext(stream))
        await old.close()
        async with asyncio.timeout(TIMEOUT):
            record = await following
        assert (record.line, record.notice) == (b"two", "")
        await stream.aclose()  # type: ignore[attr-defined]


@pytest.mark.slow
async def test_a_log_that_exceeds_all_buffers_arrives_completely(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"x" * 1000] * 5000}
        await made.add_task("a", 1, "w1")
        stream = made.stream()
        opened = 0
        async with asyncio.timeout(TIMEOUT):
            async for _ in stream:
                opened += 1
        assert opened == 5000


async def test_the_name_of_a_node_is_the_given_one(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        node = copy_of(made.api.snapshot.nodes["w1"])
        node.spec.name = "named"
        await made.api.transactions.commit([Update(node)])
        made.agents["w1"].lines = {"a": [b"one"]}
        await made.add_task("a", 1, "w1")
        assert [record.node_name for record in await collect(made.stream(), never)] == ["named"]


async def test_the_nodes_get_the_pattern_of_a_search_unless_it_is_invalid(tmp_path: Path) -> None:
    async with hosts(tmp_path, "w1") as made:
        made.agents["w1"].lines = {"a": [b"error \xff"]}
        await made.add_task("a", 1, "w1")
        assert [record.line for record in await collect(made.stream(grep="err"), never)] == [b"error \xff"]
        assert made.agents["w1"].requests[0].grep == "err"
        with pytest.raises(InvalidArgument, match=r"cannot search for '\(': missing \)"):
            await collect(made.stream(grep="("), never)


async def test_lines_from_sessions_and_from_ports_are_merged_and_followed_without_repeats(tmp_path: Path) -> None:
    names = ("n1", "n2", "n3")
    async with hosts(tmp_path, *names) as made:
        made.carried = {"n1", "n3"}
        for slot, name in enumerate(names, start=1):
            await made.add_task(f"t{slot}", slot, name)
            made.agents[name].lines[f"t{slot}"] = [b"first", b"second"]
        records = [record async for record in made.stream()]
        assert [record.line for record in records] == 3 * [b"first"] + 3 * [b"second"]
        assert {(record.task_name, record.node_name) for record in records} == {
            (f"web.{slot}", f"host-n{slot}") for slot in (1, 2, 3)
        }
        assert [len(made.agents[name].requests) for name in names] == [0, 1, 0]

        following = asyncio.create_task(collect(made.stream(follow=True), lambda found: len(found) > 6))
        await until(lambda: made.agents["n1"].requests)
        await cancel_and_wait(following)
        (request,) = made.agents["n1"].requests
        assert request.follow
        assert request.since.ToNanoseconds() == 1001 * 10**9 + 1
