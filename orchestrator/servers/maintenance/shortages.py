"""Says whether the swarm is as complete as before. Pure."""

from collections.abc import Iterable

from swarm.v1.overview_pb2 import Shortage


def new_shortages(before: Iterable[Shortage], current: Iterable[Shortage]) -> list[str]:
    """A service that was broken anyway delays nothing, unless it has lost more tasks."""
    known = {each.id: each.missing for each in before}
    return [each.problem for each in current if each.missing > known.get(each.id, 0)]
