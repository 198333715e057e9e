"""Containers as clients of Docker's API see them."""

import json
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker.container_spec import read_container
from orchestrator.docker.containers import chosen, inspected, is_image, listed, status_text
from orchestrator.docker.loose import parse

NOW = 1_000_000.0


def container(number: int = 1, state: str = "running", **fields: Any) -> containers.LocalContainer:
    document = {
        "Image": "alpine:3",
        "Cmd": ["sleep", "9 9"],
        "Env": ["A=1"],
        "Labels": {"own": str(number)},
        "ExposedPorts": {"90/tcp": {}},
        "HostConfig": {"Binds": ["/srv:/data:ro,z"], "PortBindings": {"80/tcp": [{"HostPort": ""}]}},
    }
    image = {"Env": ["A=0", "PATH=/bin"], "Labels": {"own": "0", "base": "x"}, "WorkingDir": "/w"}
    return containers.LocalContainer(
        id=f"{number:x}" * 64,
        name=f"c{number}",
        spec=read_container(parse(json.dumps(document).encode())),
        created_at=timestamp(NOW - 1000 + number),
        started_at=timestamp(NOW - 130),
        image_id="sha256:" + "e" * 64,
        state=containers.LocalContainerState.Value(f"LOCAL_CONTAINER_STATE_{state.upper()}"),
        command=["sleep", "9 9"],
        image_config=json.dumps(image).encode(),
        endpoints=[containers.LocalEndpoint(network="bridge", network_id="b" * 64, address="172.17.0.2")],
        ports=[containers.LocalPort(protocol="tcp", container_port=80, host_port=32768)],
        mounts=[containers.MountPoint(type=types.MOUNT_TYPE_BIND, source="/srv", target="/data", read_only=True)],
        **fields,
    )


@pytest.mark.parametrize(
    ("each", "text"),
    [
        (container(), "Up 2 minutes"),
        (container(health=containers.LocalHealth(state=types.HEALTH_STATE_HEALTHY)), "Up 2 minutes (healthy)"),
        (
            container(health=containers.LocalHealth(state=types.HEALTH_STATE_STARTING)),
            "Up 2 minutes (health: starting)",
        ),
        (container(state="paused"), "Up 2 minutes (Paused)"),
        (container(state="created"), "Created"),
        (container(state="exited", exit_code=3, finished_at=timestamp(NOW - 5)), "Exited (3) 5 seconds ago"),
        (container(state="restarting", exit_code=1, finished_at=timestamp(NOW - 1)), "Restarting (1) 1 second ago"),
        (container(state="dead"), "Dead"),
    ],
)
def test_status(each: containers.LocalContainer, text: str) -> None:
    assert status_text(each, NOW) == text


def test_a_container_in_a_list() -> None:
    shown = listed(container(), NOW)
    assert shown["Command"] == "sleep '9 9'"
    assert shown["Labels"] == {"own": "1", "base": "x"}
    assert shown["Ports"] == [
        {"IP": "0.0.0.0", "PrivatePort": 80, "PublicPort": 32768, "Type": "tcp"},
        {"PrivatePort": 90, "Type": "tcp"},
    ]


def test_an_inspected_container_has_what_was_sent_and_what_the_image_adds() -> None:
    shown = inspected(container())
    assert shown["Config"]["Env"] == ["A=1", "PATH=/bin"]
    assert (shown["Config"]["WorkingDir"], shown["Config"]["Hostname"]) == ("/w", "1" * 12)
    assert shown["HostConfig"]["Binds"] == ["/srv:/data:ro,z"]
    assert shown["HostConfig"]["RestartPolicy"] == {"Name": "no", "MaximumRetryCount": 0}
    assert shown["NetworkSettings"]["Ports"] == {
        "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "32768"}],
        "90/tcp": None,
    }
    assert shown["NetworkSettings"]["IPAddress"] == "172.17.0.2"
    assert shown["Mounts"] == [
        {
            "Type": "bind",
            "Source": "/srv",
            "Destination": "/data",
            "Mode": "ro,z",
            "RW": False,
            "Propagation": "rprivate",
        }
    ]
    assert shown["State"]["FinishedAt"] == "0001-01-01T00:00:00Z"


@pytest.mark.parametrize(
    ("query", "options", "names"),
    [
        ({}, {}, ["c1"]),
        ({}, {"all_": True}, ["c3", "c2", "c1"]),
        ({}, {"limit": 2}, ["c3", "c2"]),
        ({"status": ["exited", "created"]}, {}, ["c3", "c2"]),
        ({"exited": ["3"]}, {}, ["c2"]),
        ({"name": {"^/c1$": True}}, {}, ["c1"]),
        ({"label": ["own=1", "base"]}, {}, ["c1"]),
        ({"label": ["own=1", "base=y"]}, {}, []),
        ({"ancestor": ["alpine"]}, {}, []),
        ({"ancestor": ["docker.io/library/alpine:3"]}, {}, ["c1"]),
        ({"ancestor": ["eeee"]}, {}, ["c1"]),
        ({"network": ["bbb", "bridge"]}, {}, ["c1"]),
        ({"volume": ["/data"]}, {}, ["c1"]),
        ({"before": ["c3"]}, {}, ["c1"]),
        ({"before": ["c3"]}, {"all_": True}, ["c2", "c1"]),
        ({"since": ["11"]}, {"all_": True}, ["c3", "c2"]),
        ({"publish": ["80"]}, {}, []),
        ({"publish": ["32768"]}, {}, ["c1"]),
        ({"expose": ["85-90/tcp"]}, {}, ["c1"]),
        ({"health": ["none"]}, {}, ["c1"]),
        ({"is-task": ["true"]}, {}, []),
    ],
)
def test_filters(query: Any, options: Any, names: list[str]) -> None:
    found = [
        container(1),
        container(2, "exited", exit_code=3, finished_at=timestamp(NOW)),
        container(3, "created"),
    ]
    assert [
        each.name for each in chosen(found, {key: list(values) for key, values in query.items()}, **options)
    ] == names


@pytest.mark.parametrize(("key", "value"), [("name", "("), ("publish", "x"), ("is-task", "maybe"), ("until", "soon")])
def test_wrong_filters(key: str, value: str) -> None:
    with pytest.raises(InvalidArgument, match="filter"):
        chosen([container()], {key: [value]}, now=NOW)


def test_no_port_that_an_image_exposes_breaks_the_list() -> None:
    each = container()
    each.image_config = json.dumps({"ExposedPorts": {"70-71/tcp": {}, "53/UDP": {}, "9/sctp": {}, "x": {}}}).encode()
    shown = [(port["PrivatePort"], port["Type"]) for port in listed(each, NOW)["Ports"]]
    assert shown == [(80, "tcp"), (53, "udp"), (70, "tcp"), (71, "tcp"), (90, "tcp")]
    assert "71/tcp" in inspected(each)["Config"]["ExposedPorts"]


def test_a_range_of_the_hosts_ports_comes_back_as_it_was_sent() -> None:
    bindings = {"80/tcp": [{"HostIp": "", "HostPort": "8080-8089"}]}
    each = container()
    each.spec.CopyFrom(
        read_container(parse(json.dumps({"Image": "a", "HostConfig": {"PortBindings": bindings}}).encode()))
    )
    assert (each.spec.ports[0].host_port, each.spec.ports[0].last_host_port) == (8080, 8089)
    each.spec.document = ""  # as after `swarmctl run`
    assert inspected(each)["HostConfig"]["PortBindings"] == bindings


def test_a_filter_for_a_state_that_does_not_exist_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"invalid filter 'status=stopped'.*exited"):
        chosen([], {"status": ["stopped"]})


@pytest.mark.parametrize(
    ("wanted", "image", "same"),
    [
        ("web", "web:latest", True),
        ("web:latest", "web", True),
        ("host:5000/web", "host:5000/web:latest", True),
        ("host", "host:5000/web", False),
        ("web:1", "web:1@sha256:ab", True),
        ("web@sha256:ab", "web:1@sha256:ab", True),
        ("web", "web@sha256:ab", False),
    ],
)
def test_an_ancestor_is_one_image(wanted: str, image: str, same: bool) -> None:
    assert is_image(wanted, image) is same


def test_a_port_for_a_subnet_shows_one_address() -> None:
    each = container()
    each.ports[0].host_ip = "10.0.0.0/8"
    assert listed(each, NOW)["Ports"][0]["IP"] == "10.0.0.0"
    assert inspected(each)["NetworkSettings"]["Ports"]["80/tcp"][0]["HostIp"] == "10.0.0.0"


def test_inspect_has_dockers_defaults_and_resolved_modes() -> None:
    health = {"Test": ["CMD", "true"], "StartPeriod": None}
    document = {"Image": "a", "Healthcheck": health, "HostConfig": {"Binds": ["data:/data"], "IpcMode": "container:db"}}
    each = containers.LocalContainer(spec=read_container(parse(json.dumps(document).encode())))
    each.mounts.add(type=types.MOUNT_TYPE_VOLUME, name="data", target="/data")
    each.spec.host.ipc_mode = "container:abc"
    shown = inspected(each)
    assert shown["Config"]["Healthcheck"] == {"Test": ["CMD", "true"]}
    assert (shown["HostConfig"]["IpcMode"], shown["HostConfig"]["Dns"]) == ("container:abc", None)
    assert shown["Mounts"][0]["Mode"] == "z"
