"""The swarm's tasks as Docker's JSON has containers. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarm.clock import seconds_of
from swarm.filters import has_name, matches
from swarm.names import task_name
from swarm.specs.wording import enum_word
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import types_pb2 as types

from orchestrator.docker.containers import is_image, port_address
from orchestrator.docker.parts import Json
from orchestrator.docker.swarm_objects import Networks
from orchestrator.docker.times import NEVER, human_duration, when

SECOND = 1_000_000_000  # nanoseconds
FILTERS = ("id", "name", "label", "status", "exited", "ancestor", "network", "volume", "health", "node", "is-task")
_STATES = {types.TASK_STATE_STARTING: "running", types.TASK_STATE_RUNNING: "running"}


class Container(NamedTuple):
    """A task that has a container, or had one. `spec`: that of the task's revision."""

    task: types.Task
    spec: types.ServiceSpec
    node: str  # its name

    @property
    def name(self) -> str:
        """As Docker names the containers of services: `web.1.ID`."""
        return f"{task_name(self.task.service_name, self.task.slot, self.task.node_id)}.{self.task.id}"

    @property
    def is_running(self) -> bool:
        return self.task.status.state in _STATES

    @property
    def state(self) -> str:
        return _STATES.get(self.task.status.state, "exited")

    @property
    def health(self) -> str:
        return enum_word(types.HealthState.DESCRIPTOR, self.task.status.health)

    @property
    def words(self) -> list[str]:
        container = self.spec.task.container
        return [*container.command, *container.args]

    @property
    def labels(self) -> dict[str, str]:
        swarm = {
            "node.id": self.task.node_id,
            "node.name": self.node,
            "service.id": self.task.service_id,
            "service.name": self.task.service_name,
            "task": "",
            "task.id": self.task.id,
            "task.name": self.name,
        }
        return {
            **self.spec.task.container.labels,
            **{f"com.docker.swarm.{key}": value for key, value in swarm.items()},
        }


def is_wanted(each: Container, filters: Mapping[str, Iterable[str]], networks: Networks) -> bool:
    """Whether one value of every filter fits; of labels, all must."""
    image = each.spec.task.container.image
    attached = {one.network_id for one in each.task.attachments} | {one.network for one in each.spec.task.networks}
    attached |= {networks[id_].spec.name for id_ in attached if id_ in networks}
    volumes = {place for mount in each.spec.task.container.mounts for place in (mount.source, mount.target)}
    fits = {
        "id": each.task.id.startswith,
        "status": lambda state: state == each.state,
        "exited": lambda code: not each.is_running and code == str(each.task.status.container.exit_code),
        "ancestor": lambda name: is_image(name, image),
        "network": attached.__contains__,
        "volume": volumes.__contains__,
        "health": lambda health: health == (each.health or "none"),
        "node": lambda name: name in (each.node, each.task.node_id),
        "is-task": lambda answer: answer == "true",
    }
    return has_name(filters, each.name, f"/{each.name}") and matches(filters, fits, each.labels)


def listed(each: Container, networks: Networks, now: float) -> Json:
    """As in `docker ps`."""
    return {
        "Id": each.task.id,
        "Names": [f"/{each.name}"],
        "Image": each.spec.task.container.image,
        "ImageID": each.task.status.container.image_digest,
        "Command": " ".join(each.words),
        "Created": each.task.meta.created_at.seconds,
        "Ports": _ports(each.task),
        "Labels": each.labels,
        "State": each.state,
        "Status": _status(each, now),
        "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Networks": _networks(each.task, networks)},
        "Mounts": _mounts(each.spec),
    }


def inspected(each: Container, networks: Networks) -> Json:
    task, spec = each.task, each.spec.task
    status, container, words = task.status, spec.container, each.words
    state = {
        "Status": each.state,
        "Running": each.is_running,
        "Paused": False,
        "Restarting": False,
        "OOMKilled": status.container.out_of_memory,
        "Dead": False,
        "Pid": status.container.pid if each.is_running else 0,
        "ExitCode": status.container.exit_code,
        "Error": status.error,
        "StartedAt": when(status.running_since),
        "FinishedAt": NEVER if each.is_running else when(status.at),
    }
    if each.health:
        state["Health"] = {"Status": each.health, "FailingStreak": 0, "Log": []}
    return {
        "Id": task.id,
        "Name": f"/{each.name}",
        "Created": when(task.meta.created_at),
        "Path": words[0] if words else "",
        "Args": words[1:],
        "State": state,
        "Image": status.container.image_digest,
        "RestartCount": 0,  # a task that failed is replaced by a new one
        "Driver": "overlay",
        "Platform": "linux",
        "Config": {
            "Hostname": container.hostname or task.id[:12],
            "User": container.user,
            "Env": list(container.env),
            "Cmd": list(container.args) or None,
            "Entrypoint": list(container.command) or None,
            "Image": container.image,
            "WorkingDir": container.directory,
            "Labels": each.labels,
            "Tty": False,  # so that clients read logs in frames
            "OpenStdin": False,
        },
        "HostConfig": {
            "NetworkMode": "default",
            "NanoCpus": spec.limits.nano_cpus,
            "Memory": spec.limits.memory_bytes,
            "LogConfig": {"Type": spec.log.name or "json-file", "Config": dict(spec.log.options)},
            "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},
        },
        "Mounts": _mounts(each.spec),
        "NetworkSettings": {"Ports": _bindings(task), "Networks": _networks(task, networks)},
    }


def _status(each: Container, now: float) -> str:
    """`Up 5 minutes (healthy)`."""
    status = each.task.status
    if not each.is_running:
        return f"Exited ({status.container.exit_code}) {human_duration(max(0.0, now - seconds_of(status.at)))} ago"
    since = status.running_since if status.HasField("running_since") else status.at
    words = f"Up {human_duration(max(0.0, now - seconds_of(since)))}"
    return f"{words} ({each.health})" if each.health else words


def _ports(task: types.Task) -> list[Json]:
    """Those of this host. The others belong to the service."""
    return [
        {
            "IP": port_address(port.host_ip),
            "PrivatePort": port.target_port,
            "PublicPort": port.published_port,
            "Type": enum_word(types.PortProtocol.DESCRIPTOR, port.protocol) or "tcp",
        }
        for port in task.host_ports
    ]


def _bindings(task: types.Task) -> Json:
    """For `docker port`."""
    found: Json = {}
    for port in _ports(task):
        binding = {"HostIp": port["IP"], "HostPort": str(port["PublicPort"])}
        found.setdefault(f"{port['PrivatePort']}/{port['Type']}", []).append(binding)
    return found


def _networks(task: types.Task, networks: Networks) -> Json:
    return {
        networks[one.network_id].spec.name: {
            "NetworkID": one.network_id,
            "IPAddress": one.address.partition("/")[0],
            "Gateway": networks[one.network_id].gateway,
        }
        for one in task.attachments
        if one.network_id in networks
    }


def _mounts(spec: types.ServiceSpec) -> list[Json]:
    return [
        {
            "Type": enum_word(types.MountType.DESCRIPTOR, mount.type) or "bind",
            "Name": mount.source if mount.type == types.MOUNT_TYPE_VOLUME else "",
            "Source": mount.source,
            "Destination": mount.target,
            "RW": not mount.read_only,
        }
        for mount in spec.task.container.mounts
    ]


# ------------------------------------------------------------------------------------------------- what containers use


def usage(now: inside.TaskUsage, before: inside.TaskUsage | None, name: str, read: str) -> Json:
    """For `docker stats`. Clients divide the processor time that a container used by the time that passed."""
    stats = {"usage": now.memory_bytes, "limit": now.memory_limit, "stats": {}}
    disks = [
        {"major": 0, "minor": 0, "op": word, "value": count}
        for word, count in (("read", now.read_bytes), ("write", now.written_bytes))
    ]
    return {
        "id": now.task_id,
        "name": f"/{name}",
        "read": read,
        "num_procs": 0,
        "pids_stats": {"current": now.process_count},
        "cpu_stats": _processors(now),
        "precpu_stats": _processors(before or inside.TaskUsage()),
        "memory_stats": stats,
        "blkio_stats": {"io_service_bytes_recursive": disks},
        "networks": {"eth0": {"rx_bytes": now.received_bytes, "tx_bytes": now.sent_bytes}},
    }


def _processors(used: inside.TaskUsage) -> Json:
    """As if the host had one processor, so that 100 % is one."""
    return {
        "cpu_usage": {"total_usage": int(used.cpu_seconds * SECOND)},
        "system_cpu_usage": int(used.at * SECOND),
        "online_cpus": 1,
    }


def processes(used: inside.TaskUsage) -> Json:
    """For `docker top`."""
    rows = [
        [
            str(each.uid),
            str(each.pid),
            str(each.parent),
            human_duration(each.age),
            str(int(each.cpu_seconds)),
            each.command,
        ]
        for each in used.processes
    ]
    return {"Titles": ["UID", "PID", "PPID", "AGE", "CPU SECONDS", "CMD"], "Processes": rows}
