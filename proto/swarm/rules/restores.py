"""Writes and reads the value of `RESTORED_LABEL`, which says whether a swarm on standby is also isolated.

A swarm is isolated if it was restored at an address that none of its managers had. The value then has the number of that
host's node. Numbers only rise, so it tells the nodes of the original from those that came with the restore or after it.
"""

import re

from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.v1.types_pb2 import Cluster


def isolating_from(node_number: int) -> str:
    return f"isolated-from-node-{node_number}"


def first_isolated_node(cluster: Cluster | None) -> int | None:
    """The number of the first node of an isolated swarm. None if the swarm is not isolated."""
    if cluster is None or RESTORED_LABEL not in cluster.spec.labels:
        return None
    found = re.fullmatch(r"isolated-from-node-([0-9]+)", cluster.spec.labels[RESTORED_LABEL])
    return int(found[1]) if found else None


def is_isolated(cluster: Cluster | None) -> bool:
    return first_isolated_node(cluster) is not None
