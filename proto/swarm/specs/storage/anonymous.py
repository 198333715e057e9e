"""Names the anonymous volumes that outlast their task, because it has written data there. Pure.

The name says whose volume it is, so neither nodes nor managers need a list of them. It contains the task that wrote first.
So if a slot has started empty elsewhere, its new volume has another name, and neither can replace the other.
"""

import hashlib
import re
from posixpath import normpath
from typing import NamedTuple

from swarm.basics.names import is_volume_name, superseded_volume
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job, most_replicas
from swarm.specs.storage.replicas import names_slot
from swarm.specs.storage.volumes import is_fresh_service
from swarm.v1.types_pb2 import AnonymousVolume, ServiceSpec, Task

SET_ASIDE_FOR = 7 * 86400.0  # seconds for which a node keeps a volume that is not passed on

_OF_IMAGE = "image"  # in place of a task, if the image ships files at the path
_NAME = re.compile(r".+\.(\d{1,20})\.anonymous-([0-9a-z]+)-[0-9a-f]{6}-([0-9a-z]+)(\.before-[0-9T-]+)?")


class AnonymousOwner(NamedTuple):
    service_id: str
    slot: int  # 0 in a global service
    has_image_files: bool  # then no task continues with it


def keeps_anonymous_volumes(spec: ServiceSpec) -> bool:
    """Whether what the service's tasks write to anonymous volumes outlasts them."""
    return not (is_job(spec) or spec.task.HasField("one_off") or is_fresh_service(spec))


def has_interchangeable_replicas(spec: ServiceSpec) -> bool:
    """Whether the service may have several replicas, is no quorum, and does not name its slot."""
    return most_replicas(spec) > 1 and quorum_of(spec) is None and not names_slot(spec)


def most_lasting(*writes: AnonymousVolume.Writes.ValueType) -> AnonymousVolume.Writes.ValueType:
    """What counts for a volume that has all these kinds of writes."""
    return min(writes)


def lasting_name(task: Task, target: str) -> str:
    """The name that a volume gets when `task` has written to it. It leaves room for `superseded_volume`."""
    return f"{_stem(task, target)}-{task.id[:8]}"


def set_aside_name(task: Task, target: str, at: float) -> str:
    """The name for a written volume that began with the image's files. `at`: seconds since the epoch."""
    return superseded_volume(f"{_stem(task, target)}-{_OF_IMAGE}", at)


def owner_of_anonymous(name: str) -> AnonymousOwner | None:
    """The service and the slot that a volume's name points to.

    None unless the name is one of this module, or of its superseded contents."""
    found = _NAME.fullmatch(name) if ".anonymous-" in name and is_volume_name(name) else None
    return AnonymousOwner(found[2], int(found[1]), found[3] == _OF_IMAGE) if found else None


def belongs_to(task: Task, name: str) -> bool:
    """Whether tasks of this slot may continue with the volume."""
    return owner_of_anonymous(name) == AnonymousOwner(task.service_id, task.slot, has_image_files=False)


def was_anonymous_at(name: str, target: str) -> bool:
    """Whether the volume began as an anonymous one at this path of a container."""
    owner = owner_of_anonymous(name)
    return owner is not None and f".anonymous-{owner.service_id}-{_digest(target)}-" in name


def _stem(task: Task, target: str) -> str:
    return f"{task.service_name[:40]}.{task.slot}.anonymous-{task.service_id}-{_digest(target)}"


def _digest(target: str) -> str:
    return hashlib.sha256(normpath(target).encode()).hexdigest()[:6]
