"""A few characters can name thousands of ports. Expanding them stops at a limit."""

import json
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.ports import exposed_ports
from swarm.specs.services import settings
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker.container_spec import read_container
from orchestrator.docker.loose import read_body
from orchestrator.docker.run_settings import new_container

RANGES = [f"{first}-65535" for first in range(1, 20_000)]  # a billion ports


def read(**document: Any) -> containers.LocalContainerSpec:
    return read_container(read_body(json.dumps({"Image": "web", **document}).encode()))


def test_a_request_can_name_all_ports_once() -> None:
    spec = read(ExposedPorts={"1-65535": {}}, HostConfig={"PortBindings": {"49152-65535/udp": [{}]}})
    assert (len(spec.exposed), len(spec.ports)) == (65535, 16384)


@pytest.mark.parametrize(
    "document",
    [
        {"ExposedPorts": {text: {} for text in RANGES}},
        {"HostConfig": {"PortBindings": {text: [{}] for text in RANGES}}},
        {"HostConfig": {"PortBindings": {"1-65535": [{}] * 20_000}}},
    ],
)
def test_a_request_with_too_many_ports_is_refused(document: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument, match="names more than 65,536 ports; write fewer or shorter ranges"):
        read(**document)


def test_a_range_does_not_multiply_a_long_address() -> None:
    with pytest.raises(InvalidArgument, match="invalid host address"):
        read(HostConfig={"PortBindings": {"1-65535": [{"HostIp": "1" * 1000}]}})


@pytest.mark.parametrize("flag", ["publish", "expose"])
def test_flags_of_run_with_too_many_ports_are_refused(flag: str) -> None:
    with pytest.raises(InvalidArgument, match=f"--{flag} names more than"):
        new_container("web", (), {flag: RANGES}, SettingContext())


@pytest.mark.parametrize("flag", ["publish", "publish-add"])
def test_flags_of_services_with_too_many_ports_are_refused(flag: str) -> None:
    (setting,) = [each for each in settings() if getattr(each, "flag", "") == "publish"]
    with pytest.raises(InvalidArgument, match=f"--{flag} names more than 20,000 ports"):
        setting.apply(types.ServiceSpec(), {flag: RANGES}, SettingContext())


def test_the_ranges_of_an_image_may_overlap() -> None:
    assert len(exposed_ports(RANGES)) == 65535
    found = exposed_ports(["3-4", "1-5", "2/udp", "nonsense", "5-6", "9"])
    assert found == {(2, "udp"), *((number, "tcp") for number in (1, 2, 3, 4, 5, 6, 9))}
