"""The health check of a container that somebody runs by hand. An unhealthy one goes on; people and proxies see it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from swarm.clock import timestamp
from swarm.rpc.cancellation import cancelled
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from agent.containers import health
from agent.containers.health import ProbeResult
from agent.containers.settings import HealthCheck
from agent.engine.parts import Parts

if TYPE_CHECKING:
    from agent.standalone.controller import Life

KEPT = 5  # probes that `inspect` shows
MAX_OUTPUT = 4096  # characters of a probe's output that are kept


class Checkup:
    """Probes the container until `stop` is called."""

    def __init__(self, check: HealthCheck, life: Life, parts: Parts) -> None:
        self._check = check
        self._life = life
        self._parts = parts
        healthy = life.record.health.state == types.HEALTH_STATE_HEALTHY
        if not healthy:
            life.note(health=containers.LocalHealth(state=types.HEALTH_STATE_STARTING))
        self._watching = asyncio.create_task(
            health.watch(
                check,
                self._probe,
                parts.clock,
                self._changed,
                known_healthy=healthy,
                to_the_end=True,
                sleep=parts.sleep,
            )
        )

    async def stop(self) -> None:
        await cancelled(self._watching)

    async def _probe(self) -> ProbeResult:
        probe = containers.HealthProbe(started_at=timestamp(self._parts.clock.wall()), exit_code=-1)

        async def execute(arguments: tuple[str, ...], timeout: float) -> tuple[int, bytes]:
            result = await self._parts.runtime.exec(self._life.id, arguments, timeout=timeout)
            probe.exit_code = result.exit_code
            probe.output = result.output.decode(errors="replace")[-MAX_OUTPUT:]
            return result.exit_code, result.output

        result = await health.probe_container(execute, self._check)
        if result.skipped:
            return result
        probe.output = probe.output or result.output
        probe.ended_at.CopyFrom(timestamp(self._parts.clock.wall()))
        known = self._life.record.health
        self._life.note(
            health=containers.LocalHealth(
                state=known.state,
                failing_streak=0 if result.healthy else known.failing_streak + 1,
                probes=[*known.probes, probe][-KEPT:],
            )
        )
        return result

    def _changed(self, healthy: bool, _output: str) -> None:
        known = containers.LocalHealth()
        known.CopyFrom(self._life.record.health)
        known.state = types.HEALTH_STATE_HEALTHY if healthy else types.HEALTH_STATE_UNHEALTHY
        self._life.note(health=known)
        self._life.tell(f"health_status: {'healthy' if healthy else 'unhealthy'}")
