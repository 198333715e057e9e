"""Remembers the volumes of a node that is removed from the swarm, because its reports go with it.

Without this, tasks would start with the outdated contents of another node, or with an empty volume. So a volume that was in
use there gets the removed node as its lost primary, and `primaries` handles it like any other.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from swarm.basics.ids import id_source
from swarm.rules import volume_versions as versions
from swarm.specs.storage.volumes import DRIVER, has_primary
from swarm.v1.types_pb2 import Node, RemovedHome, Volume

from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of, kinds
from orchestrator.core.volumes.contents import Candidate, candidates, is_current, on_node
from orchestrator.core.volumes.homes import set_primary, users_of
from orchestrator.core.volumes.members import quorum_using
from orchestrator.core.volumes.remedies import volume_named
from orchestrator.core.volumes.slots import has_single_slot, primaries_of


def remember_volumes(snapshot: Snapshot, node: Node, now: float, *, given_up: bool) -> Iterator[tuple[str, Change]]:
    """The changes that go with the removal of a node, by volume. `given_up`: the operator has agreed to lose them.

    The member of a quorum waits anyway, because the other members must be prepared before it starts empty."""
    primary_here = {volume.spec.name for volume in snapshot.table(kinds.VOLUME) if volume.home.node_id == node.id}
    for name in sorted(primary_here | {used.name for used in node.description.used_volumes}):
        volume, found = copy_of(volume_named(snapshot, name)), candidates(snapshot, name)
        own = on_node(found, node.id, own=True)
        is_given_up = given_up and not quorum_using(snapshot, volume)
        if name not in primary_here:
            if volume.home.node_id or own is None or not _is_missed(snapshot, volume, own, found, given_up=is_given_up):
                continue
            set_primary(snapshot, volume, node.id, now, keeps_own=True)
        hostname, contents = node.description.hostname, own.contents if own else None
        volume.home.removed.CopyFrom(RemovedHome(hostname=hostname, contents=contents, given_up=is_given_up))
        if volume.id:
            yield name, Update(volume)
        else:
            volume.id, volume.spec.driver = id_source(random.Random(f"{node.id} {name}"))(), DRIVER
            yield name, Create(volume)


def _is_missed(snapshot: Snapshot, volume: Volume, own: Candidate, found: list[Candidate], *, given_up: bool) -> bool:
    """Whether tasks would otherwise run with other contents than those of the removed node, without the operator's consent."""
    name, users = volume.spec.name, list(users_of(snapshot, volume))
    others = [each for each in found if each is not own and not each.is_empty and not each.is_standalone]
    if (
        own.is_empty
        or own.is_standalone
        or not all(has_primary(volume) or has_single_slot(each, name) for each in users)
    ):
        return False
    is_newest = is_current(own, found) and any(versions.conflicts_with(each.contents, own.contents) for each in others)
    is_in_use = {id_ for service in users for id_ in primaries_of(snapshot, service, name)} == {own.node_id}
    return is_newest or (is_in_use and (bool(others) or not given_up))
