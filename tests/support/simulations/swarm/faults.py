"""What goes wrong beneath the product. Each fault is a coroutine that returns when it has healed."""

import asyncio
import itertools
from contextlib import suppress

from swarm.v1.store_pb2 import Command

from orchestrator.core.store.changes import from_action, key_of_change

SHORT, LONG = (1.0, 10.0), (10.0, 90.0)  # seconds


class NoSuchCommit(Exception):
    """A play that loses the leader at each commit in turn has come to its end."""


class Faults:
    def __init__(self, world, site, rng):
        self._world, self._site, self._rng = world, site, rng
        self.lost = None  # the host that stays off

    def kinds(self):
        passing = [self.reboot, self.cut_link, self.kill_daemon, self.starve_daemon, self.lose_leader_soon]
        return [*passing, *[self.lose_host] * 3]

    async def lose_host(self):
        """Mostly one without data, because little can happen to a site that has lost it. A second one would end the quorum."""
        if self.lost:
            return
        hosts = self._hosts()
        without_data = [each for each in hosts if each not in self._site.hosts_with_data()]
        self.lost = self._rng.choice(without_data if self._rng.random() < 0.85 else hosts)
        self._world.tell(f"FAULT: {self.lost.name} dies for good")
        await self.lost.cut_power()

    def repair_lost_host(self):
        if self.lost:
            self._world.tell(f"{self.lost.name} is repaired")
            self.lost.boot()
            self.lost = None

    async def reboot(self):
        host = self.any_host()
        self._world.tell(f"FAULT: {host.name} loses power")
        await host.cut_power()
        await self._lasting(LONG, f"{host.name} boots")
        host.boot()

    async def cut_link(self):
        await self.gap([self.any_host()], self._rng.uniform(*self._rng.choice((SHORT, LONG))))

    async def gap(self, hosts, seconds):
        names = ", ".join(each.name for each in hosts)
        self._world.tell(f"FAULT: the link of {names} is cut")
        for host in hosts:
            host.disconnect()
        await asyncio.sleep(seconds)
        self._world.tell(f"the link of {names} works")
        for host in hosts:
            host.reconnect()

    async def kill_daemon(self):
        host = self.any_host()
        await self._restart(host, self._rng.choice(sorted(host.processes)))

    async def starve_daemon(self):
        host, seconds = self.any_host(), self._rng.uniform(*SHORT)
        program = self._rng.choice(sorted(host.processes))
        self._world.tell(f"FAULT: {program} of {host.name} gets no CPU time for {seconds:.0f} s")
        self._world.loop.stall(host.processes[program], seconds)
        await asyncio.sleep(seconds)

    async def lose_leader_soon(self):
        with suppress(TimeoutError):
            async with asyncio.timeout(LONG[1]):
                await self.lose_leader_at(self._rng.randint(1, 10), is_committed=self._rng.random() < 0.5)

    async def lose_leader_at(self, number, *, is_committed):
        """The leader is deposed at its `number`-th commit from now on, and never learns whether that entry was committed.

        Commits that write only tasks do not count. The control plane's simulation loses leaders between those."""
        log, deposed = self._world.log, self._world.loop.create_future()
        counted = itertools.count(1)

        def depose_if_due(command, has_committed):
            if deposed.done() or has_committed != is_committed:
                return
            written = {key_of_change(from_action(each))[0].name for each in Command.FromString(command).actions}
            if written - {"task"} and next(counted) == number:
                when, what = "after" if is_committed else "before", ", ".join(sorted(written))
                self._world.tell(f"FAULT: {log.leader.host} stops leading just {when} it commits: {what}")
                log.depose()
                deposed.set_result(None)

        log.at_commit = depose_if_due
        await deposed

    async def _restart(self, host, program):
        self._world.tell(f"FAULT: {program} of {host.name} is killed")
        await self._world.loop.reap(host.kill(program))
        await self._lasting(SHORT, f"{program} of {host.name} starts")
        host.start(program)

    async def _lasting(self, seconds, end):
        await asyncio.sleep(self._rng.uniform(*seconds))
        self._world.tell(end)

    def any_host(self):
        return self._rng.choice(self._hosts())

    def _hosts(self):
        return [each for each in self._world.hosts.values() if each.is_on]
