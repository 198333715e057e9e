"""Deploys `application` in a lab, and reaches it through the lab's proxies.

The image is the small `web`. Python comes from this machine, by bind mounts.
"""

import sys
from functools import cached_property
from pathlib import Path

from tests.support import inventory
from tests.support.https.site import Site
from tests.support.lab import TestLab
from tests.support.waiting import eventually

APPLICATION = Path(__file__).with_name("application.py")


def host_programs(*more: str) -> list[str]:
    """The flags that give a task the programs of this machine, and these further paths."""
    paths = sorted({"/usr", "/lib", "/lib64", *more})
    return [f"--mount=type=bind,source={path},target={path},readonly" for path in paths if Path(path).exists()]


# The last arguments of `service create`. The health check gives a slow machine more than the start timeout.
ARGUMENTS = (
    *host_programs(sys.base_prefix, sys.prefix, str(APPLICATION)),
    "--stop-signal=SIGTERM",
    "--health-cmd=grep -q ':0050 00000000:0000 0A' /proc/net/tcp",
    "--health-start-period=5m",
    "--health-start-interval=200ms",
    "--health-interval=1h",
    "web",
    sys.executable,
    str(APPLICATION),
)


class HttpsLab:
    def __init__(self, lab: TestLab) -> None:
        self.lab = lab

    @cached_property
    def authority(self) -> str:
        return eventually(lambda: self.lab.swarmctl("route", "ca"))

    def deploy(self, name: str, *options: str) -> None:
        """Creates a service of the application, and waits for its tasks."""
        self.lab.swarmctl("service", "create", "--quiet", "--name", name, *options, *ARGUMENTS, timeout=180)

    def site(self, domain: str, host: str = "m1", path: str = "/") -> Site:
        """The domain at the proxy of a host, as soon as a task responds there with a certificate of the internal CA."""
        site = Site(domain, self.lab.host(host).address, self.authority)

        def served() -> bool:
            response = site.request(path)
            assert "X-Task" in response.headers, (response.status, response.body)
            return True

        eventually(served, timeout=60)
        return site

    def sites(self, domain: str) -> list[Site]:
        """The domain at each manager."""
        return [self.site(domain, host.name) for host in self.lab.layout.managers]

    def proxies(self) -> set[str]:
        """The hosts on which HAProxy runs."""
        return {line.split()[0] for line in inventory.take(self.lab.name).processes if line.endswith(" haproxy")}

    def wait_for_proxies(self, domain: str) -> None:
        """Waits until each manager has a certificate for the domain, whatever responds there."""
        for host in self.lab.layout.managers:
            eventually(Site(domain, host.address).certificate, timeout=60)
