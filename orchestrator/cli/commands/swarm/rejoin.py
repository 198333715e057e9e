"""`swarmctl swarm rejoin`: brings back hosts whose certificates expired while they were off, or whose managers have moved."""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated, NamedTuple

import typer
from swarm.basics.errors import (
    FailedPrecondition,
    InvalidArgument,
    ManagerLocked,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from swarm.basics.names import some_of
from swarm.network.addresses import with_default_port
from swarm.text.advice import swarmctl
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import NODE_ROLE_MANAGER

from orchestrator.cli.commands.swarm.membership import RECOVERY_TIMEOUT, read_token
from orchestrator.cli.flags.swarm_settings import ask_for_key
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.client import contexts
from orchestrator.client.calls import listed
from orchestrator.client.contexts import Context
from orchestrator.client.session import Session
from orchestrator.client.target import Target

CONNECT_TIMEOUT = 45.0  # seconds for the managers to elect a leader, and for a node to open its session
RETURN_TIMEOUT = 10.0  # seconds for a node that the managers count as alive to open its session
POLL_INTERVAL = 0.5  # seconds


def rejoin(
    context: typer.Context,
    addresses: Annotated[
        list[str] | None, typer.Argument(metavar="[HOST…]", help="The managers' addresses, if they have changed")
    ] = None,
    token: Annotated[str, typer.Option("--token", metavar="TOKEN", help="Join token for one host, or @FILE")] = "",
) -> None:
    """Bring back this host, or all hosts of a context or lab: renew expired certificates, and find managers that have moved.

    Example: swarmctl swarm rejoin 192.168.1.23"""
    for address in addresses or ():
        if "," in address:
            raise InvalidArgument(f"{address!r} is not one address: separate the managers' addresses with spaces")
        with_default_port(address)
    target: Target = context.find_root().obj
    known = contexts.read(target.context_name)
    if token or not (run := _all_hosts(target, known)):
        if not token:
            _name_managers(session(context), addresses or ())
        request = node.LocalRejoinRequest(token=read_token(token), addresses=addresses if token else None)
        _renew("This host", session(context), request, may_unlock=True)
        _wait("This host", session(context), time.monotonic() + CONNECT_TIMEOUT)
    elif failures := run.rejoin(addresses or ()):
        lines = (f"  {name}: {error}" for name, error in failures.items())
        raise FailedPrecondition("\n".join(("these hosts are not back; you can repeat the command", *lines)))


def _all_hosts(target: Target, known: Context) -> _Hosts | None:
    """All hosts of the context or the lab, or None if the command is for one host."""
    if known.nodes and not (target.host or target.lab or target.node):
        hosts = {name: Target(host=f"ssh://{name}") for name in known.nodes.values()}
        managers = {each.removeprefix("ssh://"): Target(each, known.tls) for each in known.host.split(",")}
        return _Hosts(hosts, managers, {name: node_id for node_id, name in known.nodes.items()}, known.swarm)
    hosts = {each.name: replace(target, node=each.name) for each in target.find().daemons}
    return _Hosts(hosts, hosts, {}) if len(hosts) > 1 else None  # all hosts of a lab are this machine


class _Answer(NamedTuple):
    """What the managers say."""

    token: str  # of workers
    roles: Mapping[str, int]  # by node id


@dataclass
class _Hosts:
    """The hosts that rejoin together.

    The mappings are by the hosts' names. A host's own report decides only whether it first tries without a secret.

    Roles and the token come from the `trusted` hosts, to which the context sends every command."""

    hosts: Mapping[str, Target]
    trusted: Mapping[str, Target]
    node_ids: dict[str, str]
    swarm_id: str = ""

    def __post_init__(self) -> None:
        self._failures: dict[str, SwarmError] = {}
        self._sessions: dict[str, Session] = {}
        self._workers: list[str] = []
        self._locked: list[str] = []
        self._renewed: list[str] = []
        self._answer: _Answer | None = None
        self._addresses: Sequence[str] = ()

    def rejoin(self, managers: Sequence[str]) -> dict[str, SwarmError]:
        """Lets all hosts rejoin, and returns the failures. The managers go first, because they have the workers' token."""
        with ExitStack() as sessions:
            self._each(self.hosts, partial(self._begin, sessions, managers))
            if self._locked:
                self._ask()  # if the managers still work, they know better than the context who may have the key
            self._each([name for name in self._locked if name in self.trusted], self._unlock)
            deadline = time.monotonic() + CONNECT_TIMEOUT
            self._each(self._renewed, lambda name: _wait(name, self._sessions[name], deadline))
            if rest := [name for name in self._sessions if name not in self._renewed]:
                self._ask()
                self._each(rest, self._admit)
        return self._failures

    def _each(self, names: Iterable[str], step: Callable[[str], None]) -> None:
        for name in names:
            try:
                if name not in self._failures:
                    step(name)
            except SwarmError as error:
                self._failures[name] = error

    def _begin(self, sessions: ExitStack, managers: Sequence[str], name: str) -> None:
        host = self._sessions[name] = sessions.enter_context(closing(Session(self.hosts[name].find())))
        state = _state(host)
        node_id = self.node_ids.setdefault(name, state.node_id)
        if not state.node_id:
            raise FailedPrecondition(state.message or "this node is not part of a swarm")
        if state.node_id != node_id or self.swarm_id not in ("", state.cluster_id):
            raise FailedPrecondition(f"it is not node {node_id} of this swarm, as the context has it")
        _name_managers(host, managers)
        if state.role != NODE_ROLE_MANAGER:
            self._workers.append(name)
            return
        try:
            _renew(name, host, node.LocalRejoinRequest(), may_unlock=False)
            self._renewed.append(name)
        except ManagerLocked:
            self._locked.append(name)

    def _unlock(self, name: str) -> None:
        if self._answer is None or self._answer.roles.get(self.node_ids[name]) == NODE_ROLE_MANAGER:
            _renew(name, self._sessions[name], node.LocalRejoinRequest(), may_unlock=True)
            self._renewed.append(name)

    def _ask(self) -> None:
        """Asks the trusted hosts for the roles and the workers' token.

        Raises FailedPrecondition if the answers differ, because the context may still have a former manager."""
        answers: dict[str, _Answer] = {}
        for name, target in self.trusted.items():
            if name in self._failures or name in self._workers:
                continue
            with suppress(SwarmError), closing(Session(target.find())) as asked:  # its socket may be new
                pages = listed(asked.control(), lambda stub: stub.ListNodes)
                roles = {each.id: each.role for page in pages for each in page.nodes}
                tokens = asked.control().call(lambda stub: stub.GetJoinTokens, control.GetJoinTokensRequest())
                self._answer = answers[name] = _Answer(tokens.worker, roles)
                self._addresses = tokens.addresses
        if any(each != self._answer for each in answers.values()):
            raise FailedPrecondition(
                f"the hosts {some_of(list(answers))} disagree about the swarm, so no host got a token; repeat the command, "
                "or leave only the current managers in the context with `swarmctl context update --host`"
            )

    def _admit(self, name: str) -> None:
        if self._answer is None:
            alone = f"; if this host is one, run `{swarmctl('--host {} swarm rejoin', f'ssh://{name}')}`"
            raise Unavailable(f"no manager is back yet{alone if name in self._locked else ''}")
        if (role := self._answer.roles.get(self.node_ids[name])) is None:
            raise FailedPrecondition("its node was removed from the swarm; it can only join as a new one")
        request = node.LocalRejoinRequest()
        if name not in self._locked:
            request = node.LocalRejoinRequest(token=self._answer.token, addresses=self._addresses)
        try:
            _renew(name, self._sessions[name], request, may_unlock=role == NODE_ROLE_MANAGER)
        except ManagerLocked:
            raise FailedPrecondition(
                "it asks for the unlock key, but is no manager; let it leave, and add it again"
            ) from None
        except PermissionDenied as refusal:  # the node may have come back by itself meanwhile, and needs no token
            try:
                _wait(name, self._sessions[name], time.monotonic() + RETURN_TIMEOUT)
            except Unavailable:
                raise refusal from None
        else:
            _wait(name, self._sessions[name], time.monotonic() + CONNECT_TIMEOUT)


def _name_managers(host: Session, addresses: Sequence[str]) -> None:
    if addresses:
        request = node.LocalRejoinRequest(addresses=addresses)
        host.local().call(lambda stub: stub.Rejoin, request, timeout=RECOVERY_TIMEOUT)


def _renew(name: str, host: Session, request: node.LocalRejoinRequest, *, may_unlock: bool) -> None:
    try:
        host.local().call(lambda stub: stub.Rejoin, request, timeout=RECOVERY_TIMEOUT)
    except ManagerLocked:
        if not may_unlock:
            raise
        output.note(f"{name} needs the unlock key. Give it only to a manager.")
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
                "run this command on the other managers, add their addresses if they have moved, "
                "or give --token if the swarm has a leader"
            )
        time.sleep(POLL_INTERVAL)
    output.line(f"{name} is in the swarm, as node {state.node_id}.")
