"""Whether a task's listening TCP sockets accept its clients. Pure. Agents and managers decide this alike."""

from collections.abc import Collection, Iterable

from swarm.basics.names import some_of
from swarm.network.addresses import join_address
from swarm.v1.types_pb2 import Listener, Task

ANY_ADDRESS = ("0.0.0.0", "::")
STARTED_ALTHOUGH = "; when it started: "  # in a running task's message, before the problem with the port of its route


def is_loopback(listener: Listener) -> bool:
    return listener.address.startswith("127.") or listener.address == "::1"


def accepts(listeners: Iterable[Listener], port: int, address: str = "") -> bool:
    """Whether others can connect to the port: at this address of the task, or else at any."""
    return any(
        each.address in (*ANY_ADDRESS, address) if address else not is_loopback(each)
        for each in listeners
        if each.port == port
    )


def address_on(task: Task, network_id: str) -> str:
    """The task's address on a network. Empty if it is not on that network."""
    return next((each.address.partition("/")[0] for each in task.attachments if each.network_id == network_id), "")


def closed_targets(listeners: Collection[Listener], targets: Collection[int]) -> list[int]:
    """Those of the `targets` of published ports that are closed by mistake.

    Many services publish ports that they open rarely or never, such as 443 beside 80, or FTP's passive ports. So while
    one target is open, another counts only if the task listens on it at a loopback address."""
    closed = sorted(port for port in targets if not accepts(listeners, port))
    used = {each.port for each in listeners}
    return closed if len(closed) == len(targets) else [port for port in closed if port in used]


def where_listening(listeners: Iterable[Listener]) -> str:
    """Completes "it listens …"."""
    places = dict.fromkeys(
        f"port {each.port}" if each.address in ANY_ADDRESS else join_address(each.address, each.port)
        for each in listeners
    )
    return f"only on {some_of(list(places))}" if places else "on no TCP port"
