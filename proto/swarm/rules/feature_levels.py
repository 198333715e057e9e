"""The feature level that managers and nodes need for a message, from the options of its fields (`v1/options.proto`)."""

from __future__ import annotations

import math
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

OLDEST = 10  # of the previous release, which is the only one that may run beside this one
SUPPORTED = 11  # the highest level that this program reads and writes

FIRST = 1
OWN_IMAGES = 5  # managers publish images, and nodes send them to each other
TUNNEL_ECHO = 5  # agents answer the probes that other agents send through the tunnels
DATA_PATH = 5  # agents send tunnel packets to `NodePeer.data_path_address`
IPV6_PORTS = 5  # `PortConfig.host_ip` may be an IPv6 address
FIREWALL = 5  # agents apply `ClusterSpec.firewall`
ENCRYPTED_NETWORKS = 5  # older managers store the option `encrypted`, and ignore it
CREATES_BIND_SOURCES = 4  # `Mount.create_source`
STACK_RELEASES = 6  # managers store the releases of stacks, and carry them out
CLONES = 7  # managers clone, rehearse and expire stacks, and agents clone volumes
REQUESTS = 8  # stacks have a release policy, and a history of requests
YIELDING_CLONES = 8  # agents clone at one instant; as defaults: clones raise no alerts, and go if a disk fills
USER_LOGINS = 6  # managers store users, and let them log in
VOLUME_OWNERS = 6  # older agents store the label `swarm.owner`, and ignore it
MORE_PLACEHOLDERS = 6  # older agents reject a task with one of `names.OWN_PLACEHOLDERS`
PLUGINS = 6  # older managers would take the volume of a plugin for a local one
TAKES_ROUTES = 6  # managers move a route to another service in one transaction
CDI_DEVICES = 7  # generic resources of a kind such as `nvidia.com/gpu`
POD_LIFECYCLE = 7  # the phases of hooks, and the settings in `specs.manifests`
PODS = 7  # `Task.partner_id`, `Task.sidecars`, `Task.pod_id`, `ServiceSpec.ordered` and `shares_task_id`
AUTOSCALING = 7  # `ServiceSpec.autoscale`
DEPLOYMENT_HINTS = 7  # `retries_steps` and `for_deployment`: older managers refuse unknown fields from members
STOP_RULE = 8  # as a default: updates and drains stop no serving task while other replicas are down
IGNORED_FILE_TIMES = 8  # as a default: `BuildOptions.ignore_times`
WHOLE_CHECKOUTS = 8  # as a default: sources fetch submodules and the files of Git LFS
DATA_UPGRADES = 8  # `Task.upgrade`, `Task.hostname` and `ReleasedService.role`
LIMITED_GARBAGE = 9  # as defaults: old images and logs go by number and age, and a near limit is a problem
RELEASE_RULES = 9  # requests store their state; as defaults: see the five rules in the reference on releases
KEPT_REPLICAS = 9  # as a default: a deployment keeps a replica count that its files do not state
COPY_SETS = 9  # `Volume.copy_set` and `rewind`; as a default: the volumes of a set are promoted at one time
MEMORY_KILLS = 9  # as a default: repeated kills for memory are a problem, and not only a note
PRODUCTION_FIRST = 9  # as a default: one order of who loses on a full host, and a reserve of memory for the host
LIBRARY_RESTARTS = 9  # as a default: `swarmd` restarts after an update of its libraries
CHECKED_OPTIONS = 9  # as a default: a node refuses a volume that it has with other options
EXPECTED_PATHS = 9  # as a default: a task waits for a directory of the host that was removed after its first use
RESTARTS_IN_PLACE = 9  # as a default: a node restarts a crashed task while no leader is reachable
SAFE_PARALLELISM = 9  # as a default: a service keeps its safe updates if it sets their parallelism
BACKUP_SETS = 9  # volumes are backed up together, and stacks restored; as a default: a release backs up the state
ONE_LINE_CHECKS = 9  # as a default: a check on several lines is refused, because its lines would become one command
KEPT_FOR_ROLLBACKS = 9  # as a default: what an unfinished update or release may roll back to cannot be removed
RESTORE_QUESTION = 9  # as a default: `volume restore` asks before it leaves other volumes ahead
DOCKER_FILTERS = 9  # as a default: the filters `before` and `since` of `swarmctl ps` mean what they mean in Docker
DECLARATIONS = 10  # older managers and agents store the labels `swarm.quorum` and `swarm.singleton`, and ignore them
DRAINS_IN_TURN = (
    10  # as a default: slots with volumes of their own leave a drained node in turn, and rebalancing moves them
)
JOINED_COMMANDS = 10  # `DeployStackRequest.joined_commands`
COMPARISONS = 10  # agents compare copies, and moves wait for that; as a default: an overdue comparison is a problem
EXAMINED_SILENCE = 10  # as a default: managers call the ports of silent nodes, to find out why they are silent
WATCHED_WORKERS = 10  # as a default: an update watches tasks without a port or a check for longer
FAILED_REQUESTS = 10  # as defaults: a lasting share of failed requests is a problem, and so is an unknown state
READ_BACK = 10  # `BackupStatus.read_backs`, and agents check repositories; as a default: backups are read back
EXPECTED_TASKS = 10  # as defaults: a service without its expected tasks is a problem, and updates keep old tasks
OWN_CHANGES = 10  # `Service.edits`, so that waits and rollbacks tell one change from those of other users
SILENT_HOSTS = (
    10  # as defaults: writers of shared storage wait for a silent host, and lost jobs obey their restart policy
)

# Labels of the swarm, because the managers of every release store those. `swarm upgrade` sets them.
BUSYBOX_IMAGES = 8  # agents make the image of `doctor --full`
UPGRADE_LABEL = "swarm.upgrade"  # the version that the swarm is upgraded to; the level does not rise while it is set
HEARTBEAT_LABEL = "swarm.upgrade.heartbeat"  # while hosts restart: the heartbeat period to restore, such as `0ms`
# A snapshot restore on a new host sets it, and `swarm resume` removes it.
RESTORED_LABEL = "swarm.restored"
# The time at which the limits of garbage begin in a swarm that had none. The leader removes the label at that time.
CLEANUP_LABEL = "swarm.upgrade.cleanup"
CLEANUP_DELAY = 7 * 24 * 3600.0  # seconds

FINISH_UPGRADE = "upgrade every manager, run `swarmctl swarm upgrade --finish`, and repeat"  # advice in refusals


def has_defaults(cluster: types_pb2.Cluster | None, level: int) -> bool:
    return True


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
    """The lowest level at which managers and nodes know all fields that are set in `message`."""
    if isinstance(message, any_pb2.Any) and message.type_url.endswith("Spec"):  # of a generic object
        with suppress(DecodeError):  # the call's handler refuses it
            message = unpacked(message) or message
    need = Need()
    for field, value in message.ListFields():
        found = Need(_since(message.DESCRIPTOR, field.name), field.name)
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


def level_of_node(description: types_pb2.NodeDescription) -> int:
    return max(OLDEST, description.feature_level)


def _parts(field: FieldDescriptor, value: Any) -> list[Message]:
    """The messages in a field. Our maps contain none."""
    if field.message_type is None or field.message_type.GetOptions().map_entry:
        return []
    return [value] if isinstance(value, Message) else list(value)


@cache
def _since(message: Any, name: str) -> int:
    options: Any = message.fields_by_name[name].GetOptions()
    return int(options.Extensions[known_since])
