"""The shop as its visitors and its disks know it, whatever the managers say."""

import asyncio

from tests.support.simulations.swarm.shop import DOMAIN, STACK, WEB, Disk

VISIT_PERIOD = 2.0  # seconds
REQUESTS = 15  # for each task, in each period


class Site:
    def __init__(self, world, traits):
        self._world, self._traits = world, traits
        self.serves = False  # some task answers well

    async def visit(self):
        """Sends requests through the first proxy that visitors reach."""
        while True:
            hosts = (each for each in self._world.hosts.values() if each.is_reachable and each.proxy.routes)
            statuses = self._send_requests(host) if (host := next(hosts, None)) else []
            if self.serves != (200 in statuses):
                self.serves = not self.serves
                self._world.tell("  the site serves" if self.serves else "  the site is DOWN")
            await asyncio.sleep(VISIT_PERIOD)

    def _send_requests(self, host):
        statuses = []
        for endpoint in host.proxy.endpoints_of(DOMAIN):
            if container := self._world.reach(host, endpoint.address):  # otherwise the proxy tries another task
                statuses.append(container.status_of_page() or 503)
                host.proxy.count(endpoint, statuses[-1], REQUESTS)
        return statuses

    def web_servers(self):
        return [each for each in self._world.containers() if each.service == WEB and each.is_running and each.ports]

    def hosts_with_data(self):
        return [host for host in self._world.hosts.values() if any(host.directories.volumes.glob(f"{STACK}_*"))]

    def has_its_data(self):
        return all(host.is_reachable for host in self.hosts_with_data())

    def disk(self, volume):
        """None if no host has the volume."""
        paths = [host.directories.volumes / f"{STACK}_{volume}" for host in self._world.hosts.values()]
        written = [disk for disk in map(Disk, paths) if disk.read()]
        if len(written) > 1:
            self._world.fail("no worse off", f"{len(written)} hosts have their own contents of the volume {volume}")
        return next(iter(written), None)

    def snapshots(self, volume):
        hosts = self._world.hosts.values()
        return [Disk(path) for host in hosts for path in host.directories.volumes.glob(f"{STACK}_{volume}.*")]

    def would_serve(self, setup):
        """On the data as it is now."""
        return setup.works_on(*(disk and disk.read() for disk in map(self.disk, ("files", "rows"))))
