"""What clients send to create a container, and what it means. `requests.json` has bodies of real clients."""

import copy
import json
import random
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types

from orchestrator.docker.container_spec import changed_container, discarded, read_container, shown_container
from orchestrator.docker.loose import Loose, parse

REQUESTS: dict[str, Any] = json.loads((Path(__file__).parent / "requests.json").read_text())
JUNK = (None, "", "x", 0, -1, 1.5, 2**70, True, [], ["x"], [None], [{}], {}, {"x": "y"}, {"80/tcp": [{}]}, [[["gpu"]]])


def loose(document: Any) -> Loose:
    made: Loose = parse(json.dumps(document).encode())
    return made


def read(document: Any) -> containers.LocalContainerSpec:
    spec = read_container(loose(document))
    spec.document = ""
    return spec


def body(**host: Any) -> dict[str, Any]:
    return {"Image": "alpine", "HostConfig": host}


def test_settings_of_the_docker_command() -> None:
    spec = read(REQUESTS["docker run, with most of its flags"])
    task, host = spec.task, spec.host
    assert [*task.container.command, *task.container.args] == ["sh", "-c", "sleep 1"]
    assert (task.limits.nano_cpus, task.limits.memory_bytes, task.limits.swap_bytes) == (1_500_000_000, 64 << 20, -1)
    assert list(task.container.hosts) == ["1.2.3.4 h", "host-gateway g"]
    assert task.container.no_new_privileges
    assert host.security_options == ["seccomp=unconfined"]
    assert [(mount.type, mount.source, mount.target) for mount in task.container.mounts] == [
        (types.MOUNT_TYPE_BIND, "/etc", "/e"),
        (types.MOUNT_TYPE_TMPFS, "", "/tt"),
        (types.MOUNT_TYPE_VOLUME, "v2", "/v2"),
        (types.MOUNT_TYPE_BIND, "/tmp", "/t"),
        (types.MOUNT_TYPE_VOLUME, "vol", "/v"),
        (types.MOUNT_TYPE_TMPFS, "", "/run"),
        (types.MOUNT_TYPE_VOLUME, "", "/anon"),
    ]
    assert [(port.container_port, port.protocol, port.host_port, port.host_ip) for port in spec.ports] == [
        (80, "tcp", 80, ""),
        (81, "udp", 81, "127.0.0.1"),
    ]
    assert spec.network_mode == "n1"
    assert spec.endpoints == [
        containers.LocalEndpointSpec(
            network="n1", aliases=["al"], address="10.1.1.1", mac="02:42:ac:11:00:02", links=["other:o"]
        )
    ]


@pytest.mark.parametrize("name", REQUESTS)
def test_what_is_shown_says_the_same(name: str) -> None:
    spec = read(REQUESTS[name])
    assert read(shown_container(spec)) == spec


def test_keys_match_in_any_case() -> None:
    assert read({"image": "a", "hostconfig": {"cpushares": 5}}) == read({"Image": "a", "HostConfig": {"CpuShares": 5}})


@pytest.mark.parametrize(
    ("given", "command", "args"),
    [
        ({"Cmd": "ls"}, [], ["ls"]),
        ({"Entrypoint": "ls", "Cmd": ["-l"]}, ["ls"], ["-l"]),
        ({"Entrypoint": [""], "Cmd": ["ls", "-l"]}, ["ls", "-l"], []),  # without the image's entrypoint
        ({"Entrypoint": [], "Cmd": ["ls"]}, ["ls"], []),
    ],
)
def test_commands(given: dict[str, Any], command: list[str], args: list[str]) -> None:
    container = read({"Image": "a", **given}).task.container
    assert (list(container.command), list(container.args)) == (command, args)


@pytest.mark.parametrize(
    ("network", "endpoints", "mode"),
    [
        ("default", {"default": {}}, "bridge"),
        ("", None, "bridge"),
        ("default", {"n": {"Aliases": ["a"]}}, "n"),  # docker-py names it only there
        ("host", {"host": {}}, "host"),
        ("container:abc", {}, "container:abc"),
    ],
)
def test_networks(network: str, endpoints: Any, mode: str) -> None:
    document = {**body(NetworkMode=network), "NetworkingConfig": {"EndpointsConfig": endpoints}}
    assert read(document).network_mode == mode


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({}, "no image is named"),
        (body(Binds=["a:b"]), "mount path must be absolute"),
        (body(Binds=["/a:/b:rx"]), "invalid mode: rx"),
        (body(PortBindings={"80/sctp": [{}]}), "ports have the protocols tcp and udp"),
        (body(PortBindings={"99999/tcp": [{}]}), "invalid port specification"),
        (body(RestartPolicy={"Name": "never"}), "unknown policy 'never'"),
        (body(RestartPolicy={"Name": "always"}, AutoRemove=True), "can't create 'AutoRemove'"),
        (body(RestartPolicy={"Name": "always", "MaximumRetryCount": 3}), "maximum retry count can only be used"),
        (body(Memory=8 << 20, MemorySwap=4 << 20), "larger than memory limit"),
        (body(MemorySwap=4 << 20), "You should always set the Memory limit"),
        (body(Tmpfs={"/t": "colour=red"}), "the option 'colour=red' is not known"),
        (body(UsernsMode="private"), "HostConfig.UsernsMode"),
        (body(Memory="64m"), "HostConfig.Memory: a value has the wrong type"),
        (body(ExtraHosts=["x"]), "write NAME:ADDRESS"),
        (body(LogConfig={"Type": "carrier-pigeon"}), "carrier-pigeon"),
        ({"Image": "a", "Entrypoint": [""]}, "no command specified"),
        ({"Image": "a", "Colour": "red"}, "Colour"),
    ],
)
def test_what_cannot_be_done_is_refused(document: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        read(document)


def test_limits_without_effect_are_named() -> None:
    assert discarded(loose(body(BlkioWeight=100, CpuShares=5))) == ["BlkioWeight is not supported and was ignored"]


def test_an_update_changes_limits_and_the_restart_policy() -> None:
    before = read_container(loose({**body(Memory=64 << 20, CpuShares=5), "Env": ["A=1"]}))
    changes = {"Memory": 0, "NanoCpus": 10**9, "RestartPolicy": {"Name": "always", "MaximumRetryCount": 0}}
    after = changed_container(before, loose(changes))
    assert (after.task.limits.memory_bytes, after.task.limits.nano_cpus, after.restart.name) == (
        64 << 20,
        10**9,
        "always",
    )
    assert after.task.container == before.task.container
    assert json.loads(after.document)["HostConfig"]["CpuShares"] == 5


@pytest.mark.parametrize("seed", range(300))
def test_any_document_is_understood_or_refused(seed: int) -> None:
    rng = random.Random(seed)
    document = copy.deepcopy(rng.choice(list(REQUESTS.values())))
    for _ in range(rng.randint(1, 4)):
        place = document
        while True:
            key = rng.choice(list(place) if isinstance(place, dict) else range(len(place)))
            if isinstance(place[key], dict | list) and place[key] and rng.random() < 0.7:
                place = place[key]
            else:
                place[key] = copy.deepcopy(rng.choice(JUNK))
                break
    try:
        spec = read(document)
    except InvalidArgument:
        return
    assert read(shown_container(spec)) == spec


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ({"Memory": 5}, r"HostConfig\.Memory: "),
        ({"Mounts": [{"Type": "volume", "Target": "here"}]}, r"HostConfig\.Mounts\[here\]"),
    ],
)
def test_an_error_names_the_field_in_dockers_words(host: dict[str, Any], name: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^{name}"):
        read({"Image": "a", "HostConfig": host})


@pytest.mark.parametrize("value", ["ten seconds" * 1000, [0] * 1000])
def test_a_stop_timeout_that_is_no_number_is_refused_before_it_is_multiplied(value: object) -> None:
    """Python would repeat the text a billion times."""
    with pytest.raises(InvalidArgument, match="StopTimeout: a value has the wrong type"):
        read({"Image": "a", "StopTimeout": value})


def test_many_unknown_values_below_a_huge_key_get_a_short_refusal() -> None:
    body = {"Image": "web", "k" * 100_000: {f"v{number}": 1 for number in range(1000)}}
    with pytest.raises(InvalidArgument, match=r"does not know k{200}\.v0, ") as refused:
        read_container(Loose(body))
    assert len(str(refused.value)) < 2000


def test_an_image_id_and_limits_for_windows_are_accepted() -> None:
    document = {"Image": "ab" * 32, "HostConfig": {"CpuCount": 2}}
    assert read(document).task.container.image == "ab" * 32
    assert discarded(loose(document)) == ["CpuCount is not supported and was ignored"]


def test_the_refusal_of_nvidias_runtime_says_how_to_get_a_gpu() -> None:
    with pytest.raises(InvalidArgument, match="write --gpus all in place of --runtime nvidia"):
        read_container(parse(b'{"Image": "web", "HostConfig": {"Runtime": "nvidia"}}'))
