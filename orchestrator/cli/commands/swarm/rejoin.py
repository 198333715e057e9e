"""`swarmctl swarm rejoin`: brings back hosts whose certificates expired while they were off."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import Annotated

import typer
from swarm.errors import FailedPrecondition, InvalidArgument, ManagerLocked, SwarmError, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER

from orchestrator.cli.commands.swarm.membership import RECOVERY_TIMEOUT, read_token
from orchestrator.cli.flags.swarm_settings import ask_for_key
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.client import contexts
from orchestrator.client.calls import listed
from orchestrator.client.session import Session
from orchestrator.client.target import Target

CONNECT_TIMEOUT = 45.0  # seconds for the managers to elect a leader, and for a node to open its session
POLL_INTERVAL = 0.5  # seconds


def rejoin(
    context: typer.Context,
    addresses: Annotated[
        list[str] | None, typer.Argument(metavar="[HOST…]", help="Managers, if they have changed")
    ] = None,
    token: Annotated[str, typer.Option("--token", metavar="TOKEN", help="Join token for one host, or @FILE")] = "",
) -> None:
    """Renew the expired certificates of this host, or of all hosts of a context or lab."""
    if addresses and not token:
        raise InvalidArgument("the addresses of managers need --token; `swarmctl swarm join-token` prints both")
    target: Target = context.find_root().obj
    known = contexts.read(target.context_name).nodes
    if token or not (hosts := _hosts(target, known)):
        _renew("This host", session(context), node.LocalRejoinRequest(token=read_token(token), addresses=addresses))
        _wait("This host", session(context), time.monotonic() + CONNECT_TIMEOUT)
    elif failures := _rejoin_all(hosts, {name: node_id for node_id, name in known.items()}):
        lines = (f"  {name}: {error}" for name, error in failures.items())
        raise FailedPrecondition("\n".join(("these hosts are not back; you can repeat the command", *lines)))


def _hosts(target: Target, known: Mapping[str, str]) -> dict[str, Target]:
    """By name. Empty if the command is for one host."""
    if known and not (target.host or target.lab or target.node):
        return {name: Target(host=f"ssh://{name}") for name in known.values()}
    daemons = target.find().daemons
    return {each.name: replace(target, node=each.name) for each in daemons} if len(daemons) > 1 else {}


def _rejoin_all(hosts: dict[str, Target], node_ids: dict[str, str]) -> dict[str, SwarmError]:
    """The managers go first, because they have the workers' token. Returns the failures."""
    failures: dict[str, SwarmError] = {}
    managers: dict[str, Session] = {}
    workers: dict[str, Session] = {}

    def attempt(name: str, step: Callable[[], None]) -> None:
        try:
            if name not in failures:
                step()
        except SwarmError as error:
            failures[name] = error

    def begin(name: str) -> None:
        host = sessions.enter_context(closing(Session(hosts[name].find())))
        if _state(host).role == NODE_ROLE_MANAGER:
            _renew(name, host, node.LocalRejoinRequest())
            managers[name] = host
        else:
            workers[name] = host

    def admit(name: str, host: Session) -> None:
        manager = next((each for each in managers if each not in failures), None)
        if manager is None:
            raise Unavailable("no manager is back yet")
        with closing(Session(hosts[manager].find())) as asked:  # its socket is new
            _renew(name, host, _invitation(asked, node_ids.get(name) or _state(host).node_id))
        _wait(name, host, time.monotonic() + CONNECT_TIMEOUT)

    with ExitStack() as sessions:
        for name in hosts:
            attempt(name, partial(begin, name))
        deadline = time.monotonic() + CONNECT_TIMEOUT
        for name, host in managers.items():
            attempt(name, partial(_wait, name, host, deadline))
        for name, host in workers.items():
            attempt(name, partial(admit, name, host))
    return failures


def _invitation(manager: Session, node_id: str) -> node.LocalRejoinRequest:
    """The host of a removed node must not even see the token."""
    pages = listed(manager.control(), lambda stub: stub.ListNodes)
    if not any(each.id == node_id for page in pages for each in page.nodes):
        raise FailedPrecondition("its node was removed from the swarm; it can only join as a new one")
    tokens = manager.control().call(lambda stub: stub.GetJoinTokens, control.GetJoinTokensRequest())
    return node.LocalRejoinRequest(token=tokens.worker, addresses=tokens.addresses)


def _renew(name: str, host: Session, request: node.LocalRejoinRequest) -> None:
    try:
        host.local().call(lambda stub: stub.Rejoin, request, timeout=RECOVERY_TIMEOUT)
    except ManagerLocked:
        output.note(f"{name} needs the unlock key.")
        request.unlock_key = ask_for_key()
        host.local().call(lambda stub: stub.Rejoin, request, timeout=RECOVERY_TIMEOUT)
    output.waiting(f"{name} has a current certificate, and waits for the managers…")


def _state(host: Session) -> node.LocalState:
    with closing(host.local()) as daemon:
        return daemon.call(lambda stub: stub.GetState, node.GetStateRequest())


def _wait(name: str, host: Session, deadline: float) -> None:
    while not (state := _state(host)).has_session:
        if not state.node_id:
            raise FailedPrecondition(state.message or "this node is not part of a swarm")
        if time.monotonic() > deadline:
            raise Unavailable(
                f"the certificate is current, but no manager serves this node yet ({state.message}); "
                "run this command on the other managers, or give --token if the swarm has a leader"
            )
        time.sleep(POLL_INTERVAL)
    output.line(f"{name} is in the swarm, as node {state.node_id}.")
