"""Specs of services and jobs, and changes of them."""

from typing import Any

from swarm.basics.clock import duration
from swarm.v1 import types_pb2 as types
from swarm.v1.types_pb2 import ServiceSpec

from tests.support.simulations.control_plane.world import service_spec

NFS = {"type": "nfs", "device": ":/export"}


def on_failure(replicas: int = 1) -> types.ServiceSpec:
    spec = service_spec(replicas)
    spec.task.restart.condition = types.RESTART_CONDITION_ON_FAILURE
    return spec


def image(name: str):
    def change(spec: ServiceSpec) -> None:
        spec.task.container.image = name

    return change


def job(
    completions: int = 1, at_once: int = 0, cron: str = "", catch_up: float = 0.0, policy: Any = 0
) -> types.ServiceSpec:
    spec = types.ServiceSpec()
    spec.mode.replicated_job.total_completions = completions
    spec.mode.replicated_job.max_concurrent = at_once
    spec.task.container.image = "good"
    if cron:
        spec.schedule.CopyFrom(types.Schedule(cron=cron, catch_up=duration(catch_up), concurrency=policy))
    return spec


def global_job() -> types.ServiceSpec:
    spec = job()
    spec.mode.global_job.SetInParent()
    return spec


def writer(source: str = "rows", replicas: int = 1, **volume: object) -> types.ServiceSpec:
    spec = service_spec(replicas)
    spec.image_ports.append(5432)
    if source.startswith("/"):
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source=source, target="/data")
    else:
        volume = volume or {"options": NFS}
        spec.task.container.mounts.add(
            type=types.MOUNT_TYPE_VOLUME, source=source, target="/data", volume={"spec": volume}
        )
    return spec
