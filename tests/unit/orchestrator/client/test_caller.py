"""Blocking calls against real servers, some of which fail."""

import random
import signal
import socket
import threading
from collections.abc import Callable
from contextlib import closing
from dataclasses import astuple
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import (
    AlreadyExists,
    DeadlineExceeded,
    NotManager,
    OutcomeUnknown,
    Unavailable,
)
from swarm.identity.peers import Role, TlsFiles
from swarm.rules.feature_levels import OLDEST
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.cli.formatting import output
from orchestrator.client.caller import Caller
from orchestrator.client.failover import Effects, Policy
from orchestrator.client.session import Session
from orchestrator.client.target import Endpoint, Endpoints
from tests.support.cli.responses import CREATED, at_level, create
from tests.support.cli.scripted import Result, Script, Served
from tests.support.managers.certificates import TestAuthority

Serve = Callable[..., Served]


class Time:
    """A clock that moves by waiting only."""

    def __init__(self) -> None:
        self.now = 0.0

    def effects(self) -> Effects:
        return Effects(now=lambda: self.now, sleep=self.sleep, rng=random.Random(1))

    def sleep(self, seconds: float) -> None:
        self.now += seconds


def caller(
    *sockets: Path,
) -> Caller[ControlStub]:
    endpoints = tuple(Endpoint(path.parent.name, str(path)) for path in sockets)
    return Caller(endpoints, ControlStub, Policy(failover_timeout=5.0), effects=Time().effects())


def test_a_dead_socket_is_passed_over(serve: Serve, tmp_path: Path) -> None:
    dead = tmp_path / "dead" / "control.sock"
    dead.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(dead))  # the file stays, as after a killed manager
    script = Script({"CreateService": CREATED})
    alive = serve(script)
    assert create(caller(dead, alive.control_socket)).service.id == "x"


def test_reads_that_are_sent_together_fail_over_together(serve: Serve) -> None:
    answers = {"GetCluster": at_level(OLDEST), "GetInfo": control.GetInfoResponse(node_id="b")}
    demoted = Script({**answers, "GetInfo": NotManager("ask another one")})
    managers = caller(serve(demoted, "a").control_socket, serve(Script(answers), "b").control_socket)
    assert list(answers.values()) == managers.call_all(
        (lambda stub: stub.GetCluster, control.GetClusterRequest()),
        (lambda stub: stub.GetInfo, control.GetInfoRequest()),
    )


def test_a_manager_that_was_demoted_a_moment_ago_is_passed_over(serve: Serve) -> None:
    demoted = Script({"CreateService": NotManager("this host is no manager any more; ask another one")})
    leading = Script({"CreateService": CREATED})
    alone = serve(demoted, "a").control_socket
    assert create(caller(alone, serve(leading, "b").control_socket)).service.id == "x"
    with pytest.raises(NotManager):
        create(caller(alone))
    assert len(demoted.asked("CreateService")) == 2, "there is no retry, because the host stays a worker"


def test_a_write_keeps_its_request_id_over_managers(serve: Serve) -> None:
    leaderless = Script({"CreateService": Unavailable("there is no leader")})
    leading = Script({"CreateService": CREATED})
    managers = caller(serve(leaderless, "a").control_socket, serve(leading, "b").control_socket)
    create(managers)
    first, second = leaderless.only("CreateService"), leading.only("CreateService")
    assert first.request_id == second.request_id != ""
    create(managers)  # keeps to the one that answered
    assert len(leaderless.asked("CreateService")) == 1
    assert leading.asked("CreateService")[1].request_id != first.request_id


def test_an_unknown_outcome_is_repeated_with_the_same_id(serve: Serve) -> None:
    script = Script({"CreateService": [OutcomeUnknown("the leader changed"), Unavailable("not yet"), CREATED]})
    create(caller(serve(script).control_socket))
    assert len({request.request_id for request in script.asked("CreateService")}) == 1


def test_what_a_manager_says_is_not_repeated(serve: Serve) -> None:
    script = Script({"CreateService": AlreadyExists("taken")})
    with pytest.raises(AlreadyExists, match="taken"):
        create(caller(serve(script).control_socket))
    assert len(script.requests) == 1


def test_retries_stop_at_the_failover_timeout(serve: Serve) -> None:
    script = Script({"CreateService": Unavailable("there is no quorum: 1 of 3 managers is reachable")})
    with pytest.raises(Unavailable, match="no quorum"):
        create(caller(serve(script).control_socket))
    assert len(script.requests) > 3


def test_nothing_is_sent_after_the_end_of_the_session(serve: Serve) -> None:
    script = Script({"ListServices": Unavailable("there is no leader")})
    endpoint = Endpoint("m", str(serve(script).control_socket))

    def close_and_wait(_: float) -> None:
        managers.close()

    managers = Caller((endpoint,), ControlStub, Policy(failover_timeout=5.0), effects=Effects(sleep=close_and_wait))
    with pytest.raises(Unavailable):
        managers.call(lambda stub: stub.ListServices, control.ListRequest())
    assert len(script.requests) == 1


def test_what_a_manager_said_counts_more_than_the_silence_after_it(serve: Serve) -> None:
    quiet = threading.Event()

    def then_silent(_: Any) -> Any:
        if len(script.requests) == 1:
            return Unavailable("no leader: 1 of 3 managers is reachable")
        quiet.wait(5)
        return Unavailable("too late")

    script = Script({"ListServices": then_silent})
    endpoint = Endpoint("m", str(serve(script).control_socket))
    managers = Caller((endpoint,), ControlStub, Policy(failover_timeout=0.3))
    with pytest.raises(Unavailable, match="no leader"):
        managers.call(lambda stub: stub.ListServices, control.ListRequest(), timeout=20)
    quiet.set()


@pytest.mark.parametrize(
    ("place", "sentence"), [("this host", "^the manager of this host did not answer"), ("m1", "^manager m1 did not")]
)
def test_a_silent_manager_is_named(serve: Serve, place: str, sentence: str) -> None:
    quiet = threading.Event()
    script = Script({"ListServices": lambda _: quiet.wait(5)})
    managers = Caller((Endpoint(place, str(serve(script).control_socket)),), ControlStub, Policy(failover_timeout=0.2))
    with pytest.raises(Unavailable, match=sentence):
        managers.call(lambda stub: stub.ListServices, control.ListRequest(), timeout=0.1)
    quiet.set()


def test_the_failover_timeout_gives_an_unknown_outcome_if_there_was_one(serve: Serve) -> None:
    script = Script({"CreateService": OutcomeUnknown("the leader changed")})
    with pytest.raises(OutcomeUnknown, match="check before you repeat"):
        create(caller(serve(script).control_socket))


def test_a_long_time_for_an_answer_is_no_reason_to_search_long_for_a_leader(serve: Serve) -> None:
    script = Script({"CreateService": Unavailable("no leader: 1 of 3 managers reachable, a quorum needs 2")})
    clock = Time()
    path = serve(script).control_socket
    managers = Caller((Endpoint("m1", str(path)),), ControlStub, Policy(failover_timeout=5.0), effects=clock.effects())
    with pytest.raises(Unavailable, match="a quorum needs 2"):  # nothing was written: it is no unknown outcome
        managers.call(lambda stub: stub.CreateService, control.CreateServiceRequest(), timeout=300.0)
    assert clock.now <= 5.0


def test_a_deadline_that_the_manager_reports_is_final(serve: Serve) -> None:
    script = Script({"CreateService": DeadlineExceeded("the registry did not answer")})
    with pytest.raises(DeadlineExceeded, match="registry"):
        create(caller(serve(script).control_socket))


def test_no_listener_fails_at_once_and_names_the_places(tmp_path: Path) -> None:
    time = Time()
    managers = Caller((Endpoint("m1", str(tmp_path / "x.sock")),), ControlStub, effects=time.effects())
    with pytest.raises(Unavailable, match=r"no manager is reachable \(m1: nothing listens on .*x\.sock\)"):
        create(managers)
    assert time.now == 0


def test_no_listener_in_a_lab_says_how_to_start_it(tmp_path: Path) -> None:
    places = Endpoints((Endpoint("m1", str(tmp_path / "x.sock")),), (), lab="default")
    with pytest.raises(Unavailable, match="swarmctl lab up"):
        create(Session(places, effects=Time().effects()).control())


def test_a_stream_resumes_at_another_manager(serve: Serve) -> None:
    progress = control.ServiceProgress(converged=True)
    breaking = Script({"WatchService": [control.ServiceProgress(), Unavailable("leaving")]})
    other = Script({"WatchService": [progress]})
    first = serve(breaking, "a")
    managers = caller(first.control_socket, serve(other, "b").control_socket)
    answers = managers.stream(lambda stub: stub.WatchService, lambda: control.WatchServiceRequest(reference="web"))
    assert not next(answers).converged
    first.stop()
    first.stop = lambda: None  # type: ignore[method-assign]
    assert next(answers).converged


def test_what_a_node_daemon_says_is_final(serve: Serve) -> None:
    """A registry or a manager that the daemon cannot reach it cannot reach; it has tried long enough itself."""
    script = Script({
        "Join": [Unavailable("manager 192.0.2.77:2377 is not reachable"), node.LocalState()],
        "Pull": [node.ImageProgress(line="Trying to pull x"), Unavailable("the registry cannot be reached")],
    })  # fmt: skip
    daemon = serve(script, control=False, daemon=True)
    session = Session(
        Endpoints((), (Endpoint("this host", str(daemon.directory / "swarmd.sock")),)), effects=Time().effects()
    )
    try:
        with pytest.raises(Unavailable, match="not reachable"):
            session.local().call(lambda stub: stub.Join, node.LocalJoinRequest())
        with pytest.raises(Unavailable, match="registry"):
            list(session.images().stream(lambda stub: stub.Pull, node.ImageRequest))
    finally:
        session.close()
    assert [name for name, _ in script.requests] == ["Join", "Pull"]


def test_users_are_notified_once_of_what_a_command_waits_for(
    swarmctl: Callable[..., Result], script: Script, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: True)
    script.answers["ListNodes"] = [Unavailable("no leader"), Unavailable("no leader"), control.ListNodesResponse()]
    assert swarmctl("node", "ls").err.count("no leader; still trying") == 1


@pytest.mark.slow
def test_a_manager_that_hangs_in_the_tls_handshake_is_not_blamed_on_the_certificate(tmp_path: Path) -> None:
    TlsFiles(tmp_path).write(*astuple(TestAuthority().person("ann", Role.ADMIN)))
    with socket.create_server(("127.0.0.1", 0)) as frozen:  # the kernel accepts connections, and nothing reads them
        endpoint = Endpoint("m1", f"127.0.0.1:{frozen.getsockname()[1]}", tmp_path)
        managers = Caller((endpoint,), ControlStub, Policy(failover_timeout=0.0))
        with closing(managers), pytest.raises(Unavailable, match="manager m1 cannot be reached"):
            create(managers)


@pytest.mark.slow
def test_closing_ends_after_an_interrupt_at_the_start_of_a_call(
    script: Script, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: object) -> None:
        raise KeyboardInterrupt

    client = caller(serve(script).control_socket)
    # gRPC has registered the call, but has not started the thread that would see its end.
    monkeypatch.setattr("grpc._channel._run_channel_spin_thread", interrupt)
    with pytest.raises(KeyboardInterrupt):
        client.call(lambda stub: stub.CreateService.future, control.CreateServiceRequest())
    closer = threading.Thread(target=client.close, daemon=True)
    closer.start()
    closer.join(60)
    assert not closer.is_alive()


@pytest.mark.parametrize("sends_stream", [False, True])
def test_ctrl_c_waits_until_a_stream_has_started(script: Script, serve: Serve, sends_stream: bool) -> None:
    started = []

    def start(*_: object, **__: object) -> None:
        signal.raise_signal(signal.SIGINT)
        started.append(True)

    with closing(caller(serve(script).control_socket)) as client, pytest.raises(KeyboardInterrupt):
        if sends_stream:
            next(client.send_stream(lambda _: start, iter(()), timeout=None))
        else:
            next(client.stream(lambda _: start, control.GetRequest))
    assert started and signal.getsignal(signal.SIGINT) is signal.default_int_handler
