"""Feature levels, which let this release run beside the previous one during an upgrade.

Each release has one level. The swarm's level rises when all managers support the next one, and until then nothing may use
what only that level knows. A field states its level with the option `known_since` (`v1/options.proto`).
A new kind of value in a released field has an entry in `_NEW_VALUES`.
"""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from google.protobuf import any_pb2
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.timestamp_pb2 import Timestamp

from swarm.basics.errors import FailedPrecondition
from swarm.basics.packing import unpacked
from swarm.v1 import types_pb2
from swarm.v1.options_pb2 import known_since
lazy from swarm.specs.templates import has_mount_templates

OLDEST = 11  # of the previous release, which is the only one that may run beside this one
SUPPORTED = 12  # the highest level that this program reads and writes

GRPC_CHECKS = 12  # from this level on, nodes run checks with a grpc:// URL
# By field: what the new values have, a test for them, and their level.
_NEW_VALUES: Mapping[str, tuple[str, Callable[[Any], bool], int]] = {
    "swarm.v1.HealthConfig.url": ("grpc://", lambda url: url.startswith("grpc://"), GRPC_CHECKS),
    "swarm.v1.ContainerSpec.mounts": (
        "placeholders outside the source",
        lambda mounts: has_mount_templates(mounts),  # noqa: PLW0108 - keeps the import lazy
        12,
    ),
}

# Labels of the swarm, because the managers of every release store those. `swarm upgrade` sets them.
UPGRADE_LABEL = "swarm.upgrade"  # the version that the swarm is upgraded to; the level does not rise while it is set
HEARTBEAT_LABEL = "swarm.upgrade.heartbeat"  # while hosts restart: the heartbeat period to restore, such as `0ms`
# A snapshot restore on a new host sets it, and `swarm resume` removes it.
RESTORED_LABEL = "swarm.restored"
# The time at which the limits of garbage begin in a swarm that had none. The leader removes the label at that time.
CLEANUP_LABEL = "swarm.upgrade.cleanup"
CLEANUP_DELAY = 7 * 24 * 3600.0  # seconds

FINISH_UPGRADE = "upgrade every manager, run `swarmctl swarm upgrade --finish`, and repeat"  # advice in refusals


def delays_cleanup(cluster: types_pb2.Cluster | None) -> bool:
    """Whether old images and the clones on short disks still stay, because an upgrade has only just brought their limits."""
    return cluster is not None and CLEANUP_LABEL in cluster.spec.labels


def cleanup_begins_at(cluster: types_pb2.Cluster) -> float:
    """The time in `CLEANUP_LABEL`. 0 without the label, and infinity if its value is no time."""
    if not delays_cleanup(cluster):
        return 0.0
    begins_at = Timestamp()
    try:
        begins_at.FromJsonString(cluster.spec.labels[CLEANUP_LABEL])
    except ValueError:
        return math.inf
    return float(begins_at.seconds)


class Need(NamedTuple):
    """A feature level, and the field that needs it, for example `spec.ports.host_ip`."""

    level: int = 0  # 0: every supported release knows the message
    field: str = ""


def needed_level(message: Message) -> Need:
    """The lowest level at which managers and nodes know all fields and values in `message`."""
    if isinstance(message, any_pb2.Any) and message.type_url.endswith("Spec"):  # of a generic object
        with suppress(DecodeError):  # the call's handler refuses it
            message = unpacked(message) or message
    need = Need()
    for field, value in message.ListFields():
        found = Need(_since(message.DESCRIPTOR, field.name), field.name)
        if new := _NEW_VALUES.get(field.full_name):
            what, is_new, level = new
            if is_new(value):
                found = Need(level, f"{field.name} with {what}")
        for part in _parts(field, value):
            inner = needed_level(part)
            if inner.level > found.level:
                found = Need(inner.level, f"{field.name}.{inner.field}")
        if found.level > need.level:
            need = found
    return need


def check_managers(message: Message, level: int) -> None:
    """Raises FailedPrecondition if some managers of a swarm at `level` would drop a field of `message`."""
    need = needed_level(message)
    if need.level > level:
        raise FailedPrecondition(
            f"{need.field} cannot be used yet: it needs feature level {need.level}, and the swarm is at {level}; "
            f"{FINISH_UPGRADE}"
        )


def _parts(field: FieldDescriptor, value: Any) -> list[Message]:
    """The messages in a field. Our maps contain none."""
    if field.message_type is None or field.message_type.GetOptions().map_entry:
        return []
    return [value] if isinstance(value, Message) else list(value)


@cache
def _since(message: Any, name: str) -> int:
    options: Any = message.fields_by_name[name].GetOptions()
    return int(options.Extensions[known_since])
