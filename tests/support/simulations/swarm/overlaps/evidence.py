"""What the commands have asked for, and what the containers have done. It never reads the managers' state.

A *setting* is a pair such as `(WORKER, "image")`. Nearly every value is used only once, so it shows who has set it.
"""

import math
from dataclasses import dataclass, field

from tests.support.simulations.swarm.commands import Exit
from tests.support.simulations.swarm.overlaps.office import CACHE, COLLECTOR, JOB, LASTING, Program

LAG = 2.0  # seconds by which an answer may be behind the containers
NOWHERE = "node.labels.zoen"  # a mistyped constraint begins so


@dataclass
class Change:
    """One command."""

    user: str
    words: tuple[str, ...]
    changes: dict = field(default_factory=dict)  # the settings to which it gives new values
    repeats: dict = field(default_factory=dict)  # those that a deployment writes, although they ran so before the round
    undoes: Change | None = None  # the failed command before `|| rollback`
    began: float = math.inf
    ended: float = math.inf
    exit: Exit | None = None

    def __str__(self):
        return f"{self.user}'s `{' '.join(self.words[:2])}`"

    @property
    def writes(self):
        return self.repeats | self.changes

    @property
    def services(self):
        return {service for service, _ in (self.undoes or self).writes}

    @property
    def is_bad(self):
        return any(map(is_bad, self.changes.values()))

    def conflicts_with(self, other):
        if self.undoes:
            return bool(self.undoes.writes.keys() & other.writes.keys())
        return any(other.writes.get(setting, value) != value for setting, value in self.changes.items())


def is_bad(value):
    return value.is_bad if isinstance(value, Program) else str(value).startswith(NOWHERE)


class Containers:
    def __init__(self, world):
        self._world = world
        self.lives = []  # the programs add to it

    def running(self, service, at=None):
        at = self._world.loop.time() if at is None else at
        return [each for each in self.lives if each.service == service and each.began <= at < each.ended]

    def values(self, setting, at=None):
        """Those that run. A service without containers has none."""
        service, name = setting
        running = self.running(service, at)
        if name == "replicas":
            return {len(running)}
        return {"" if name == "constraint" else each.settings[name] for each in running}

    def settings(self):
        """For a swarm at rest."""
        names = {service: [*self.running(service)[0].settings, "constraint", "replicas"] for service in LASTING}
        return {(service, name): min(self.values((service, name))) for service in LASTING for name in names[service]}

    def is_complete(self, service, replicas, at=None):
        """`replicas` are the counts that users may have asked for."""
        return self.are_enough(service, replicas, self.running(service, at))

    def are_enough(self, service, replicas, running):
        if service == COLLECTOR:
            return {each.container.host.name for each in running} == set(self._world.hosts)
        return len(running) >= (1 if service == CACHE else min(replicas))

    def has_migrated(self, program):
        jobs = (each for each in self.lives if each.service == JOB and each.program == program)
        return any(each.container.exit_code == 0 for each in jobs)

    def has_crashed(self, services, since):
        return any(each.has_crashed and each.ended >= since for each in self.lives if each.service in services)

    def recent_moments(self):
        """One for each state of the containers that an answer may still describe."""
        now = self._world.loop.time()
        return [now - LAG, *(at for each in self.lives for at in (each.began, each.ended) if now - LAG < at <= now)]

    @property
    def changed_at(self):
        return max(each.began if each.ended == math.inf else each.ended for each in self.lives)

    def describe(self, service):
        described = (
            ", ".join(str(value) for value in each.settings.values() if value) for each in self.running(service)
        )
        return f"{service} runs [{'; '.join(described)}]"
