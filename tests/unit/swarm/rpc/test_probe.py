"""A probe of real sockets: a process that listens lives, even if it does nothing else."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress

import pytest
from swarm.rpc.probe import Probe

from tests.support.waiting import eventually

PROBE_TIMEOUT = 0.1


@pytest.fixture
def busy() -> Iterator[socket.socket]:
    """Listens, but never accepts."""
    with socket.socket() as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen(0)
        yield listening


def probe_of(listening: socket.socket, clock: Callable[[], float] = lambda: 0.0) -> Probe:
    return Probe(f"127.0.0.1:{listening.getsockname()[1]}", clock)


def test_a_process_that_only_listens_lives(busy: socket.socket) -> None:
    probe = probe_of(busy)
    eventually(lambda: probe.lives(PROBE_TIMEOUT) is True, timeout=20, period=0.01)


def test_a_process_that_ended_does_not(busy: socket.socket) -> None:
    probe = probe_of(busy)
    busy.close()
    eventually(lambda: probe.lives(PROBE_TIMEOUT) is False, timeout=20, period=0.01)


def test_no_answer_means_no_after_a_while_and_the_next_attempt_asks_again(busy: socket.socket) -> None:
    """The kernel leaves connections unanswered if too many wait already. So does a host that is cut off."""
    now = 0.0
    with ExitStack() as waiting:
        for _ in range(3):
            connection = waiting.enter_context(socket.socket())
            connection.setblocking(False)
            connection.connect_ex(busy.getsockname())
        probe = probe_of(busy, lambda: now)
        assert probe.lives(PROBE_TIMEOUT) is None
        now += PROBE_TIMEOUT
        assert probe.lives(PROBE_TIMEOUT) is False
    busy.settimeout(0.2)
    with suppress(TimeoutError):
        while True:
            busy.accept()[0].close()
    now += 1
    eventually(lambda: probe.lives(PROBE_TIMEOUT) is True, timeout=20, period=0.01)


def test_a_silent_host_is_found_dead_if_callers_ask_once_a_second() -> None:
    now = 0.0
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        probe = Probe(f"127.0.0.1:{full.getsockname()[1]}", lambda: now)  # the queue is full, so nothing answers
        assert probe.lives(1.0) is None
        now = 1.0
        assert probe.lives(1.0) is False
        probe.close()
