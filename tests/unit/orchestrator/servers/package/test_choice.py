"""Which package a host gets."""

from swarm.version import VERSION

from orchestrator.servers.package import PackageTarget
from orchestrator.servers.package.choice import Packages


def test_a_new_host_gets_only_the_version_of_its_swarm() -> None:
    packages, target = Packages([]), PackageTarget(python="3.11", architecture="amd64")
    assert packages.lack(target, VERSION) == ""
    assert f"runs version 1.0, and this command brings {VERSION}; run `swarmctl swarm upgrade`" in packages.lack(
        target, "1.0"
    )
