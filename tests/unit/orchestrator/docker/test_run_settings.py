"""The flags of `swarmctl run`, and what they set in a container's spec."""

from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker.run_settings import changed_limits, flags, new_container


def made(given: dict[str, Any], *arguments: str) -> containers.LocalContainerSpec:
    return new_container(
        "busybox", arguments, given, SettingContext({"HOME": "/me"}, read_text=lambda path: f"F={path}\n")
    )


def at(message: Any, path: str) -> Any:
    """The value as JSON has it."""
    found = MessageToDict(message, preserving_proto_field_name=True)
    for name in path.split("."):
        found = found[name]
    return found


CASES: list[tuple[dict[str, Any], str, Any]] = [
    ({"env": ["A=1", "HOME"], "env-file": ["x"]}, "task.container.env", ["F=x", "A=1", "HOME=/me"]),
    ({"add-host": ["db:10.0.0.1"]}, "task.container.hosts", ["10.0.0.1 db"]),
    ({"add-host": ["db=10.0.0.1", "db=::1"]}, "task.container.hosts", ["10.0.0.1 db", "::1 db"]),
    ({"label": ["a=b"]}, "task.container.labels", {"a": "b"}),
    ({"hostname": "h"}, "task.container.hostname", "h"),
    ({"entrypoint": "sh -c"}, "task.container.command", ["sh", "-c"]),
    ({"memory": "64m", "memory-swap": "96m"}, "task.limits", {"memory_bytes": str(64 << 20), "swap_bytes": str(32 << 20)}),
    ({"memory": "64m", "memory-swap": "-1"}, "task.limits.swap_bytes", "-1"),
    ({"cpus": "1.5"}, "task.limits.nano_cpus", "1500000000"),
    ({"cap-add": ["net_admin"]}, "task.container.capabilities_add", ["CAP_NET_ADMIN"]),
    ({"device": ["/dev/fuse"]}, "task.container.devices", [{"host": "/dev/fuse", "container": "/dev/fuse", "access": "rwm"}]),
    ({"stop-timeout": "3"}, "task.container.stop_grace_period", "3s"),
    ({"log-driver": "none"}, "task.log.name", "none"),
    ({"volume": ["/a:/b:ro"]}, "task.container.mounts",
        [{"type": "MOUNT_TYPE_BIND", "source": "/a", "target": "/b", "read_only": True, "create_source": True}]),
    ({"volume": ["data:/b"]}, "task.container.mounts", [{"type": "MOUNT_TYPE_VOLUME", "source": "data", "target": "/b"}]),
    ({"tmpfs": ["/t:size=1m"]}, "task.container.mounts",
        [{"type": "MOUNT_TYPE_TMPFS", "target": "/t", "tmpfs_size_bytes": str(1 << 20)}]),
    ({"publish": ["127.0.0.1:8080:80", "53/udp"]}, "ports", [
        {"protocol": "tcp", "container_port": 80, "host_port": 8080, "host_ip": "127.0.0.1"},
        {"protocol": "udp", "container_port": 53},
    ]),
    ({"publish": ["0.0.0.0:8080:80", "target=81,host_ip=0.0.0.0"]}, "ports", [
        {"protocol": "tcp", "container_port": 80, "host_port": 8080, "host_ip": "0.0.0.0"},
        {"protocol": "tcp", "container_port": 81, "host_ip": "0.0.0.0"},
    ]),
    ({"publish": ["8080-8089:80", "127.0.0.1:53-54:53/udp"]}, "ports", [
        {"protocol": "tcp", "container_port": 80, "host_port": 8080, "last_host_port": 8089},
        {"protocol": "udp", "container_port": 53, "host_port": 53, "last_host_port": 54, "host_ip": "127.0.0.1"},
    ]),
    ({"publish-all": True, "expose": ["90"]}, "exposed", ["90/tcp"]),
    ({"expose": ["90-91/udp"]}, "exposed", ["90/udp", "91/udp"]),
    ({"restart": "on-failure:3"}, "restart", {"name": "on-failure", "maximum": 3}),
    ({"network": ["host"]}, "network_mode", "host"),
    ({"net": ["host"]}, "network_mode", "host"),
    ({"network": ["front", "name=back,alias=db,ip=10.0.0.5"], "network-alias": ["web"]}, "endpoints", [
        {"network": "front", "aliases": ["web"]}, {"network": "back", "aliases": ["db"], "address": "10.0.0.5"},
    ]),
    ({"gpus": "all"}, "host.device_requests", [{"count": -1, "capabilities": ["gpu"]}]),
    ({"gpus": "device=0,2"}, "host.device_requests", [{"ids": ["0", "2"], "capabilities": ["gpu"]}]),
    ({"gpus": "driver=amd,count=2"}, "host.device_requests", [{"driver": "amd", "count": 2, "capabilities": ["gpu"]}]),
    ({"gpus": "intel.com/gpu=card0"}, "host.device_requests", [{"driver": "cdi", "ids": ["intel.com/gpu=card0"]}]),
    ({"privileged": True, "pid": "host", "ipc": "container:x", "shm-size": "1m"}, "host",
        {"privileged": True, "pid_mode": "host", "ipc_mode": "container:x", "shm_bytes": str(1 << 20)}),
    ({"security-opt": ["no-new-privileges", "seccomp=unconfined"]}, "host.security_options", ["seccomp=unconfined"]),
    ({"interactive": True}, "stdin", True),
    ({"rm": True}, "auto_remove", True),
]  # fmt: skip


@pytest.mark.parametrize(("given", "path", "expected"), CASES, ids=lambda case: str(case)[:40])
def test_a_flag_sets_what_docker_sets(given: dict[str, Any], path: str, expected: Any) -> None:
    assert at(made(given), path) == expected
    assert set(given) <= {flag.name for flag in flags()}


def test_an_empty_entrypoint_replaces_that_of_the_image() -> None:
    box = made({"entrypoint": ""}, "ls", "-l").task.container
    assert (list(box.command), list(box.args)) == (["ls", "-l"], [])


def test_a_relative_path_is_below_the_users_directory() -> None:
    (mount,) = made({"volume": ["./a:/b"]}).task.container.mounts
    assert mount.source == str(Path.cwd() / "a")


@pytest.mark.parametrize(
    ("given", "sentence"),
    [
        ({"restart": "sometimes"}, "sometimes"),
        ({"restart": "always:3"}, "only be used with 'on-failure'"),
        ({"network": ["host", "front"]}, "goes with no other network"),
        ({"network": ["none"], "network-alias": ["x"]}, "goes with no other network"),
        ({"memory": "64m", "memory-swap": "32m"}, "less than --memory"),
        ({"memory-swap": "32m"}, "needs --memory"),
        ({"volume": ["a:b"]}, "must be absolute"),
        ({"volume": ["/a:/x"], "mount": ["type=tmpfs,target=/x"]}, "two mounts"),
        ({"publish": ["x"]}, "not a port"),
        ({"memory": "1k"}, "at least 4 MiB"),
        ({"gpus": "some"}, "--gpus"),
    ],
)
def test_bad_values_get_one_sentence(given: dict[str, Any], sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        made(given)


def test_an_update_changes_only_the_limits_that_are_given() -> None:
    before = made({"memory": "64m", "cpus": "1", "env": ["A=1"], "restart": "always"})
    after = changed_limits(before, {"memory": "128m", "restart": "no"})
    assert after.task.limits.memory_bytes == 128 << 20 and after.restart.name == "no"
    assert (after.task.limits.nano_cpus, list(after.task.container.env)) == (10**9, ["A=1"])
