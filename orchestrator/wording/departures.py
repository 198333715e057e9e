"""The volumes that leave a drained node, and those that stay, in words."""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.rules.stay_causes import why_stays
from swarm.v1.control_pb2 import VolumeDeparture
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node

_FURTHER = "further volumes"


class Departures(NamedTuple):
    """The volumes of a node that is drained. `name` is the user's word for the node."""

    node: Node
    name: str
    volumes: Sequence[VolumeDeparture]

    def leaving(self) -> list[str]:
        return [each.name for each in self._leaving()]

    def left_behind(self) -> list[str]:
        """The volumes with data that a drain should have moved."""
        return [each.name or _FURTHER for each in self.volumes if each.left_behind or self._is_stranded(each)]

    def would_move(self) -> list[str]:
        """One sentence, or none."""
        return [f"Would move from {self.name}: {some_of(leaving)}"] if (leaving := self.leaving()) else []

    def interruption(self) -> list[str]:
        """One sentence about the services whose volumes would move, or none."""
        services = sorted({service for each in self._leaving() for service in each.services})
        rule = "Moving a volume interrupts its service: the tasks that use it stop, and start again on the new node"
        return [f"{rule}. This affects {some_of(services)}"] if services else []

    def each_move(self) -> Iterator[str]:
        """What `would_move` and `interruption` sum up, with a sentence for each volume and service."""
        for each in self._leaving():
            yield f"volume {each.name} moves from {self.name}"
            yield from (f"moving the volume {each.name} interrupts {service}" for service in each.services)

    def staying(self, verb: str, moved: Collection[str] = ()) -> list[str]:
        """A sentence for each cause. It leaves out the old contents of the volumes that have `moved`."""
        by_cause: dict[str, list[str]] = {}
        for each in self.volumes:
            if self._is_stranded(each) or (each.cause and (each.left_behind or each.name not in moved)):
                why = why_stays(each.cause) if each.cause else f"{self.name} is down"
                by_cause.setdefault(why, []).append(each.name or _FURTHER)
        return [f"{verb} on {self.name}: {', '.join(names)} ({why})" for why, names in by_cause.items()]

    def _leaving(self) -> list[VolumeDeparture]:
        return [each for each in self.volumes if not each.cause and not self._is_stranded(each)]

    def _is_stranded(self, volume: VolumeDeparture) -> bool:
        """A move that has begun outlasts a short silence of the node."""
        return not volume.cause and self.node.status.state == NODE_STATE_DOWN and not volume.HasField("moving")
