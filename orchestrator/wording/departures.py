"""The volumes that leave a drained node, and those that stay, in words."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.rules.stay_causes import why_stays
from swarm.v1.control_pb2 import VolumeDeparture
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node, Service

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

    def interruption(self, services: Iterable[Service]) -> list[str]:
        """One sentence about those of the services that a move of their volumes would interrupt, or none."""
        names = sorted({service for _, service in self._interrupted(services)})
        rule = "Moving a volume interrupts its service: the tasks that use it stop, and start again on the new node"
        return [f"{rule}. This affects {some_of(names)}"] if names else []

    def each_move(self, services: Iterable[Service]) -> Iterator[str]:
        """What `would_move` and `interruption` sum up, with a sentence for each volume and service."""
        for volume in self.leaving():
            yield f"volume {volume} moves from {self.name}"
        for volume, service in self._interrupted(services):
            yield f"moving the volume {volume} interrupts {service}"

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

    def _interrupted(self, services: Iterable[Service]) -> list[tuple[str, str]]:
        """Each volume that would move, with each of its services that is not stopped."""
        started = {each.spec.name for each in services if not each.stopped}
        return [(each.name, name) for each in self._leaving() for name in each.services if name in started]

    def _is_stranded(self, volume: VolumeDeparture) -> bool:
        """A move that has begun outlasts a short silence of the node."""
        return not volume.cause and self.node.status.state == NODE_STATE_DOWN and not volume.HasField("moving")
