"""Derives a job that runs one command with the settings of a service, for `service run` and Compose's `pre_start`."""

import re
import shlex
from collections.abc import Sequence

from swarm.specs.containers.cdi import device_kind
from swarm.specs.containers.task_parts import containers_of
from swarm.specs.scheduling.modes import set_mode
from swarm.specs.templates import as_first_replica, mount_as_first_replica
from swarm.v1 import types_pb2 as types


def command_job(service: types.Service, name: str) -> types.ServiceSpec:
    """A job with one task that is not restarted. It gets none of the service's traffic, and has no checks.

    It reserves no CPUs or memory, and only shares the service's GPUs, because it must fit beside the service on the
    node of their volumes."""
    job = types.ServiceSpec(name=name, task=service.spec.task, endpoint_mode=types.ENDPOINT_MODE_DNSRR)
    set_mode(job, "replicated-job")
    task, container = job.task, job.task.container
    task.restart.CopyFrom(types.RestartPolicy(condition=types.RESTART_CONDITION_NONE))
    if task.HasField("reservations"):
        task.reservations.nano_cpus = task.reservations.memory_bytes = 0
    for reserved in [each for each in task.reservations.generic if device_kind(each.kind)]:
        task.reservations.shared.add(
            kind=device_kind(reserved.kind), count=reserved.count, wanted_id=reserved.wanted_id
        )
        task.reservations.generic.remove(reserved)
    for network in task.networks:
        network.CopyFrom(types.NetworkAttachmentConfig(network=network.network, container=network.container))
    container.health.CopyFrom(types.HealthConfig(test=["NONE"]))
    container.ClearField("readiness")
    container.ClearField("pre_stop")
    container.ClearField("start_timeout")
    container.hostname = as_first_replica(container.hostname, service)
    for each in containers_of(task):
        each.env[:] = [as_first_replica(entry, service) for entry in each.env]
        for mount in each.mounts:
            mount_as_first_replica(mount, service)
    for entry in service.spec.clone.env:
        job.clone.env.append(as_first_replica(entry, service))
    return job


def is_shell(program: str) -> bool:
    return re.fullmatch(r"(.*/)?(a|ba|da|k|z)?sh", program) is not None


def arguments_for(container: types.ContainerSpec, command: Sequence[str]) -> list[str]:
    """The arguments with which the container runs the whole command. An entrypoint `sh -c` would run only its first word."""
    entrypoint = container.command
    takes_script = any(map(is_shell, entrypoint)) and re.fullmatch(r"-[a-z]*c[a-z]*", entrypoint[-1])
    return [shlex.join(command)] if takes_script and len(command) > 1 else list(command)
