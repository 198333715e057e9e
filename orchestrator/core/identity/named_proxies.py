"""Remembers which nodes are meant by the host names in the placement constraints of the proxies. Pure.

Proxies are the nodes that serve HTTPS. They get the TLS keys of all sites, and a host chooses its own name. So a name
is resolved only once: when its constraint is stored, or when an old swarm is migrated. After that, renaming a host
changes nothing.

A host that joins under such a name has shown a join token. It becomes the proxy if the name is resolved to no node.
Otherwise it waits as a *successor*, until an administrator has removed the nodes to which the name was resolved.

Each function changes `cluster`, a copy that the caller's transaction writes.
"""

from collections.abc import Callable, Collection

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.rules.task_causes import has_left
from swarm.specs.https.proxies import remembered
from swarm.specs.scheduling.constraints import HOST_NAME, parse_constraint
from swarm.v1.types_pb2 import Cluster, NamedNodes, Node

from orchestrator.core.store import Snapshot


def resolve_proxy_host_names(cluster: Cluster, nodes: Collection[Node]) -> list[NamedNodes]:
    """Resolves the host names in new proxy constraints to node ids, and drops the entries of removed constraints.

    Returns the new entries."""
    constraints = [each for each in map(parse_constraint, cluster.spec.proxy.constraints) if each.key == HOST_NAME]
    wanted = {each.normalized: each for each in constraints}
    for gone in [each for each in cluster.named_proxies if each.constraint not in wanted]:
        cluster.named_proxies.remove(gone)
    new = [
        NamedNodes(
            constraint=text, node_ids=sorted(node.id for node in nodes if each.has_value(node) and not has_left(node))
        )
        for text, each in wanted.items()
        if remembered(cluster, each) is None
    ]
    cluster.named_proxies.extend(new)
    return new


def check_host_name_is_unambiguous(named: NamedNodes) -> None:
    """Raises InvalidArgument if a new constraint selects several nodes. One of them may have taken the other's name."""
    if len(named.node_ids) > 1 and parse_constraint(named.constraint).equal:
        raise InvalidArgument(
            f"proxy.constraints: {named.constraint} is ambiguous, because the nodes {some_of(named.node_ids)} have "
            "that name; write node.id==ID, or label the nodes and write node.labels.KEY==VALUE"
        )


def add_to_named_proxies(cluster: Cluster, snapshot: Snapshot, new: Node) -> None:
    """Adds a joining node to each entry of `cluster.named_proxies` whose constraint has its host name."""
    for named in cluster.named_proxies:
        if (constraint := parse_constraint(named.constraint)).has_value(new):
            (named.successor_ids if constraint.equal else named.node_ids).append(new.id)
    _drop_removed_nodes_and_reassign_names(cluster, lambda id_: new if id_ == new.id else snapshot.nodes.get(id_))


def remove_from_named_proxies(cluster: Cluster, snapshot: Snapshot, node_id: str) -> None:
    """Drops a node that an administrator removes from `cluster.named_proxies`. Its host name may pass to a successor."""
    _drop_removed_nodes_and_reassign_names(cluster, lambda id_: None if id_ == node_id else snapshot.nodes.get(id_))


def _drop_removed_nodes_and_reassign_names(cluster: Cluster, find: Callable[[str], Node | None]) -> None:
    """Drops removed nodes from `cluster.named_proxies`.

    If an entry then has no node left and exactly one successor, that successor becomes the entry's node."""
    for named in cluster.named_proxies:
        constraint = parse_constraint(named.constraint)
        ids = [id_ for id_ in named.node_ids if find(id_)]
        successors = [node.id for node in map(find, named.successor_ids) if node and constraint.has_value(node)]
        if not ids and len(successors) == 1:
            ids, successors = successors, []
        named.node_ids[:], named.successor_ids[:] = ids, successors
