"""Refuses `failover` for the volumes of members. It needs no swarm."""

from collections.abc import Iterable, Iterator, Sequence

from swarm.basics.names import QUORUM_LABEL
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.storage.slot_volumes import is_named_by
from swarm.specs.storage.writers import written_volumes
from swarm.v1.types_pb2 import ServiceSpec, VolumeSpec


def failover_refusals(services: Iterable[ServiceSpec], volumes: Sequence[VolumeSpec]) -> Iterator[str]:
    """A sentence for each volume of a member that fails over."""
    failing_over = sorted(each.name for each in volumes if each.copies.HasField("failover"))
    for spec in filter(quorum_of, services):
        for source in sorted(written_volumes(spec)):
            if name := next((each for each in failing_over if is_named_by(each, source)), ""):
                yield (
                    f'service "{spec.name}" has the label {QUORUM_LABEL}, so its volume {name} cannot have failover: '
                    "a member that returns with an older copy can break its cluster. Leave failover out of `x-copies`, "
                    "or use `swarmctl volume update --failover none`"
                )
