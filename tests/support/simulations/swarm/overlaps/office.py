"""The application: a back office without a web site. Its containers record what they run, and when.

The workers are replicated, the collector is global, and neither has a port or a health check. The cache listens on a port,
and is not restarted if it exits with 0. A job migrates before the workers are updated.
"""

import asyncio
import json
import math
from dataclasses import dataclass, field

STACK, KEY = "office", "office-key"
WORKER, COLLECTOR, CACHE, JOB = (f"{STACK}_{name}" for name in ("worker", "collector", "cache", "migrate"))
LASTING = (WORKER, COLLECTOR, CACHE)
KEY_USERS = (WORKER, COLLECTOR)
VARIABLES = ("MODE", "TUNING")  # the files set only the first
CACHE_PORT, JOB_SECONDS = 6379, 4.0


@dataclass(frozen=True)
class Program:
    """One version of an image."""

    version: int
    crashes_after: float = math.inf  # seconds
    lives: list = field(default_factory=list, repr=False, compare=False)  # shared by all programs

    def __str__(self):
        return f"v{self.version}" + (f" (crashes after {self.crashes_after:g} s)" if self.is_bad else "")

    @property
    def is_bad(self):
        return self.crashes_after < math.inf

    @property
    def image(self):
        return f"registry.test/office:v{self.version}"

    async def main(self, container):
        clock = container.host.world.loop
        self.lives.append(life := Life(container, clock.time()))
        try:
            container.ports = [CACHE_PORT] * (container.service == CACHE)
            await asyncio.sleep(min(self.crashes_after, JOB_SECONDS if container.service == JOB else 1e9))
            life.has_crashed = self.is_bad
            return "segmentation fault" if self.is_bad else ""
        finally:
            life.ended = clock.time()


class Life:
    """Of one container."""

    def __init__(self, container, began):
        self.container, self.service, self.program = container, container.service, container.program
        self.began, self.ended, self.has_crashed = began, math.inf, False
        self.settings = {"image": self.program} | {name: container.environment.get(name, "") for name in VARIABLES}
        if self.service in KEY_USERS:
            self.settings["key"] = container.path("/run/secrets/key").read_text()


@dataclass(frozen=True)
class Traits:
    failure_action: str  # empty for the swarm's default
    order: str
    job_comes_first: bool

    @classmethod
    def drawn(cls, rng):
        return cls(*rng.choice((("", ""), ("", ""), ("pause", ""), ("rollback", "start-first"))), rng.random() < 0.5)


def compose_file(files, traits):
    """`files` has the value of each pair of a service and a setting. They state no replicas."""
    config = {name: value for name in ("failure_action", "order") if (value := getattr(traits, name))}
    services = {
        WORKER: {"deploy": {"update_config": config}},
        COLLECTOR: {"deploy": {"mode": "global", "update_config": config}},
        CACHE: {"deploy": {"restart_policy": {"condition": "on-failure"}}},
        JOB: {"deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}}},
    }
    for name, service in services.items():
        service["image"] = files[name, "image"].image
        if name in LASTING:
            service["environment"] = {"MODE": files[name, "MODE"]}
        if name in KEY_USERS:
            service["secrets"] = ["key"]
    if traits.job_comes_first:
        services[WORKER]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    services = {name.removeprefix(f"{STACK}_"): service for name, service in services.items()}
    return json.dumps({"services": services, "secrets": {"key": {"external": True, "name": KEY}}})
