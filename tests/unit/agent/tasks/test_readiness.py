"""When a task counts as running: by its ports, and by its readiness check."""

from pathlib import Path

import pytest
from swarm.basics.clock import seconds_of
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import Endpoint

from agent.containers.settings import HealthCheck, readiness_check
from agent.runtime.interface import ExecResult
from agent.tasks.writes import TaskWriteWatcher
from tests.support.agents.readiness import CHECKED, Program
from tests.support.waiting import until

RUNNING, FAILED = types.TASK_STATE_RUNNING, types.TASK_STATE_FAILED
OPENING, ROUTE_CLOSED = types.TASK_CAUSE_OPENING_PORTS, types.TASK_CAUSE_ROUTE_CLOSED
OLD = Endpoint(network_id="net", task_id="t0", service_id="s1", address="10.0.0.4", revision_id="r0", serving=True)
COMPARED = {"has_deadline": True, "route_checks": [{"host": "shop.test", "port": 80, "old_revision_id": "r0"}]}


@pytest.mark.parametrize(("last_write", "seconds"), [(-1000, 60), (20, 80), (200, 260), (5000, 600)])
async def test_the_timeout_counts_from_the_last_write_up_to_ten_timeouts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last_write: int, seconds: int
) -> None:
    async with Program(tmp_path, expected={"ports": [80], "has_deadline": True}) as program:
        clock, began = program.host.clock, program.host.clock.monotonic()
        written = property(lambda _: min(clock.monotonic(), began + last_write), lambda *_: None)
        monkeypatch.setattr(TaskWriteWatcher, "last_write", written, raising=False)
        await program.start_agent()
        status = await program.status(lambda status: status.state == FAILED)
        assert seconds <= round(seconds_of(status.at) - program.began) <= seconds + 3


@pytest.mark.parametrize(
    ("route", "old", "has_deadline", "sockets", "state", "seconds", "text"),
    [
        (80, [], True, "0.0.0.0:80", RUNNING, 25, ""),
        (
            80,
            [],
            True,
            "",
            FAILED,
            60,
            "not ready after 60 s (set by --start-timeout or x-start-timeout): port 80 is closed",
        ),
        (80, [], True, "127.0.0.1:80", FAILED, 60, "only on 127.0.0.1:80"),
        (80, [], True, "0.0.0.0:81", FAILED, 60, "only on port 81"),
        (80, [], False, "0.0.0.0:81", RUNNING, 35, "when it started: port 80 is closed"),
        (80, [], False, "", RUNNING, 60, "port 80 is closed"),
        (0, [80], True, "[::]:80", RUNNING, 25, ""),
        (0, [80], True, "", FAILED, 60, "port 80 is closed"),
        (0, [80], True, "127.0.0.1:80 0.0.0.0:81", FAILED, 60, "port 80 is closed"),
        (0, [80], True, "0.0.0.0:81", RUNNING, 35, ""),
        (0, [80, 81], True, "0.0.0.0:81", RUNNING, 60, ""),
        (0, [80], False, "", RUNNING, 60, ""),
        (0, [], True, "", RUNNING, 0, ""),
    ],
)
async def test_a_task_runs_when_its_ports_are_open(
    tmp_path: Path, *, route: int, old: list[int], has_deadline: bool, sockets: str, state: int, seconds: int, text: str
) -> None:
    async with Program(tmp_path, sockets, route, {"ports": old, "has_deadline": has_deadline}) as program:
        await program.start_agent()
        await program.status(lambda status: status.state >= RUNNING)
        status = await program.host.sink.until("t1", state)
        assert text in (status.error or status.message)
        assert seconds <= round(seconds_of(status.at) - program.began) <= seconds + 3
        assert state == FAILED or not status.health


@pytest.mark.parametrize(
    ("expected", "settings", "message"),
    [
        ({"ports": [80]}, {}, "waiting for port 80 to open; it may take up to 60 s"),
        ({"is_first": True}, {}, "running; waiting for port 80 to open; it may take up to 60 s"),
        ({}, CHECKED, "waiting for its readiness check to pass (last try: no database)"),
    ],
)
async def test_a_starting_task_says_what_it_waits_for(
    tmp_path: Path, expected: dict, settings: dict, message: str
) -> None:
    async with Program(tmp_path, "", 0, expected, **settings) as program:
        program.code = 1
        program.service.ports.add(target_port=80)
        await program.start_agent()
        await until(lambda: any(status.message == message for _, status in program.host.sink.reported))
        first = next(status for _, status in program.host.sink.reported if status.message == message)
        assert not first.error and first.health != types.HEALTH_STATE_UNHEALTHY


async def test_a_start_timeout_of_zero_awaits_no_port(tmp_path: Path) -> None:
    async with Program(tmp_path, "", 80, {"has_deadline": True}, start_timeout={}) as program:
        await program.start_agent()
        await program.status(lambda status: status.state == RUNNING)


async def test_a_route_is_awaited_only_if_the_managers_say_so(tmp_path: Path) -> None:
    async with Program(tmp_path, "", 80, {"awaits_routes": False}) as program:
        await program.start_agent()
        status = await program.status(lambda status: status.state == RUNNING)
        assert "closed" not in status.message


async def test_a_healthy_task_must_still_open_its_port(tmp_path: Path) -> None:
    async with Program(tmp_path, "127.0.0.1:80", 80, {"has_deadline": True}, health={"test": ["CMD", "x"]}) as program:
        await program.start_agent()
        await program.status(lambda status: status.state == FAILED)


async def test_the_managers_learn_the_open_ports(tmp_path: Path) -> None:
    async with Program(tmp_path, "0.0.0.0:80 [::]:80 127.0.0.1:81") as program:
        await program.start_agent()
        await program.status(lambda status: status.state == RUNNING)
        program.host.clock.advance(30)
        assert (await program.status(lambda status: status.open_ports)).open_ports == [80]


async def test_a_failing_readiness_check_withdraws_a_task_and_never_stops_it(tmp_path: Path) -> None:
    async with Program(tmp_path, **CHECKED) as program:
        program.code = 1
        await program.start_agent()
        assert (await program.status(lambda status: status.error)).state == types.TASK_STATE_STARTING
        program.code = 0
        await program.status(lambda status: status.state == RUNNING and not status.error)
        program.code = 1
        status = await program.status(lambda status: status.health == types.HEALTH_STATE_UNHEALTHY)
        assert (status.state, status.message) == (RUNNING, "not ready: no database")
        await program.start_agent()
        program.code = 0
        await program.status(lambda status: status.health == types.HEALTH_STATE_HEALTHY)
        assert not program.host.runtime.held["t1"].signals


async def test_a_task_of_an_update_fails_if_its_check_never_passes(tmp_path: Path) -> None:
    async with Program(tmp_path, expected={"has_deadline": True}, **CHECKED) as program:
        program.code = 1
        await program.start_agent()
        await program.status(lambda status: status.state == FAILED and "no database" in status.error)


def test_a_readiness_check_has_its_own_times() -> None:
    times = {"interval": {"seconds": 2}, "timeout": {"seconds": 1}, "retries": 7}
    check = readiness_check(types.ContainerSpec(readiness={"url": "tcp://:1", **times}))
    assert check == HealthCheck((), 2, 1, retries=7, url="tcp://:1")


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        (200, 404, ""),
        (302, 500, "it answers shop.test/ with status 500; the old task answered with 302"),
        (404, 0, "it does not answer shop.test/"),
        (503, 500, ""),
        (0, 500, ""),
    ],
)
@pytest.mark.parametrize("stops_first", [False, True])
async def test_a_task_must_not_answer_with_5xx_unless_the_old_one_does(
    tmp_path: Path, old: int, new: int, text: str, stops_first: bool
) -> None:
    async with Program(tmp_path, "0.0.0.0:80", 80, COMPARED) as program:
        program.host.http_status, program.others = {OLD.address: old, "10.0.0.5": new}.__getitem__, [OLD]
        program.task.desired_state = types.TASK_STATE_READY if stops_first else RUNNING
        await program.start_agent()
        if stops_first:
            await program.status(lambda status: status.cause == types.TASK_CAUSE_PREPARED)
            program.task.desired_state, program.others = RUNNING, []
            program.tasks.apply(program.mirror)
        status = await program.status(lambda status: status.state >= RUNNING)
        assert status.state == (FAILED if text else RUNNING) and text in status.error


@pytest.mark.parametrize(("old", "new"), [(200, 200), (500, 503)])
async def test_a_task_runs_once_it_has_warmed_up_or_the_old_one_fails_too(tmp_path: Path, old: int, new: int) -> None:
    async with Program(tmp_path, "0.0.0.0:80", 80, COMPARED) as program:

        def http_status(address: str) -> int:
            answers = (old, new) if program.host.clock.wall() > program.began + 40 else (200, 503)
            return answers[address != OLD.address]

        program.host.http_status, program.others = http_status, [OLD]
        await program.start_agent()
        status = await program.status(lambda status: status.state >= RUNNING)
        assert status.state == RUNNING and seconds_of(status.running_since) > program.began + 40


@pytest.mark.parametrize("settings", [{}, CHECKED])
@pytest.mark.parametrize(("sockets", "seconds"), [("0.0.0.0:22 0.0.0.0:80", 25), ("0.0.0.0:22", 60)])
async def test_a_first_task_serves_at_once_and_says_when_its_published_ports_are_open(
    tmp_path: Path, settings: dict, sockets: str, seconds: int
) -> None:
    async with Program(tmp_path, sockets, 0, {"is_first": True}, **settings) as program:
        program.service.ports.extend(types.PortConfig(target_port=port) for port in (22, 80))
        await program.start_agent()
        status = await program.status(lambda status: status.state == RUNNING and status.cause != OPENING)
        assert seconds_of(status.running_since) < program.began + 25
        assert seconds_of(status.at) >= program.began + seconds
        assert (
            (status.cause == types.TASK_CAUSE_PORT_CLOSED) == ("port 80 is closed" in status.message) == (seconds == 60)
        )


@pytest.mark.parametrize("settings", [{}, CHECKED])
@pytest.mark.parametrize(
    ("sockets", "cause"),
    [("", ROUTE_CLOSED), ("0.0.0.0:22", ROUTE_CLOSED), ("0.0.0.0:80", types.TASK_CAUSE_PORT_CLOSED)],
)
async def test_a_first_task_says_whether_the_port_that_stayed_closed_is_routed(
    tmp_path: Path, settings: dict, sockets: str, cause: int
) -> None:
    async with Program(tmp_path, sockets, 80, {"is_first": True}, **settings) as program:
        program.service.ports.add(target_port=22)
        await program.start_agent()
        status = await program.status(lambda status: status.state == RUNNING and status.cause != OPENING)
        assert status.cause == cause and seconds_of(status.at) >= program.began + 60
        port, text = (80, status.route_problem) if cause == ROUTE_CLOSED else (22, status.message)
        assert f"port {port} is closed" in text


async def test_a_new_agent_ends_the_wait_of_a_first_deployment_if_the_managers_missed_its_end(tmp_path: Path) -> None:
    async with Program(tmp_path, "", 0, {"is_first": True}) as program:
        program.service.ports.add(target_port=80)
        await program.start_agent()
        await program.status(lambda status: status.cause == types.TASK_CAUSE_PORT_CLOSED)
        program.task.status.state, program.task.status.cause = RUNNING, OPENING
        program.host.listeners = lambda: [types.Listener(address="0.0.0.0", port=80)]
        await program.start_agent()
        await until(lambda: program.host.sink.last("t1").cause == types.TASK_CAUSE_NONE)


async def test_a_readiness_check_begins_after_its_delay(tmp_path: Path) -> None:
    readiness = {"test": ["CMD", "check"], "delay": {"seconds": 90}}
    async with Program(tmp_path, expected={"has_deadline": True}, readiness=readiness) as program:
        await program.start_agent()
        status = await program.status(lambda status: status.state >= RUNNING)
    assert status.state == RUNNING and seconds_of(status.running_since) - program.began >= 90


async def test_a_health_check_pauses_until_its_delay_is_over(tmp_path: Path) -> None:
    health = {"test": ["CMD", "check"], "interval": {"seconds": 1}, "delay": {"seconds": 900}}
    async with Program(tmp_path, health=health) as program:
        codes = iter([0])

        async def passes_once(*_: object, timeout: float) -> ExecResult:
            return ExecResult(next(codes, 1), b"")

        program.host.runtime.exec = passes_once
        await program.start_agent()
        status = await program.status(lambda status: status.state == FAILED)
    assert status.HasField("running_since") and seconds_of(status.at) - program.began >= 900
