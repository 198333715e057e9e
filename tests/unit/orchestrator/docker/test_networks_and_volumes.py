"""Networks, volumes and events of a node in Docker's words."""

import json
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import AlreadyExists, InvalidArgument
from swarm.specs.networking.networks import check_bridge_name
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker import events, networks, volumes
from orchestrator.docker.loose import Loose, parse

# As the docker command sends it.
NETWORK = {
    "Driver": "bridge",
    "Scope": "",
    "IPAM": {
        "Driver": "default",
        "Options": {},
        "Config": [{"Subnet": "10.1.0.0/16", "IPRange": "10.1.1.0/24", "Gateway": "10.1.0.1"}],
    },
    "Internal": False,
    "Attachable": False,
    "Ingress": False,
    "ConfigOnly": False,
    "ConfigFrom": None,
    "Options": {"com.docker.network.driver.mtu": "1400"},
    "Labels": {"a": "b"},
    "Name": "backend",
}


def loose(document: Any) -> Loose:
    made: Loose = parse(json.dumps(document).encode())
    return made


def test_a_network_is_shown_as_it_was_asked_for() -> None:
    spec = networks.read_network(loose(NETWORK))
    assert spec.mtu == 1400
    member = containers.LocalContainer(
        id="c" * 64,
        name="web",
        state=containers.LOCAL_CONTAINER_STATE_RUNNING,
        endpoints=[containers.LocalEndpoint(network_id="n" * 64, address="10.1.1.2", prefix_length=16)],
    )
    each = containers.LocalNetwork(id="n" * 64, spec=spec, containers=[member.id])
    shown = networks.shown_network(each)
    assert {key: shown[key] for key in ("Name", "Driver", "Options", "Labels")} == {
        key: NETWORK[key] for key in ("Name", "Driver", "Options", "Labels")
    }
    assert shown["IPAM"]["Config"] == NETWORK["IPAM"]["Config"]  # type: ignore[index]
    assert networks.members(each.id, [member])[member.id]["IPv4Address"] == "10.1.1.2/16"
    assert networks.is_wanted(each, {"name": ["^back"], "type": ["custom"], "label": ["a=b"]})
    assert not networks.is_wanted(each, {"dangling": ["true"]})


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"Name": ""}, "needs a name"),
        ({"IPAM": {"Config": [{}, {}]}}, "one subnet"),
        ({"IPAM": {"Driver": "dhcp"}}, "driver default"),
        ({"ConfigFrom": {"Network": "x"}}, "ConfigFrom.Network"),
        ({"IPAM": 3}, "wrong type"),
    ],
)
def test_networks_that_cannot_be_made(change: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        networks.read_network(loose({**NETWORK, **change}))


def test_volumes() -> None:
    body = {"Name": "data", "Driver": "local", "DriverOpts": {"type": "tmpfs"}, "Labels": {"a": "b"}}
    spec = volumes.read_volume(loose(body))
    each = control.VolumeOnNode(spec=spec, created_at=timestamp(5), mountpoint="/srv/data")
    assert volumes.shown_volume(each) == {
        "CreatedAt": "1970-01-01T00:00:05Z",
        "Driver": "local",
        "Labels": {"a": "b"},
        "Mountpoint": "/srv/data",
        "Name": "data",
        "Options": {"type": "tmpfs"},
        "Scope": "local",
    }
    assert volumes.is_wanted(each, {"dangling": ["true"], "name": ["dat"]})
    assert volumes.read_volume(loose({})) == types.VolumeSpec(driver="local")


def test_events() -> None:
    event = containers.LocalEvent(
        at=timestamp(5), type="container", action="health_status: healthy", id="c" * 64,
        attributes={"name": "web", "image": "nginx:1", "tier": "front"},
    )  # fmt: skip
    shown = events.shown_event(event)
    assert (shown["status"], shown["from"], shown["time"]) == ("health_status: healthy", "nginx:1", 5)
    for key, value in {"event": "health_status", "container": "web", "image": "nginx", "label": "tier=front"}.items():
        assert events.is_wanted(event, {key: [value]})
        assert not events.is_wanted(event, {key: ["other"]})


DIGEST = f"sha256:{'d' * 64}"


@pytest.mark.parametrize(("kind", "attribute"), [("container", "image"), ("image", "name")])
@pytest.mark.parametrize(
    ("image", "matching", "others"),
    [
        ("host:5000/app:1", ["host:5000/app"], ["host", "host:5000", "host:5000/app:2"]),
        ("host:5000/app", [], ["host", "host:5000"]),
        (f"app@{DIGEST}", ["app"], ["app@sha256"]),
        (f"host:5000/app:1@{DIGEST}", ["host:5000/app", "host:5000/app:1"], ["host", "host:5000/app:2"]),
        ("docker.io/library/app:1", ["app", "app:1", "docker.io/library/app"], ["library", "other/app"]),
        ("app:1", ["docker.io/library/app:1"], ["app:2"]),
    ],
)
def test_events_of_an_image(kind: str, attribute: str, image: str, matching: list[str], others: list[str]) -> None:
    event = containers.LocalEvent(type=kind, action="create", id="c" * 64, attributes={attribute: image})
    wanted = [word for word in (image, *matching, *others) if events.is_wanted(event, {"image": [word]})]
    assert wanted == [image, *matching]


def test_a_bridge_cannot_have_the_name_of_an_overlay() -> None:
    check_bridge_name("shop", ["shopping"])
    check_bridge_name("host", ["host"])  # the node refuses it in Docker's words
    with pytest.raises(AlreadyExists, match="network with name shop already exists"):
        check_bridge_name("shop", ["shop"])


def test_what_docker_ignores_in_a_network_is_accepted() -> None:
    addresses = {"Config": [{"Subnet": "172.30.0.0/16"}, {"Subnet": "fd00::/64"}], "Options": {"some": "thing"}}
    spec = networks.read_network(loose({"Name": "net", "IPAM": addresses}))
    assert spec.subnet == "172.30.0.0/16" and not spec.HasField("ipv6")
