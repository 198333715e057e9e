"""The options of volumes, which are those of Docker's `local` driver, and checks for volume mounts.

Without options, a volume is a directory on its node. With `type` and `device`, it is what `mount -t TYPE -o O DEVICE`
mounts: an NFS export, a tmpfs, or another directory of the node (`type=none,o=bind`). Any other driver is a plugin, which
checks its options itself.
"""

import re
from copy import deepcopy
from posixpath import normpath

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import FRESH_LABEL, INCOMPLETE, OWNER_LABEL, SINGLE_WRITER_LABEL, STACK_LABEL, is_volume_name
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.specs.scheduling.modes import most_replicas, replicas_of
from swarm.specs.storage.backups import check_plan
from swarm.specs.syntax.checks import check_labels, check_name, check_text, refuse
from swarm.v1 import types_pb2 as types

DRIVER = "local"
_OPTIONS = ("type", "o", "device")
MAX_ID = (1 << 31) - 1  # of a user or group, as in Docker
MAX_MODE = 0o7777
MAX_COPIES = 7
SHORTEST_PERIOD, DEFAULT_COPY_INTERVAL = 1.0, 60.0  # seconds between two copies
REPORT_INTERVAL = 120.0  # seconds between two reports of a copy that differ only in times; each costs a log entry
MAX_OPTION = 4000  # characters; the kernel accepts one page


def volume_mounts(task: types.TaskSpec) -> list[types.Mount]:
    """The task's mounts of named volumes. Their names may contain placeholders."""
    return [mount for mount in task.container.mounts if mount.type == types.MOUNT_TYPE_VOLUME and mount.source]


def without_new_declarations(after: types.TaskSpec, before: types.TaskSpec) -> types.TaskSpec:
    """Returns `after` without new declarations of volumes that the tasks use already."""
    mounts = list(zip(after.container.mounts, before.container.mounts, strict=False))
    if not any(mount.HasField("declared") and not old.HasField("declared") for mount, old in mounts):
        return after
    copy = deepcopy(after)
    for mount, (_, old) in zip(copy.container.mounts, mounts, strict=False):
        if not old.HasField("declared"):
            mount.ClearField("declared")
    return copy


def postpone_declarations(spec: types.ServiceSpec, stored: types.ServiceSpec) -> None:
    """Keeps the stored task spec if the new one differs only by new volume declarations.

    New declarations alone, as a move makes them, do not change a service. It gets them with the next change of its tasks."""
    if spec.task != stored.task and without_new_declarations(spec.task, stored.task) == stored.task:
        spec.task.CopyFrom(stored.task)


def is_driver_name(text: str) -> bool:
    return re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.:/-]{0,254}", text) is not None


def driver_name(plugin: str) -> str:
    """The name by which nodes report a plugin."""
    return plugin.removeprefix("docker.io/").removesuffix(":latest")


def plugin_of(spec: types.VolumeSpec) -> str:
    """The `driver_name` of the volume's plugin. Empty for a local volume."""
    return "" if spec.driver == DRIVER else driver_name(spec.driver)


def differences(wanted: types.VolumeSpec, existing: types.VolumeSpec) -> str:
    """Why an existing volume is not the one that a mount asks for. Empty if it is. Values may be passwords, so it has none.

    A mount without a driver or without options accepts any, unless it is of the stack that made the volume."""
    is_complete = STACK_LABEL in wanted.labels and wanted.labels[STACK_LABEL] == existing.labels.get(STACK_LABEL)
    if (plugin_of(wanted) or is_complete) and plugin_of(wanted) != plugin_of(existing):
        return f"the driver {plugin_of(existing) or DRIVER}, not {plugin_of(wanted) or DRIVER}"
    keys = {key for key, _ in set(wanted.options.items()) ^ set(existing.options.items())}
    return f"other options ({', '.join(sorted(keys))})" if keys and (wanted.options or is_complete) else ""


def bound_path(spec: types.VolumeSpec) -> str:
    """The directory of the host that a volume with `o=bind` mounts. Empty for other volumes."""
    is_bound = not plugin_of(spec) and not {"bind", "rbind"}.isdisjoint(spec.options.get("o", "").split(","))
    return spec.options.get("device", "") if is_bound else ""


def check_volume_spec(spec: types.VolumeSpec, prefix: str = "") -> None:  # noqa: C901
    """Checks driver, options and labels, but not the name. Raises InvalidArgument."""
    check_labels(f"{prefix}labels", spec.labels)
    if spec.driver not in ("", DRIVER):
        _check_plugin_volume(spec, prefix)
        return
    for key, value in spec.options.items():
        if key not in _OPTIONS:
            raise refuse(f"{prefix}options", f"{key!r} is not known; use one of {', '.join(_OPTIONS)}")
        check_text(f"{prefix}options.{key}", value, maximum=MAX_OPTION)
    for key in ("type", "device"):
        if spec.options and not spec.options.get(key):
            raise refuse(f"{prefix}options", f"{key} is missing, as in type=nfs,o=addr=10.0.0.9,device=:/export")
        if spec.options.get(key, "").startswith("-"):
            raise refuse(f"{prefix}options.{key}", f"{spec.options[key]!r} must not begin with '-'")

    _check_owner(spec, prefix)
    _check_copies(spec, prefix)
    if spec.HasField("backups"):
        if prefix:
            command = "swarmctl volume create --backup-to TARGET --backup-secret SECRET NAME"
            raise refuse(f"{prefix}backups", f"declare the volume: {command}")
        if spec.options:
            raise refuse("backups", "a volume with options stores its data elsewhere; back it up there")
        if is_cache(spec):
            raise _refusal_for_cache("backups", "--backup-to none")
        if spec.backups.images or spec.backups.without_images:
            raise refuse("backups.images", "only the backups of the swarm's state can include images")
        check_plan(spec.backups)


def _check_plugin_volume(spec: types.VolumeSpec, prefix: str) -> None:
    if not is_driver_name(plugin_of(spec)):
        raise refuse(
            f"{prefix}driver", f"{spec.driver[:80]!r} is not a driver; write {DRIVER}, or the name of a plugin"
        )
    check_labels(f"{prefix}options", spec.options)
    for key in ("copies", "backups"):
        if spec.HasField(key):
            raise refuse(f"{prefix}{key}", f"the plugin {spec.driver} stores this volume; make {key} in that storage")
    if OWNER_LABEL in spec.labels:
        raise refuse(f"{prefix}labels", f"{OWNER_LABEL} is not for volumes of plugins; use the plugin's options")


def owner_of(spec: types.VolumeSpec) -> tuple[int, int] | None:
    """The user and the group of a new volume. Without a group, it has the user's number."""
    found = re.fullmatch(r"([0-9]{1,10})(?::([0-9]{1,10}))?", spec.labels.get(OWNER_LABEL, ""))
    return (int(found[1]), int(found[2] or found[1])) if found else None


def _check_owner(spec: types.VolumeSpec, prefix: str) -> None:
    if OWNER_LABEL not in spec.labels:
        return
    if (owner := owner_of(spec)) is None or max(owner) > MAX_ID:
        text = spec.labels[OWNER_LABEL][:80]
        raise refuse(f"{prefix}labels", f"{OWNER_LABEL} is {text!r}; write UID or UID:GID in numbers, as 1000:1000")
    if spec.options:
        raise refuse(f"{prefix}labels", f"{OWNER_LABEL} is not for volumes with options; set the owner on their device")


def _check_copies(spec: types.VolumeSpec, prefix: str) -> None:
    copies = spec.copies
    if not spec.HasField("copies"):
        return
    if prefix:
        raise refuse(f"{prefix}copies", "declare the volume: swarmctl volume create --copies 1 NAME")
    if spec.options:
        raise refuse("copies", "a volume with options stores its data elsewhere; replicate it there")
    if is_cache(spec):
        raise _refusal_for_cache("copies", "--copies 0")
    if copies.count > MAX_COPIES:
        raise refuse("copies.count", f"{copies.count} is too many; at most {MAX_COPIES} are allowed")
    if copies.HasField("every") and seconds_of(copies.every) < SHORTEST_PERIOD:
        raise refuse("copies.every", f"the shortest time between two copies is {SHORTEST_PERIOD:g}s")
    if copies.HasField("failover") and seconds_of(copies.failover) < 0:
        raise refuse("copies.failover", "it must not be negative")
    if copies.after and not copies.before:
        raise refuse("copies.after", "it needs a command before the copy, too")
    for key in ("before", "after"):
        check_text(f"copies.{key}", getattr(copies, key), maximum=MAX_OPTION)


def _refusal_for_cache(key: str, flag: str) -> InvalidArgument:
    return refuse(
        key,
        f"the label {FRESH_LABEL}=true marks a cache, which needs no {key}; remove the label, or the {key} ({flag})",
    )


def failover_warning(copies: types.VolumeCopies) -> str:
    """Says that the failover time is shorter than a failover can be. Empty if it is not."""
    if copies.HasField("failover") and seconds_of(copies.failover) < TAKEOVER_DELAY:
        return f"a failover takes at least {TAKEOVER_DELAY:.0f}s, because the lost node must first stop its tasks"
    return ""


def check_volume_mount(field: str, mount: types.Mount) -> None:
    """Checks the volume options of a mount. Raises InvalidArgument."""
    if mount.source and not is_volume_name(mount.source):
        raise refuse(
            f"{field}.source", f"{mount.source!r} is not a volume name: two or more letters, digits, '_', '.', '-'"
        )
    subpath = mount.volume.subpath
    check_text(f"{field}.volume.subpath", subpath)
    if subpath and (subpath.startswith("/") or ".." in subpath.split("/")):
        raise refuse(f"{field}.volume.subpath", f"{subpath!r} must be a path inside the volume")
    if mount.volume.create_subpath and not subpath:
        raise refuse(f"{field}.volume.create_subpath", "needs a subpath")
    if mount.volume.mode > MAX_MODE:
        raise refuse(f"{field}.volume.mode", f"{mount.volume.mode:o} is not a file mode; give at most 7777 (octal)")
    if mount.volume.mode and plugin_of(mount.volume.spec):
        raise refuse(f"{field}.volume.mode", "is not for volumes of plugins; use the plugin's options")
    if mount.volume.shared_as:
        check_name(f"{field}.volume.shared_as", mount.volume.shared_as, dots=True)
        if mount.source:
            raise refuse(f"{field}.volume.shared_as", "is for anonymous volumes; leave out the source")
    check_volume_spec(mount.volume.spec, f"{field}.volume.spec.")


def has_primary(volume: types.Volume) -> bool:
    """Whether all tasks use the contents of one node: the volume has copies or backups, or has been moved.

    If that is true and `volume.home` is empty, no task has used the volume yet."""
    return bool(volume.home.node_id or volume.spec.copies.count or volume.spec.backups.target)


def has_contents(node: types.Node, volume: types.Volume) -> bool:
    """Whether the node reports the current generation's contents, and not just a copy of them."""
    return any(
        (held.name, held.HasField("contents_at")) == (volume.spec.name, False)
        and held.volume_id in ("", volume.id)
        and held.generation >= volume.home.generation
        for held in node.description.volumes
    )


def has_lost(primary: types.Node | None, volume: types.Volume) -> bool:
    """Whether the volume's primary node is removed or down, or no longer has the contents, as after a change of its disk."""
    if primary is None or primary.status.state == types.NODE_STATE_DOWN:
        return True
    description = primary.description
    if any(each.kind == INCOMPLETE for each in description.problems):  # so its silence about this volume says nothing
        return volume.home.filled and volume.spec.name in description.missing_volumes
    return volume.home.filled and not has_contents(primary, volume)


def copy_holders(volume: types.Volume) -> set[str]:
    """The ids of the nodes whose copy the volume needs. The copy of a new primary node is about to become the volume."""
    primary = volume.home
    return {
        primary.node_id,
        primary.next_node_id,
        primary.promoted_node_id,
        *(copy.node_id for copy in volume.copies),
    } - {""}


def leaves_files(task: types.TaskSpec) -> bool:
    """Whether tasks may leave files on their node. These need not be data, as in a cache."""
    return any(mount.type != types.MOUNT_TYPE_TMPFS for mount in task.container.mounts)


def asks_to_spread(spec: types.ServiceSpec) -> bool:
    """Whether the service's settings put its replicas on several nodes, each with its own volumes."""
    placement, replicas = spec.task.placement, most_replicas(spec) or replicas_of(spec) or 0
    has_host_port = any(port.mode == types.PUBLISH_MODE_HOST and port.published_port for port in spec.ports)
    return replicas > (1 if placement.spread or has_host_port else placement.max_replicas_per_node or replicas)


def is_directory(*specs: types.VolumeSpec) -> bool:
    """Whether a volume is a directory of its node. Those with options or a plugin are the same on all nodes.

    `specs`: those of the mount and of the volume's declaration."""
    return not any(spec.options or plugin_of(spec) for spec in specs)


def binds(*specs: types.VolumeSpec) -> bool:
    """Whether tasks wait for the node that has the volume. Caches do not."""
    return is_directory(*specs) and not is_cache(*specs)


def is_single_writer(*specs: types.VolumeSpec) -> bool:
    """Whether the volume refuses a second container that may write to it."""
    return any(_says(spec, SINGLE_WRITER_LABEL) for spec in specs)


def is_cache(*specs: types.VolumeSpec) -> bool:
    """Whether an empty volume will do in place of this one."""
    return any(_says(spec, FRESH_LABEL) for spec in specs)


def is_cache_path(target: str) -> bool:
    """Whether a path of a container is `/var/cache` or another directory of caches, or lies in one."""
    return not {"cache", ".cache"}.isdisjoint(normpath(target).split("/"))


def is_fresh_service(spec: types.ServiceSpec) -> bool:
    """Whether its tasks may start without what earlier ones wrote outside of named volumes."""
    return _says(spec, FRESH_LABEL)


def _says(spec: types.VolumeSpec | types.ServiceSpec, label: str) -> bool:
    return spec.labels.get(label, "").lower() in ("true", "yes", "1")
