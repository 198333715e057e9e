"""Says what the upgrade from the previous release will change for one swarm. Pure.

That release leaves new defaults off in an upgraded swarm, and `ClusterSpec.defaults_level` says how many of them a swarm has.
This version has all of them, and `orchestrator.manager.migration` turns them on. The rules for data change in every swarm.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from swarm.basics.names import CLONE_LABEL, FRESH_LABEL, some_of
from swarm.rules.feature_levels import CLEANUP_DELAY, CLEANUP_LABEL
from swarm.rules.memory_reserve import reserve_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.volumes import is_fresh_service
from swarm.specs.storage.writers import written_paths
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_STATE_READY,
    TASK_STATE_RUNNING,
    ClusterSpec,
    Node,
    Service,
    Task,
)

from orchestrator.wording.objects import name_of
from orchestrator.wording.words import size

# The `defaults_level` that brought each default.
_CLONE_REMOVAL = 8
_GARBAGE_LIMITS = _MEMORY_RESERVE = 9
_READ_BACK = _ALL_DEFAULTS = 10


@dataclass(frozen=True)
class Inventory:
    """What the swarm has. It may lack the parts that `gains_reserve` and `gains_read_back` say are not needed."""

    spec: ClusterSpec
    has_teams: bool = False
    nodes: Sequence[Node] = ()
    services: Sequence[Service] = ()
    tasks: Sequence[Task] = ()
    backed_up: Mapping[str, int | None] = field(default_factory=dict)  # the bytes of volumes by name; None: unknown


def gains_reserve(spec: ClusterSpec) -> bool:
    """Whether the tasks matter."""
    return spec.defaults_level < _MEMORY_RESERVE


def gains_read_back(spec: ClusterSpec) -> bool:
    """Whether the volumes with backups matter."""
    return spec.defaults_level < _READ_BACK and not spec.HasField("backup_read_back")


def coming_changes(swarm: Inventory) -> list[str]:
    """A few sentences for each change."""
    parts = _data, _cleanup, _reserve, _read_back, _backup_images, _settings
    return [*_defaults(swarm.spec), *(change for part in parts for change in part(swarm))]


def _defaults(spec: ClusterSpec) -> Iterator[str]:
    if spec.defaults_level < _ALL_DEFAULTS:
        first = max(_CLONE_REMOVAL, spec.defaults_level + 1)
        levels = f"level {first}" if first == _ALL_DEFAULTS else f"levels {first} to {_ALL_DEFAULTS}"
        yield f"It gets the defaults of feature {levels}. CHANGELOG.md lists them, and the steps that some of them need."


def _data(swarm: Inventory) -> Iterator[str]:
    services = [each.spec for each in swarm.services if not (is_fresh_service(each.spec) or is_job(each.spec))]
    if services:
        yield (
            "A task continues with the files that the one before it wrote to an image's VOLUME or another anonymous volume. "
            'Such a service stops first in updates. CHANGELOG.md has all "Steps for your data".'
        )
    replicated = (spec for spec in services if spec.mode.HasField("replicated"))
    if writers := sorted(spec.name for spec in replicated if written_paths(spec)):
        yield (
            f"A replica of {some_of(writers)} that has written to its directory on a local disk stays on that host, "
            f"and waits if the host is lost or drained. The service's label {FRESH_LABEL}=true prevents that."
        )
    up = (node for node in swarm.nodes if node.status.state == NODE_STATE_READY)
    if drained := sorted(name_of(node) for node in up if node.spec.availability == AVAILABILITY_DRAIN):
        yield (
            f"Volumes move away from drained nodes, also unused ones. To keep them on {some_of(drained)}, "
            "first run `swarmctl node update --availability pause NODE`."
        )


def _cleanup(swarm: Inventory) -> Iterator[str]:
    spec = swarm.spec
    when = f"From {at} on" if (at := spec.labels.get(CLEANUP_LABEL)) else f"After {CLEANUP_DELAY / 86400:.0f} days"
    if spec.defaults_level < _GARBAGE_LIMITS:
        yield f"{when}, old images, tags and the logs of exited tasks are removed beyond their limits of number and age."
    if spec.defaults_level < _CLONE_REMOVAL and any(map(_is_of_clone, swarm.services)):
        yield f"{when}, a clone is removed with its data if its node's disk runs short."


def _reserve(swarm: Inventory) -> Iterator[str]:
    if not gains_reserve(swarm.spec):
        return
    counted = (service for service in swarm.services if not _is_of_clone(service))  # as the scheduler counts
    wanted = {service.id: service.spec.task.reservations.memory_bytes for service in counted}
    reserved = Counter[str]()
    for task in swarm.tasks:
        if max(task.desired_state, task.status.state) <= TASK_STATE_RUNNING:
            reserved[task.node_id] += wanted.get(task.service_id, 0)
    overbooked = [
        f"{name_of(node)} ({size(reserved[node.id])} of {size(room)})"
        for node in sorted(swarm.nodes, key=name_of)
        if reserved[node.id] > (room := (total := node.description.resources.memory_bytes) - reserve_of(total))
    ]
    if overbooked:
        yield (
            f"Each host keeps some memory for itself, and tasks reserve more than the rest on {some_of(overbooked)}. "
            "These tasks and their replacements keep running there, but further tasks do not fit."
        )


def _read_back(swarm: Inventory) -> Iterator[str]:
    subjects = [*sorted(swarm.backed_up), *(["the swarm's state"] if swarm.spec.backups.target else [])]
    if not gains_read_back(swarm.spec) or not subjects:
        return
    text = f"The backups of {some_of(subjects)} are downloaded once in 30 days, to find damage."
    if total := sum(filter(None, swarm.backed_up.values())):
        text += f" Expect about {size(total)} of traffic a month, plus the changes that older backups hold."
        if unknown := sorted(name for name, count in swarm.backed_up.items() if count is None):
            text += f" That leaves out {some_of(unknown)}, whose size is not known."
    yield f"{text} Your provider may charge for the traffic; `swarmctl swarm update --backup-read-back 0` turns it off."


def _backup_images(swarm: Inventory) -> Iterator[str]:
    plan = swarm.spec.backups
    if plan.target and not (plan.images or plan.without_images):
        yield (
            "The backups of the swarm's state include the own images that services use. "
            "After the upgrade, `swarmctl swarm update --no-backup-images` leaves them out."
        )


def _settings(swarm: Inventory) -> Iterator[str]:
    if not swarm.spec.HasField("safe_updates"):
        yield "Safe updates come on: services start new tasks first if that is safe, and roll back after a failure."
    if not swarm.spec.HasField("patch_layers"):
        yield "Patch layers come on: builds write only the changes of a large COPY."
    if swarm.spec.HasField("team_limits"):
        return
    if swarm.has_teams:
        yield (
            "The limits of teams stay off, because they would cut running tasks off from private networks. "
            "`swarmctl status` reports a problem until you decide."
        )
    else:
        yield "The limits of teams come on, for the teams that you create later."


def _is_of_clone(service: Service) -> bool:
    return CLONE_LABEL in service.spec.labels
