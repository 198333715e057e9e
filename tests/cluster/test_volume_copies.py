"""Volumes with copies on real hosts. `test_examples_database` has lost hosts and partitions."""

from __future__ import annotations

from swarm.clock import duration
from swarm.packing import packed
from swarm.rpc.channels import open_blocking_local
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2_grpc import ControlStub

from tests.support.lab import TestLab
from tests.support.waiting import eventually

COUNT = "i=$(wc -l < /data/log 2>/dev/null || echo 0); while :; do i=$((i+1)); echo $i >> /data/log; sleep 0.05; done"


def create(lab: TestLab, name: str) -> str:
    """Starts a service that counts in a file of its volume. Returns its host once another one has a copy."""
    spec = types.VolumeSpec(name=name, copies=types.VolumeCopies(count=1, every=duration(2)))
    with open_blocking_local(lab.host("m1").control_socket) as channel:
        ControlStub(channel).CreateObject(control.CreateObjectRequest(kind="volume", spec=packed(spec)))
    mount = f"type=volume,source={name},target=/data"
    lab.swarmctl("service", "create", "--name", name, "--mount", mount, "--entrypoint", "/bin/sh", "web", "-c", COUNT)
    primary = lab.running(name)[0].node
    eventually(lambda: copies_on(lab, name) - {primary})
    return primary


def copies_on(lab: TestLab, name: str) -> set[str]:
    """The hosts that have a complete copy."""
    place = f"volumes/.copies/{name}/complete/content/log"
    return {host.name for host in lab.layout.hosts if (host.state_directory / place).exists()}


def counted(lab: TestLab, name: str, host: str) -> list[int]:
    return [int(line) for line in (lab.host(host).state_directory / "volumes" / name / "log").read_text().split()]


def moved(lab: TestLab, name: str, primary: str) -> str:
    """Waits until the service runs on another host, and returns that."""

    def elsewhere() -> str:
        return "".join(task.node for task in lab.running(name) if task.node != primary)

    return eventually(elsewhere, timeout=90)


def test_a_drained_host_hands_on_its_volume_without_losing_a_write(lab: TestLab) -> None:
    primary = create(lab, "orders")
    lab.swarmctl("node", "update", "--availability", "drain", primary)
    try:
        target = moved(lab, "orders", primary)
        before = counted(lab, "orders", primary)
        eventually(lambda: len(counted(lab, "orders", target)) > len(before) + 20)
        after = counted(lab, "orders", target)
        assert after == list(range(1, len(after) + 1))
        assert after[: len(before)] == before
    finally:
        lab.swarmctl("node", "update", "--availability", "active", primary)
