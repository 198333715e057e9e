"""Carries out `volume promote`, with which a user chooses the node whose volume or copy tasks use from now on."""

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.v1.types_pb2 import Volume

from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.contents import (
    contents_on_node,
    known_contents,
)
from orchestrator.core.volumes.primary_nodes import (
    record_rewind,
    set_primary,
)


def apply_promotion(snapshot: Snapshot, volume: Volume, now: float) -> None:
    """Makes the node that `volume promote` chose the primary node. Changes `volume`.

    The chosen volume or copy supersedes all other versions. It is not promoted while its node is down, and the request is
    dropped if it is no longer known. A promotion with `--empty` takes effect at once."""
    primary = volume.home
    found = known_contents(snapshot, volume.spec.name, also=primary.promoted_node_id)
    node_id, chosen = (
        primary.promoted_node_id,
        contents_on_node(found, primary.promoted_node_id, own=primary.promoted_own),
    )
    if primary.promoted_empty:
        set_primary(snapshot, volume, node_id, now, Timestamp(), given_up=found)
    elif chosen is None:
        primary.promoted_node_id = ""
    elif chosen.is_reachable:
        at = None if chosen.is_own else chosen.contents.contents_at
        is_earlier = 0 < chosen.contents.generation < primary.generation  # a move or a failover left it behind
        set_primary(snapshot, volume, node_id, now, at, keeps_own=chosen.is_own, given_up=found)
        if is_earlier and chosen.used is not None:
            record_rewind(volume, chosen.used.used_at)
