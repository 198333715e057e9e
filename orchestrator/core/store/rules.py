"""The invariants of the store. Every member checks them when it applies an entry, so all members decide the same.

The API checks a request before it proposes a change. But two changes that are valid alone can break a rule together. These
rules prevent that: names, numbers, ports, routes, VNIs, subnets and addresses are unique, and a task's states only move
forward. A service that is being removed no longer holds its name, its ports and its routes.

Each rule takes the editor of the kind's table, the old object (None for a new one) and the new object. It raises
AlreadyExists or Conflict if the change would break the rule. `orchestrator/core/store/kinds.py` assigns a rule to each kind.
"""

from typing import Any, cast

from swarm.basics.errors import AlreadyExists, Conflict
from swarm.specs.https.conflicts import route_conflicts
from swarm.v1.types_pb2 import TASK_STATE_ORPHANED, Cluster, Network, Node, Service, Task, Volume

from orchestrator.core.store.service_table import ServiceTable
from orchestrator.core.store.states import is_confirmed_stopped, is_final
from orchestrator.core.store.tables import Editor, bare_address, overlapping_subnet_index_keys, subnet_of
from orchestrator.core.store.task_table import TaskEditor


def allow_all(editor: Editor[Any], old: object, new: object) -> None:
    """Accepts every change. This is the rule for kinds that only the managers write."""


def check_name_is_unique(editor: Editor[Any], old: object, new: Any) -> None:
    """Raises AlreadyExists if another object of the same kind has this name."""
    if _first_other_id(editor.find("name", new.spec.name), new.id):
        raise AlreadyExists(f'{type(new).__name__.lower()} "{new.spec.name}" exists already; choose another name')


def check_is_next_version(editor: Editor[Any], old: object, new: Any) -> None:
    """Raises Conflict unless a new version of a secret or config is numbered one higher than the newest stored version.

    For version 1, raises AlreadyExists if the name is taken.
    """
    if old is not None:
        return
    versions = map(editor.get, editor.find("name", new.spec.name))
    newest = max((version.number for version in versions if version is not None), default=0)
    if new.number == 1:
        check_name_is_unique(editor, old, new)
    elif new.number != newest + 1:
        raise Conflict(
            f'{type(new).__name__.lower()} "{new.spec.name}" was changed by another request in the meantime; try again'
        )


def check_no_second_cluster(clusters: Editor[Cluster], old: Cluster | None, new: Cluster) -> None:
    """Raises AlreadyExists if the store has another cluster object."""
    if _first_other_id(clusters.find("all", True), new.id):
        raise AlreadyExists("this swarm is already initialized")


def _first_other_id(ids: tuple[str, ...], id_: str) -> str:
    return next((other for other in ids if other != id_), "")


def check_service(services: Editor[Service], old: Service | None, new: Service) -> None:
    """Raises AlreadyExists if another service has the same name, one of its ingress ports, or a conflicting route."""
    if not new.removing and new.spec.routes and (old is None or old.spec.routes != new.spec.routes):
        ids = {id_ for route in new.spec.routes for id_ in services.find("domain", route.domain)}
        holders = (other.spec for other in map(services.get, sorted(ids)) if other is not None)
        if conflict := next(route_conflicts(new.spec, holders, closed_too=True), None):
            raise AlreadyExists(f'service "{new.spec.name}": {conflict}; {conflict.advice}')
    for index, key in ServiceTable.index_keys(new):
        taken = _first_other_id(services.find(index, key), new.id) if index in ("name", "port") else ""
        if not taken:
            continue
        if index == "name":
            raise AlreadyExists(f'service "{new.spec.name}" exists already; choose another name')
        protocol, port = cast("tuple[str, int]", key)
        other = services.get(taken)
        raise AlreadyExists(
            f'service "{new.spec.name}": port {port}/{protocol} is already published by service '
            f'"{other.spec.name if other is not None else taken}"; choose another port or remove that one'
        )


def check_volume(volumes: Editor[Volume], old: Volume | None, new: Volume) -> None:
    """Raises AlreadyExists if another volume has this name.

    The temporary object that tracks the move of a node's volume (`Volume.namesake`) may share its name with others."""
    if not new.HasField("namesake"):
        check_name_is_unique(volumes, old, new)


def check_node(nodes: Editor[Node], old: Node | None, new: Node) -> None:
    """Raises AlreadyExists if a user gave this name to another node, and Conflict if another node has this number."""
    name = new.spec.name
    if name:  # several nodes may share a host name, but not a name that a user gave
        for other in nodes.find("name", name):
            node = nodes.get(other)
            if other != new.id and node is not None and node.spec.name == name:
                raise AlreadyExists(f'node "{name}" exists already ({other}); choose another name')
    if new.number and _first_other_id(nodes.find("number", new.number), new.id):
        raise Conflict(f"node number {new.number} was given to another node in the meantime; try again")


def check_network(networks: Editor[Network], old: Network | None, new: Network) -> None:
    """Raises AlreadyExists for a taken name or a second ingress network, and Conflict for a taken VNI or subnet."""
    check_name_is_unique(networks, old, new)
    if new.vni and _first_other_id(networks.find("vni", new.vni), new.id):
        raise Conflict(f"VNI {new.vni} was given to another network in the meantime; try again")
    if new.spec.ingress and _first_other_id(networks.find("ingress", True), new.id):
        raise AlreadyExists("there is an ingress network already; remove it first")
    subnet = subnet_of(new)
    if subnet is None or (old is not None and subnet_of(old) == subnet):
        return
    for id_ in (id_ for key in overlapping_subnet_index_keys(subnet) for id_ in networks.find(*key)):
        if id_ != new.id and (other := networks.get(id_)) is not None:
            taken = f'{subnet_of(other)} of network "{other.spec.name}"'
            raise Conflict(f"subnet {subnet} overlaps with {taken}, which was created in the meantime; try again")


def check_task(tasks: TaskEditor, old: Task | None, new: Task) -> None:
    """Raises Conflict if the task's observed or desired state would move back, or if another task holds its address."""
    if old is not None:
        before, after = old.status.state, new.status.state
        if after < before or (is_final(before) and after not in (before, TASK_STATE_ORPHANED)):
            raise Conflict(f"task {new.id} was not updated, because its state changed in the meantime; try again")
        if new.desired_state < old.desired_state:
            raise Conflict(f"task {new.id} was not changed, because it was told to stop in the meantime; try again")
        if old.attachments == new.attachments:
            return
    if is_confirmed_stopped(new):
        return
    for attachment in new.attachments:
        holder = tasks.address_holder(attachment.network_id, bare_address(attachment.address))
        if holder and holder != new.id:
            raise Conflict(
                f"task {new.id} cannot get address {attachment.address} on network {attachment.network_id}, "
                f"because task {holder} still has it"
            )
