"""Commands held by a process of their own, spoken to as `swarmctl` does. The programs run on this host, without a container."""

import errno
import signal
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.host.forks.client import FORKS
from swarm.rpc import conversation as talk

from agent.exec.sessions import DIRECTORY, ExecSessions
from agent.runtime.interface import Program, Terminal
from tests.support.agents.exec_client import ID, Client


async def test_output_goes_its_two_ways_and_the_exit_code_comes_last(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "echo out; echo err >&2; exit 7", stdin=False)
    assert await client.code() == 7
    assert client.output == {talk.OUTPUT: b"out\n", talk.ERROR_OUTPUT: b"err\n"}


async def test_a_command_that_reads_to_the_end_hears_of_it_and_answers_after(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "cat; echo over")
    client.talk.say(talk.INPUT, b"hello ")
    client.talk.say(talk.END_OF_INPUT)
    assert await client.code() == 0
    assert client.output[talk.OUTPUT] == b"hello over\n"


async def test_a_terminal_has_its_size_and_changes_it(tmp_path: Path) -> None:
    script = "stty size; trap 'stty size; exit 3' WINCH; echo ready; while :; do sleep 0.05; done"
    client = await Client(tmp_path).begin("sh", "-c", script, terminal=Terminal(11, 33))
    await client.until(b"ready")
    client.talk.say(talk.WINDOW_SIZE, talk.SIZE.pack(44, 55))
    assert await client.code() == 3
    assert client.output[talk.OUTPUT] == b"11 33\r\nready\r\n44 55\r\n"


async def test_a_signal_reaches_the_command_and_what_it_started(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "echo ready; sleep 600; echo not reached")
    await client.until(b"ready")
    client.talk.say(talk.SIGNAL, bytes([signal.SIGTERM]))
    assert await client.code() == 128 + signal.SIGTERM
    assert client.output[talk.OUTPUT] == b"ready\n"


async def test_a_command_ignores_no_signal_that_the_holder_ignores(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "kill -PIPE $$")
    assert await client.code() == 128 + signal.SIGPIPE


async def test_a_command_ignores_no_signal_that_the_agent_ignores(tmp_path: Path) -> None:
    handler = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as under nohup
    try:
        client = await Client(tmp_path).begin("sh", "-c", "kill -HUP $$")
    finally:
        signal.signal(signal.SIGHUP, handler)
    assert await client.code() == 128 + signal.SIGHUP


async def test_a_session_outlives_the_agent_and_loses_nothing(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "while read line; do echo got $line; done; exit 4")
    expected = b""
    for number in range(5):
        client.talk.say(talk.INPUT, b"%d\n" % number)
        expected += b"got %d\n" % number
        if number % 2:
            await client.again()
        await client.until(expected[-4:])
    client.talk.say(talk.END_OF_INPUT)
    assert await client.code() == 4
    assert client.output[talk.OUTPUT] == expected


async def test_who_reads_slowly_gets_no_more_than_he_takes_and_is_heard_meanwhile(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("sh", "-c", "head -c 9000000 /dev/zero & cat >&2; wait")
    client.reads = False
    client.talk.say(talk.INPUT, b"heard")
    client.talk.say(talk.END_OF_INPUT)
    while not (client.talk.settled and len(client.output[talk.OUTPUT]) >= talk.WINDOW - talk.MAX_CONTENT):
        await client.step()
    assert len(client.output[talk.OUTPUT]) <= talk.WINDOW + talk.MAX_CONTENT
    client.reads = True
    assert await client.code() == 0
    assert client.output == {talk.OUTPUT: bytes(9_000_000), talk.ERROR_OUTPUT: b"heard"}


async def test_a_program_that_is_not_there_says_so(tmp_path: Path) -> None:
    client = await Client(tmp_path).begin("no-such-program")
    assert await client.code() == 127
    assert client.exit is not None and b"no-such-program" in client.exit.content


async def test_ids_of_sessions_lead_nowhere_else(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument):
        await ExecSessions(tmp_path, lambda _: None).connect("../../etc/passwd")


async def test_a_session_that_cannot_start_leaves_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FORKS, "start", AsyncMock(side_effect=OSError(errno.EAGAIN, "no process")))
    sessions, program = ExecSessions(tmp_path, lambda _: None), Program(("crun",), {"env": ["SECRET=1"]}, "c")
    with pytest.raises(ResourceExhausted, match="no process"):
        await sessions.begin(ID, program, stdin=False, terminal=None)
    assert not list((tmp_path / DIRECTORY).iterdir())
