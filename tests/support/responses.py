"""A model of what proxies count for one service."""

from collections import Counter

from swarm.v1.traffic_pb2 import ServiceTraffic


class Responses:
    def __init__(self) -> None:
        self._counts: Counter[tuple[float, str, str, int]] = Counter()

    def add(self, at: float, task_id: str, revision_id: str, *, failed: bool) -> None:
        self._counts[at, task_id, revision_id, 5 if failed else 2] += 1

    def last(self, seconds: float, now: float) -> ServiceTraffic:
        found = ServiceTraffic()
        for (at, task_id, revision_id, digit), number in self._counts.items():
            if now - seconds < at <= now:
                found.routes["/"].classes[digit] += number
                if task_id:  # otherwise the proxy has answered
                    found.tasks[task_id].classes[digit] += number
                    found.revisions[revision_id].classes[digit] += number
        return found
