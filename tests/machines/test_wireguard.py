"""Encryption with the kernel's WireGuard. Cluster tests use wireguard-go if the kernel has none."""

from collections.abc import Iterator

import pytest

from tests.support.machines import disks, machine
from tests.support.machines.machine import Machine
from tests.support.servers import images


@pytest.fixture(scope="module", params=images.PYTHONS)
def host(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machine.running([disks.for_labs(request.param)], tmp_path_factory.mktemp("machines")) as [booted]:
        yield booted


def test_the_kernel_has_the_peers_that_we_set_and_read(host: Machine) -> None:
    assert "remove them" in host.run_module("tests.support.machines.inside.wireguard_devices")


def test_traffic_stays_encrypted_and_complete_through_a_rotation_and_restarts(host: Machine) -> None:
    assert "Restarts of swarmd lost nothing" in host.run_module("tests.support.machines.inside.wireguard_lab")
