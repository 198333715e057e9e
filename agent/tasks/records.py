"""The agent's record of each task: one line of JSON in STATE/tasks/ID.

A record holds the facts that a restarted agent cannot find out again: the observed status, and the stop signal and health
check from the image. It holds no spec, because the managers' assignments to the node list the tasks and their specs.

Intermediate states are written in place and without a sync. This survives a crash of the agent. If the host crashes and
the record is damaged, the agent uses the status that the managers have. The final state is synced and renamed into
place, because it may be the only proof that a job has finished.
"""

import json
import logging
import os
import signal
from copy import deepcopy
from dataclasses import asdict, dataclass
from pathlib import Path

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import ResourceExhausted, is_host_exhausted
from swarm.host.durable import write_atomically
from swarm.rules.old_causes import add_task_cause
from swarm.v1 import types_pb2 as types

from agent.containers.settings import HealthCheck
from agent.tasks.events import Report
from agent.tasks.machine import is_final

log = logging.getLogger(__name__)

SCHEMA_VERSION = 1
_WRITES = ("changed_directories", "network_directories", "written_volumes")  # fields of the status


@dataclass(frozen=True)
class TaskRecord:
    """What the agent saves about one task: its last reported status, its stop signal and its health check.

    Do not modify the status of a record; replace the record."""

    task_id: str
    status: types.TaskStatus
    stop_signal: int = signal.SIGTERM
    health: HealthCheck | None = None


def with_memory_kills(before: types.TaskStatus, count: int, now: float) -> types.TaskStatus:
    """Returns a copy of the status that says how many of the task's processes the kernel has killed for lack of memory."""
    status = deepcopy(before)
    status.memory_kills.CopyFrom(types.MemoryKills(count=count, last_at=timestamp(now)))
    return status


def next_status(before: types.TaskStatus, report: Report, now: float, container_id: str) -> types.TaskStatus:
    """The status after `report`. Fields that the report does not set keep their value."""
    status = types.TaskStatus()
    status.CopyFrom(before)
    status.state = report.state
    status.at.CopyFrom(timestamp(now))
    status.message, status.error = report.message, report.error
    status.cause, status.route_problem = report.cause or types.TASK_CAUSE_NONE, report.route_problem
    if report.health or report.state == types.TASK_STATE_RUNNING:
        status.health = report.health
    if report.state >= types.TASK_STATE_STARTING or report.image_digest:
        status.container.container_id = container_id
    if report.pid:
        status.container.pid = report.pid
    if report.image_digest:
        status.container.image_digest = report.image_digest
    if report.exit_code is not None:
        status.container.exit_code = report.exit_code
        status.container.out_of_memory = report.out_of_memory
    if report.last_output:
        status.container.last_output = report.last_output
    if is_final(report.state):
        status.container.pid = 0
    if report.state == types.TASK_STATE_RUNNING and not before.HasField("running_since"):
        status.running_since.CopyFrom(status.at)
    return status


def must_save_status_change(old: types.TaskStatus, new: types.TaskStatus) -> bool:
    """Whether the new status must be saved for a restarted agent: its state, health or pid has changed."""
    return (old.state, old.health, old.container.pid) != (new.state, new.health, new.container.pid)


class TaskRecords:
    """Reads and writes the task records in one directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)

    def write(self, record: TaskRecord) -> None:
        """Stores a task's record. Raises ResourceExhausted if it cannot be written."""
        path = self._directory / record.task_id
        data = json.dumps(_encode(record), separators=(",", ":")).encode() + b"\n"
        try:
            if is_final(record.status.state):
                write_atomically(path, data)
            else:
                _overwrite(path, data)
        except OSError as error:
            raise ResourceExhausted(
                f"the state of task {record.task_id} cannot be written to {path}: {error}"
            ) from error

    def remove(self, task_id: str) -> None:
        (self._directory / task_id).unlink(missing_ok=True)

    def load(self) -> dict[str, TaskRecord]:
        """Reads all records, by task id. Logs and skips a damaged record, and deletes leftover temporary files.

        Raises OSError if the host is temporarily out of resources. Skipping a good record then would be harmful: its task could
        be treated as new, and preparing a new task removes the container that runs under its id."""
        found: dict[str, TaskRecord] = {}
        for path in sorted(self._directory.iterdir()):
            if path.name.startswith("."):
                path.unlink(missing_ok=True)
                continue
            try:
                record = _decode(json.loads(path.read_bytes().partition(b"\n")[0]))
            except (OSError, ValueError, KeyError, TypeError) as error:
                if is_host_exhausted(error):
                    raise
                log.error(
                    "the saved task state in %s cannot be read, so the managers' status of that task is used: %s",
                    path,
                    error,
                )
                continue
            found[record.task_id] = record
        return found


def _overwrite(path: Path, data: bytes) -> None:
    """Overwrites the file in place. Readers use only the first line, so the rest of a longer old record does no harm."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.pwrite(descriptor, data, 0)
        os.ftruncate(descriptor, len(data))
    finally:
        os.close(descriptor)


def _encode(record: TaskRecord) -> dict[str, object]:
    status = record.status
    return {
        "schema": SCHEMA_VERSION,
        "task": record.task_id,
        "state": types.TaskState.Name(status.state).removeprefix("TASK_STATE_").lower(),
        "at": seconds_of(status.at),
        "message": status.message,
        "error": status.error,
        "cause": int(status.cause),
        "health": int(status.health),
        "stop_signal": int(record.stop_signal),
        "check": asdict(record.health) if record.health else None,
        "data": int(status.data),
        "open_ports": list(status.open_ports),
        **{name: list(getattr(status, name)) for name in _WRITES},
        "anonymous_volumes": [[each.target, each.name, each.is_unused] for each in status.anonymous_volumes],
        "anonymous_details": [
            {key.name: field for key, field in each.ListFields()} for each in status.anonymous_volumes
        ],
        "memory_kills": [status.memory_kills.count, seconds_of(status.memory_kills.last_at)],
        "running_since": seconds_of(status.running_since) if status.HasField("running_since") else None,
        "container": {
            "id": status.container.container_id,
            "pid": status.container.pid,
            "exit_code": status.container.exit_code,
            "last_output": status.container.last_output,
            "image_digest": status.container.image_digest,
            "out_of_memory": status.container.out_of_memory,
        },
    }


def _decode(value: dict[str, object]) -> TaskRecord:
    if value["schema"] != SCHEMA_VERSION:
        raise ValueError(f"the file has schema version {value['schema']}, but this release reads only {SCHEMA_VERSION}")
    container = value["container"]
    if not isinstance(container, dict):
        raise ValueError('the file is damaged: its field "container" is not a JSON object')
    status = types.TaskStatus(
        state=types.TaskState.Value(f"TASK_STATE_{str(value['state']).upper()}"),
        at=timestamp(_as_number(value["at"])),
        message=str(value["message"]),
        error=str(value["error"]),
        cause=types.TaskCause.ValueType(int(_as_number(value.get("cause", 0)))),
        data=types.DataOutcome.ValueType(int(_as_number(value.get("data", 0)))),
        health=types.HealthState.ValueType(int(_as_number(value["health"]))),
        container=types.ContainerStatus(
            container_id=container["id"],
            pid=container["pid"],
            exit_code=container["exit_code"],
            last_output=container["last_output"],
            image_digest=container["image_digest"],
            out_of_memory=container.get("out_of_memory", False),  # records of older versions lack it
        ),
    )
    if value["running_since"] is not None:
        status.running_since.CopyFrom(timestamp(_as_number(value["running_since"])))
    if isinstance(ports := value.get("open_ports"), list):
        status.open_ports.extend(ports)
    for name in _WRITES:
        if isinstance(paths := value.get(name), list):
            getattr(status, name).extend(paths)
    status.anonymous_volumes.extend(_decode_anonymous_volumes(value))
    if isinstance(kills := value.get("memory_kills"), list) and kills[0]:
        status.memory_kills.CopyFrom(types.MemoryKills(count=kills[0], last_at=timestamp(kills[1])))
    add_task_cause(status)
    check = value["check"]
    health = HealthCheck(**{**check, "arguments": tuple(check["arguments"])}) if isinstance(check, dict) else None
    return TaskRecord(str(value["task"]), status, int(_as_number(value["stop_signal"])), health)


def _decode_anonymous_volumes(value: dict[str, object]) -> list[types.AnonymousVolume]:
    if isinstance(details := value.get("anonymous_details"), list):
        return [types.AnonymousVolume(**each) for each in details]
    if isinstance(volumes := value.get("anonymous_volumes"), list):  # the previous release knows only these
        return [
            types.AnonymousVolume(target=target, name=name, is_unused=is_unused) for target, name, is_unused in volumes
        ]
    return []


def _as_number(value: object) -> float:
    if not isinstance(value, int | float):
        raise ValueError(f"the file is damaged: it has {value!r} in place of a number")
    return float(value)
