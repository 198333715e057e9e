"""`swarmctl port-forward`: forwards local ports to ports inside a running task, even if these are not published."""

import selectors
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument, NotFound, PermissionDenied, SwarmError
from swarm.network.addresses import join_address
lazy from swarm.identity.authorization import authorize, is_team_member
lazy from swarm.identity.peers import Peer
lazy from swarm.v1 import inside_pb2 as inside

from orchestrator.cli.container_host import is_stack, session_caller
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import ContainerOrTask, OnNode, new_session, session
lazy from orchestrator.cli.interactive.exec_client import Client
lazy from orchestrator.client.session import Session
lazy from orchestrator.client.teams import list_teams, owner_of

MAX_CONNECTIONS = 200  # at the same time; each needs more than 4 descriptors, and processes usually get 1024


def port_forward(
    context: typer.Context,
    target: ContainerOrTask,
    ports: Annotated[
        list[str], typer.Argument(metavar="[LOCAL:]PORT…", help="8080:80 forwards local port 8080 to port 80")
    ],
    address: Annotated[str, typer.Option("--address", metavar="IP", help="Address to listen on")] = "127.0.0.1",
    *,
    node: OnNode = "",
) -> None:
    """Forward local ports to a running container or task, until Ctrl-C."""

    def announcement(local: str, remote: int) -> str:
        return f"Forwarding {local} to port {remote} of {target}"

    forward_ports(context, target, [ports_of(word) for word in ports], announcement, address=address, node=node)


def forward_ports(
    context: typer.Context,
    target: str,
    pairs: Sequence[tuple[int, int]],
    announcement: Callable[[str, int], str],
    *,
    address: str = "127.0.0.1",
    node: str = "",
) -> None:
    """Forwards each pair of a local and a remote port. `announcement` gets the local HOST:PORT and the remote port."""
    # Fails now for a viewer, or if no such task runs, not only at the first connection.
    peer = session(context).peer()
    authorize(peer, "/swarm.v1.Inside/Connect")
    opening = inside.Opening(reference=target)
    managers = session_caller(session(context), opening, node)
    found = managers.call(lambda stub: stub.Look, inside.LookRequest(references=[opening.reference]))
    names = {name for task in found.tasks for name in (task.task_id, task.task_name, task.task_name.partition(".")[0])}
    if opening.reference not in names and is_stack(session(context), target):  # only `Look` takes a stack
        raise NotFound(f'there is no service and no task "{target}"')
    if is_team_member(peer):
        _check_deploys(session(context), peer, [task.task_name for task in found.tasks])
    slots = threading.Semaphore(MAX_CONNECTIONS)
    with selectors.DefaultSelector() as waiting:
        for local, remote in pairs:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            listener = socket.create_server((address, local), family=family)
            waiting.register(listener, selectors.EVENT_READ, remote)
            output.note(announcement(join_address(address, listener.getsockname()[1]), remote))
        while True:
            for key, _ in waiting.select():
                assert isinstance(key.fileobj, socket.socket)
                connection, _ = key.fileobj.accept()
                slots.acquire()
                threading.Thread(
                    target=forward_connection,
                    args=(context, target, key.data, connection, slots),
                    kwargs={"node": node},
                    daemon=True,
                ).start()


def _check_deploys(client: Session, peer: Peer, tasks: Sequence[str]) -> None:
    """Raises PermissionDenied if the member deploys in other teams, and only views that of the tasks."""
    teams = list_teams(client.control(stale=True))
    if viewed := {owner_of(teams, task) for task in tasks} & (peer.teams - peer.deploys):
        raise PermissionDenied(
            f'{peer.name!r} may only view team "{min(viewed)}"; an administrator can change that with `swarmctl user update`'
        )


def ports_of(word: str) -> tuple[int, int]:
    """`8080:80` → (8080, 80); `80` is the same port at both ends; `:80` any free port here. Raises InvalidArgument."""
    local, colon, remote = word.rpartition(":")
    local = local or ("0" if colon else remote)
    if not (local.isdecimal() and remote.isdecimal() and int(local) < 65536 and 0 < int(remote) < 65536):
        raise InvalidArgument(f"{word!r} is not [LOCAL:]PORT, as in 8080:80")
    return int(local), int(remote)


def forward_connection(
    context: typer.Context,
    target: str,
    port: int,
    connection: socket.socket,
    slots: threading.Semaphore,
    *,
    node: str = "",
) -> None:
    """One connection, on a thread and a session of its own."""
    opening = inside.Opening(reference=target, stdin=True, forward=inside.ForwardPort(port=port))
    client = new_session(context)
    try:
        with connection:
            here = connection.fileno()
            Client(session_caller(client, opening, node), opening, stdin=here, stdout=here, forward_signals=False).run()
    except ConnectionError:
        pass  # the local client has closed the connection
    except (SwarmError, OSError) as error:
        output.note(f"Error: {error}")
    finally:
        client.close()
        slots.release()
