"""Which package a host gets."""

from pathlib import Path

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.version import VERSION

from orchestrator.servers.package import PackageTarget
from orchestrator.servers.package.choice import Packages
from tests.support.servers.small_package import small_package


def test_a_new_host_gets_only_the_version_of_its_swarm() -> None:
    packages, target = Packages([]), PackageTarget("amd64")
    assert packages.lack(target, VERSION) == ""
    assert f"runs version 1.0, and this command brings {VERSION}; run `swarmctl swarm upgrade`" in packages.lack(
        target, "1.0"
    )


def test_each_processor_needs_exactly_one_of_the_named_files(tmp_path: Path) -> None:
    one, other = tmp_path / "one.deb", tmp_path / "other.deb"
    one.write_bytes(small_package())
    other.write_bytes(small_package(Version="26.101.5+py311.0123abcd"))
    packages = Packages([one, one])
    assert packages.get(PackageTarget("arm64")) == one
    assert "no --package is for amd64" in packages.lack(PackageTarget("amd64"), packages.version)
    with pytest.raises(InvalidArgument, match=r"one\.deb and .*other\.deb for arm64; choose one"):
        Packages([one, other])
