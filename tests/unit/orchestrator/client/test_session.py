"""What a session reports if there is no manager or daemon to call."""

from collections.abc import Callable
from dataclasses import astuple
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import (
    FailedPrecondition,
    SwarmError,
    Unavailable,
)
from swarm.identity.peers import Role, TlsFiles
from swarm.v1 import node_pb2 as node

from orchestrator.client.session import Session
from orchestrator.client.target import Endpoint, Endpoints, Target
from tests.support.cli.scripted import Script, Served
from tests.support.managers.certificates import TestAuthority

Serve = Callable[..., Served]


def state(**fields: Any) -> node.LocalState:
    return node.LocalState(**fields)


@pytest.mark.parametrize(
    ("answer", "kind", "sentence"),
    [
        (state(state="inactive"), FailedPrecondition, "swarm init"),
        (state(state="active", managers=["10.0.0.1:2378"]), FailedPrecondition, r"worker.*10\.0\.0\.1:2378"),
        (
            state(state="pending", message="waiting for a certificate"),
            Unavailable,
            "pending: waiting for a certificate",
        ),
        (state(state="active", control_socket="/x", address="a", managers=["a:2378"]), Unavailable, "try again$"),
        (state(state="active", control_socket="/x", address="a", managers=["a:1", "b:1"]), Unavailable, ": b:1$"),
        (state(state="active", control_socket="/x"), Unavailable, "not running"),
    ],
)
def test_a_host_without_a_manager_says_why(serve: Serve, answer: Any, kind: type[Exception], sentence: str) -> None:
    served = serve(Script({"GetState": answer}), control=False, daemon=True)
    places = Target().find(run_directory=served.directory)
    with pytest.raises(kind, match=sentence):
        Session(places).control()


@pytest.mark.parametrize(
    ("answer", "sentence"),
    [
        (
            state(state="active", managers=["10.0.0.1:2378"]),
            "no manager of the lab 'x' is running; `swarmctl lab up --name x`",
        ),
        (state(state="active", control_socket="/x"), "no manager of the lab 'x' is running yet; try again"),
    ],
)
def test_a_lab_without_a_manager_does_not_speak_of_one_host(serve: Serve, answer: Any, sentence: str) -> None:
    served = serve(Script({"GetState": answer}), control=False, daemon=True)
    daemons = (Endpoint("w1", str(served.directory / "swarmd.sock")),)
    with pytest.raises(Unavailable, match=sentence):
        Session(Endpoints((), daemons, lab="x")).control()
    with pytest.raises(SwarmError, match="this host"):
        Session(Endpoints((), daemons, lab="x", host="w1")).control()


def test_without_anything_there_is_no_swarm() -> None:
    with pytest.raises(FailedPrecondition, match=r"there is no swarm on this host.*user login"):
        Session(Endpoints((), ())).control()


def test_membership_of_a_lab_host_needs_its_name(serve: Serve, tmp_path: Path) -> None:
    daemons = tuple(Endpoint(name, f"/{name}.sock") for name in ("m1", "m2"))
    with pytest.raises(FailedPrecondition, match="--node: m1, m2"):
        Session(Endpoints((), daemons, lab="default")).local()


def test_the_certificate_says_who_may_only_look(tmp_path: Path) -> None:
    assert Session(Endpoints((Endpoint("m1", "/run/control.sock"),), ())).may_change()
    for role, may_change in ((Role.ADMIN, True), (Role.VIEWER, False)):
        TlsFiles(tmp_path).write(*astuple(TestAuthority().person("ann", role)))
        assert Session(Endpoints((Endpoint("m1", "m1:2378", tmp_path),), (), remote=True)).may_change() is may_change
