"""The record of the protections that a service's files ask for, and that it runs without."""

from swarm.basics.names import GAPS_LABEL
from swarm.v1.types_pb2 import ServiceSpec

SEPARATOR = "; "


def gaps_of(spec: ServiceSpec) -> list[str]:
    """The protections that the service runs without, each named by its key in the files."""
    return list(filter(None, spec.labels.get(GAPS_LABEL, "").split(SEPARATOR)))
