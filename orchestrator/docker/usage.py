"""A container's resource usage and processes in Docker's JSON: `docker stats` and `docker top`. Pure."""

import re

from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside

from orchestrator.docker.containers import docker_id
from orchestrator.docker.parts import Json
from orchestrator.docker.table import SECOND
from orchestrator.docker.times import NEVER, human_duration, when

PERIOD = 1.0  # seconds between two samples


def stats(
    container: containers.LocalContainer, sample: inside.LookResponse, previous: inside.LookResponse | None, now: float
) -> Json:
    """Docker's statistics of a container, from two samples. A sample has no task if the container does not run."""
    used = _usage_in(sample)
    disks = [
        {"major": 0, "minor": 0, "op": word, "value": count}
        for word, count in (("read", used.read_bytes), ("write", used.written_bytes))
    ]
    traffic = {
        "rx_bytes": used.received_bytes, "rx_packets": 0, "rx_errors": 0, "rx_dropped": 0,
        "tx_bytes": used.sent_bytes, "tx_packets": 0, "tx_errors": 0, "tx_dropped": 0,
    }  # fmt: skip
    memory = {"usage": used.memory_bytes, "limit": used.memory_limit, "stats": {"inactive_file": 0}}
    return {
        "id": docker_id(container),
        "name": f"/{container.name}",
        "read": when(timestamp(now)) if sample.tasks else NEVER,
        "preread": when(timestamp(now - PERIOD)) if previous is not None else NEVER,
        "pids_stats": {"current": used.process_count} if sample.tasks else {},
        "num_procs": 0,
        "storage_stats": {},
        "blkio_stats": {"io_service_bytes_recursive": disks if sample.tasks else None},
        "cpu_stats": _cpu_stats(sample),
        "precpu_stats": _cpu_stats(previous or inside.LookResponse()),
        "memory_stats": memory if sample.tasks else {},
        "networks": {"eth0": traffic} if sample.tasks else {},
    }


def _usage_in(sample: inside.LookResponse) -> inside.TaskUsage:
    return sample.tasks[0] if sample.tasks else inside.TaskUsage()


def _cpu_stats(sample: inside.LookResponse) -> Json:
    """Docker's `cpu_stats` of a sample.

    Clients divide the container's CPU time by that of all CPUs, and multiply by their number. So a sample without its host
    gives the same percentage with one CPU."""
    used = _usage_in(sample)
    host = sample.hosts[0] if sample.hosts else inside.HostUsage(at=used.at, cpus=1 if sample.tasks else 0)
    total = int(used.cpu_seconds * SECOND)
    return {
        "cpu_usage": {"total_usage": total, "usage_in_kernelmode": 0, "usage_in_usermode": total},
        "system_cpu_usage": int(host.at * host.cpus * SECOND),
        "online_cpus": host.cpus,
        "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
    }


def processes(sample: inside.LookResponse) -> Json:
    """The processes as the node lists them."""
    rows = [
        list(map(str, (each.uid, each.pid, each.parent, human_duration(each.age), int(each.cpu_seconds), each.command)))
        for each in _usage_in(sample).processes
    ]
    return {"Titles": ["UID", "PID", "PPID", "AGE", "CPU SECONDS", "CMD"], "Processes": rows}


def processes_in_ps(output: str, sample: inside.LookResponse) -> Json:
    """The container's rows in the output of `ps`. Raises InvalidArgument if it has no PID column."""
    head, *lines = output.splitlines() or [""]
    titles, pids = head.split(), {str(process.pid) for process in _usage_in(sample).processes}
    if "PID" not in titles:
        raise InvalidArgument("Couldn't find PID field in ps output")
    column, last = titles.index("PID"), len(titles) - 1
    rows = [re.split(r"\s+", line.strip(), maxsplit=last) for line in lines]
    return {"Titles": titles, "Processes": [row for row in rows if len(row) > column and row[column] in pids]}
