"""Knows the volume plugins of this node, and whether each one answers. The node reports this to the scheduler."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from swarm.concurrency.pulse import Pulse
from swarm.concurrency.timers import sleep_about
from swarm.v1.types_pb2 import VolumeDriver

from agent.volumes.plugins.discovery import discover
from agent.volumes.plugins.protocol import Endpoint, PluginDown, PluginError

CHECK_PERIOD = 3.0  # seconds
PROBE_TIMEOUT = 10.0


class Drivers:
    """The volume plugins that this host has.

    `directories` hold the sockets of the plugins that the host runs itself. A *managed* plugin is one that the agent
    runs. It takes precedence over a host's plugin of the same name."""

    def __init__(self, directories: Sequence[Path] = ()) -> None:
        self._directories = directories
        self._managed: dict[str, Endpoint | None] = {}  # None while it does not run
        self._states: dict[str, VolumeDriver] = {}
        self.changed = Pulse()

    def states(self) -> list[VolumeDriver]:
        return [self._states[name] for name in sorted(self._states)]

    def set_managed(self, state: VolumeDriver, endpoint: Endpoint | None = None) -> None:
        """Records the state of a plugin that the agent runs. `endpoint` is None while it is not running."""
        self._managed[state.name], self._states[state.name] = endpoint, state
        self.changed.beat()

    def forget(self, name: str) -> None:
        self._managed.pop(name, None)
        if self._states.pop(name, None) is not None:
            self.changed.beat()

    def has_plugin(self, name: str) -> bool:
        return name in self._managed or name in discover(self._directories)

    async def require(self, name: str) -> Endpoint:
        """Probes the plugin, records its state, and returns its endpoint. Raises PluginDown if it is missing or does
        not answer."""
        endpoint = self._managed[name] if name in self._managed else discover(self._directories).get(name)
        if endpoint is None and name in self._managed:
            raise PluginDown(name, self._states[name].error or "is starting")
        if endpoint is None:
            self.forget(name)
            raise PluginDown(name, "is not on this node; start it there, or see `swarmctl plugin ls`")
        before = self._states.get(name)
        error = await probe(endpoint)
        state = VolumeDriver(name=name, ready=not error, error=error, version=before.version if before else 0)
        if self._states.get(name) is before and state != before:
            self._states[name] = state
            self.changed.beat()
        if error:
            raise PluginDown(name, error)
        return endpoint

    async def run(self) -> None:
        """Probes all volume plugins regularly and records their states, until cancelled."""
        await check_each_regularly(lambda: {*self._states, *discover(self._directories)}, self.require)


async def probe(endpoint: Endpoint) -> str:
    """Calls `Plugin.Activate`. Returns why the plugin cannot provide volumes, or an empty string if it can."""
    try:
        kinds = (await endpoint.call("Plugin.Activate", PROBE_TIMEOUT)).get("implements")
    except PluginError as error:
        return error.problem
    return (
        ""
        if isinstance(kinds, list) and "VolumeDriver" in kinds
        else f"is not a volume plugin: it implements {kinds!a:.80}"
    )


async def check_each_regularly(
    names: Callable[[], Iterable[str]], check: Callable[[str], Awaitable[object]], added: Pulse | None = None
) -> None:
    """Calls `check` for each of the `names` regularly, until cancelled.

    A check that hangs or raises PluginDown does not affect the others. If `added` is given, the loop sleeps while there are
    no names, and the caller must call `added.beat()` after it adds a name."""
    busy: set[str] = set()

    async def once(name: str) -> None:
        with suppress(PluginDown):
            await check(name)
        busy.remove(name)

    async with asyncio.TaskGroup() as group:
        while True:
            for name in set(names()) - busy:
                busy.add(name)
                group.create_task(once(name))
            if added is not None:
                await added.wait_until(names)
            await sleep_about(CHECK_PERIOD)
