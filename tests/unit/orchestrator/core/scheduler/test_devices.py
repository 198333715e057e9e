"""How the scheduler counts and shares CDI devices, and which nodes may give tasks access to their hosts."""

from typing import Any

import pytest
from swarm.specs.commands import command_job
from swarm.specs.services import changed_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.types_pb2 import Node, Service, ServiceRevision

from orchestrator.core.store import Snapshot
from tests.support.managers.stored_objects import snapshot
from tests.support.snapshots.scheduling import message, node, places, revision, run, task

GPU = "nvidia.com/gpu"


def with_gpus(name: str, *kinds: str) -> Node:
    made = node(name)
    for kind in kinds or [GPU]:
        made.description.resources.generic.add(kind=kind, count=2, ids=["0", "1"], aliases=["GPU-a", "GPU-b", "all"])
    return made


def asking(name: str, given: dict[str, Any]) -> ServiceRevision:
    made = revision(name)
    made.spec.CopyFrom(changed_spec(made.spec, given, SettingContext()))
    return made


def devices(snap: Snapshot, service: str) -> list[str]:
    tasks = sorted(snap.tasks.of_service(service), key=lambda each: each.slot)
    return [" ".join(f"{each.kind}={id_}" for each in one.resources for id_ in each.ids) for one in tasks]


def test_a_reserved_gpu_goes_to_one_task() -> None:
    train = asking("train", {"generic-resource": [f"{GPU}=1"]})
    snap, _ = run(snapshot(train, node("n1"), with_gpus("n2"), *(task(slot, train) for slot in (1, 2, 3))))
    assert devices(snap, "train") == [f"{GPU}=0", f"{GPU}=1", ""]
    assert message(snap) == "no suitable node: 2 nodes lack free resources (nvidia.com/gpu=1 wanted)"


def test_docker_swarms_name_reserves_the_same_gpus() -> None:
    old = asking("old", {"generic-resource": ["NVIDIA-GPU=1"]})
    new = asking("new", {"generic-resource": [f"{GPU}=1"]})
    snap, _ = run(snapshot(old, node("n1"), with_gpus("n2"), task(1, old)))
    assert devices(snap, "old") == [f"{GPU}=0"]
    snap, _ = run(snapshot(old, new, with_gpus("n2"), task(1, old), task(2, old), task(1, new)))
    assert sorted(devices(snap, "old") + devices(snap, "new")) == ["", f"{GPU}=0", f"{GPU}=1"]
    reservations = command_job(Service(spec=old.spec), "job").task.reservations
    assert ([each.kind for each in reservations.shared], reservations.generic) == ([GPU], [])


def test_a_node_that_declares_docker_swarms_name_offers_only_those_gpus() -> None:
    old, declaring = asking("old", {"generic-resource": ["NVIDIA-GPU=1"]}), with_gpus("n1")
    declaring.description.resources.generic.add(kind="NVIDIA-GPU", count=1, ids=["GPU-b"])
    snap, _ = run(snapshot(old, declaring, task(1, old), task(2, old)))
    assert devices(snap, "old") == ["NVIDIA-GPU=GPU-b", ""]


def test_tasks_share_the_least_used_gpus_and_keep_nobody_from_reserving() -> None:
    chat, train = asking("chat", {"gpus": ["1"]}), asking("train", {"generic-resource": ["any/gpu=1"]})
    tasks = (task(1, chat), task(2, chat), task(3, chat), task(1, train), task(2, train))
    snap, _ = run(snapshot(chat, train, node("n1"), with_gpus("n2"), *tasks))
    assert devices(snap, "chat") == [f"{GPU}=0", f"{GPU}=1", f"{GPU}=0"]
    assert devices(snap, "train") == [f"{GPU}=1", f"{GPU}=0"]


@pytest.mark.parametrize(
    ("given", "got"),
    [
        ({"gpus": ["all"]}, f"{GPU}=all"),
        ({"gpus": ['"device=GPU-b,0"']}, f"{GPU}=GPU-b {GPU}=0"),
        ({"gpus": ["count=2,driver=intel"]}, "intel.com/gpu=0 intel.com/gpu=1"),
        ({"device": ["intel.com/gpu=1"]}, "intel.com/gpu=1"),
        ({"gpus": ["3"]}, ""),
        ({"gpus": ["device=2"]}, ""),
        ({"gpus": ["driver=amd,all"]}, ""),
    ],
)
def test_a_task_gets_the_devices_that_it_names_or_waits(given: dict[str, Any], got: str) -> None:
    web = asking("web", given)
    snap, _ = run(snapshot(web, node("n1"), with_gpus("n2", "intel.com/gpu", GPU), task(1, web)))
    assert devices(snap, "web") == [got] and places(snap) == ({1: "n2"} if got else {})


def test_a_command_shares_the_gpus_that_its_service_has_reserved() -> None:
    train = asking("train", {"generic-resource": [f"{GPU}=2"]})
    job = ServiceRevision(id="z-1", service_id="z", spec=command_job(Service(spec=train.spec), "z"))
    snap, _ = run(snapshot(train, job, with_gpus("n1"), task(1, train), task(1, job)))
    assert devices(snap, "train") == devices(snap, "z") == [f"{GPU}=0 {GPU}=1"]
