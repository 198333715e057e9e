"""Applies an update from one of Docker's clients to a service's spec, so that only what the client has changed changes. Pure.

A client sends a whole spec. That lacks the settings which Docker has no names for, and may have the defaults which `inspect`
has added. So each field is compared with what a client would send that reads the spec and changes nothing. If they are the
same, the stored field stays. Any needless difference in the spec of tasks would replace them, and run jobs again.
"""

import json
from collections.abc import Iterable
from operator import attrgetter

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from swarm.basics.names import CLONE_LABEL, GAPS_LABEL
from swarm.specs.comparison import IMAGE, changed_settings
from swarm.specs.containers.file_paths import files_of
from swarm.specs.https.guards import prefix_of
from swarm.specs.https.routes import route_secrets
from swarm.specs.networking.ports import as_entries, each_port, port_key
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.loose import Loose, copied, parse, taken
from orchestrator.docker.parts import Json
from orchestrator.docker.service_spec import (
    read_spec,
    shown_spec,
    with_current_replicas,
    with_defaults,
    with_policies,
)

# Docker's command line sorts these lists.
_SORTED = (
    "ports",
    "task.networks",
    *(f"task.container.{name}" for name in ("env", "mounts", "secrets", "configs", "ulimits", "hosts")),
    *(f"task.container.capabilities_{name}" for name in ("add", "drop")),
)
# Clients see each item of these lists, but not all of its fields.
_OBJECT_LISTS = ("networks", "mounts", "secrets", "configs", "generic")
_ADDED_LABELS = (GAPS_LABEL, CLONE_LABEL)  # `swarmctl stack deploy` adds these to what the files say
_TMPFS_OPTIONS = ("tmpfs_uid", "tmpfs_gid", "tmpfs_exec", "tmpfs_atime")


def updated_spec(
    document: Loose, summary: ServiceSummary, networks: Iterable[types.Network], api: tuple[int, int]
) -> types.ServiceSpec:
    """The service's spec after a client with this version of the API has sent this document. Raises InvalidArgument.

    `networks` are at least those of the service."""
    spec, before = read_spec(document), summary.service.spec
    ids = {each.spec.name: each.id for each in networks}
    for attachment in spec.task.networks:  # `docker stack deploy` sends names
        attachment.network = ids.get(attachment.network, attachment.network)
    has_read = bool(taken(copied(document), "TaskTemplate.Runtime"))  # a spec that is made from a file lacks this
    if not has_read:
        spec.labels.update({key: before.labels[key] for key in _ADDED_LABELS if key in before.labels})
    unchanged = _as_sent_back(spec, summary, has_read=has_read)
    sent = spec.task.container
    adds_tag = bool(sent.image_digest) and sent.image == f"{before.task.container.image}:latest"
    if adds_tag:  # Docker's command line does that by itself
        sent.image = unchanged.task.container.image
    _restore_dropped(sent, unchanged.task.container, api)
    _restore_order(spec, unchanged)
    names_platforms = bool(spec.task.placement.platforms)
    is_image_as_read = IMAGE not in changed_settings(spec, unchanged)
    _keep_unchanged(spec, unchanged, before)
    _keep_routes(spec, unchanged, before)
    if not (is_image_as_read or (adds_tag and spec.task == before.task)):
        spec.hides_platforms = not names_platforms
    _drop_superseded(spec, before)
    _keep_options_of_ports(spec, before)
    _keep_options_of_items(spec, before)
    return spec


def _as_sent_back(sent: types.ServiceSpec, summary: ServiceSummary, *, has_read: bool) -> types.ServiceSpec:
    """What the client would have sent if it had changed nothing.

    A request does not say whether its client has read the spec with the defaults. It has if it sends most of them back."""
    shown = shown_spec(with_current_replicas(summary))
    plain = _read_shown(with_policies(shown))
    if not has_read:
        return plain
    complete = _read_shown(with_defaults(shown, summary))
    defaults = changed_settings(plain, complete)
    sent_back = defaults - changed_settings(sent, complete)
    return complete if 2 * len(sent_back) > len(defaults) else plain


def _read_shown(shown: Json) -> types.ServiceSpec:
    return read_spec(parse(json.dumps(shown).encode()))


def _restore_dropped(sent: types.ContainerSpec, read: types.ContainerSpec, api: tuple[int, int]) -> None:
    """Restores what the API shows, but the client cannot send: it is too old, or Docker's files and flags lack the setting."""
    if api < (1, 44) and read.no_new_privileges:
        sent.no_new_privileges = True
    if api < (1, 44) and read.health.HasField("start_interval") and not sent.health.HasField("start_interval"):
        sent.health.start_interval.CopyFrom(read.health.start_interval)
    mounts = {(each.type, each.source, each.target): each for each in read.mounts}
    for mount in sent.mounts:
        old = mounts.get((mount.type, mount.source, mount.target), types.Mount())
        mount.create_source |= old.create_source
        if api < (1, 45) and old.volume.subpath and not mount.volume.subpath:
            mount.volume.subpath = old.volume.subpath
        if not any(attrgetter(*_TMPFS_OPTIONS)(mount)):
            mount.MergeFrom(types.Mount(**{name: getattr(old, name) for name in _TMPFS_OPTIONS}))


def _restore_order(spec: types.ServiceSpec, unchanged: types.ServiceSpec) -> None:
    aliases = {each.network: each.aliases for each in unchanged.task.networks}
    lists = [(each.aliases, aliases.get(each.network, ())) for each in spec.task.networks]
    for sent, read in (*lists, *((attrgetter(path)(spec), attrgetter(path)(unchanged)) for path in _SORTED)):
        if sent != read and sorted(map(str, sent)) == sorted(map(str, read)):
            del sent[:]
            sent.extend(read)


def _keep_unchanged(new: Message, unchanged: Message, before: Message) -> None:
    """Takes each field from `before` that is the same in `new` and `unchanged`."""
    sent, read, kept = ({field.name: value for field, value in one.ListFields()} for one in (new, unchanged, before))
    for name in {*sent, *read, *kept}:
        part = sent.get(name, read.get(name))
        if sent.get(name) == read.get(name):
            new.ClearField(name)
            if name in kept:
                new.MergeFrom(type(new)(**{name: kept[name]}))
        elif isinstance(part, Message) and not isinstance(part, Duration):
            # If the client has removed the last field that it knows, those that it does not know still stay.
            rest = sent.get(name, type(part)())
            _keep_unchanged(rest, getattr(unchanged, name), getattr(before, name))
            if name not in sent and rest.ByteSize():
                getattr(new, name).CopyFrom(rest)
        elif name in _OBJECT_LISTS:
            for item in sent.get(name, ()):
                for as_read, as_stored in zip(read.get(name, ()), kept.get(name, ()), strict=False):
                    if item == as_read:
                        item.CopyFrom(as_stored)
                        break


def _keep_routes(spec: types.ServiceSpec, unchanged: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Keeps the routes that came from no label, which clients do not see. A label for the same path replaces such a route."""
    named = set(map(prefix_of, spec.routes))
    spec.routes.extend(route for route in before.routes if not route.label and prefix_of(route) not in named)
    versions = {secret.name: secret.id for secret in route_secrets(before.routes)}
    for secret in route_secrets(route for route in spec.routes if route in unchanged.routes):
        secret.id = secret.id or versions.get(secret.name, "")  # another route changed


def _drop_superseded(spec: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Drops the settings that the client cannot see, if they belong to one that it has replaced or removed."""
    task, old = spec.task, before.task.container
    if task.container.image_digest != old.image_digest and spec.hides_platforms and task.placement.platforms:
        del task.placement.platforms[:]
    if task.container.health.url and task.container.health.test != old.health.test:
        task.container.health.ClearField("url")
    if task.limits.HasField("swap_bytes") and not task.limits.memory_bytes:
        task.limits.ClearField("swap_bytes")


def _keep_options_of_ports(spec: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Keeps each unchanged port as it is stored, and the address of each changed one. Clients do not see addresses."""
    if spec.ports == before.ports:
        return
    stored = {_as_seen(port): port for port in each_port(before.ports)}
    addresses = {port_key(port): port.host_ip for port in stored.values()}
    ports = list(each_port(spec.ports))
    for port in ports:
        port.host_ip = addresses.get(port_key(port), "")
    del spec.ports[:]
    spec.ports.extend(as_entries([stored.get(_as_seen(port), port) for port in ports]))


def _as_seen(port: types.PortConfig) -> tuple[object, ...]:
    return port.name, port_key(port), port.target_port, port.mode == types.PUBLISH_MODE_HOST


def _keep_options_of_items(spec: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Copies our own options of networks, mounts and files from the earlier spec.

    Docker has no names for them, so a client that changes an item would drop them."""
    networks = {each.network: each for each in before.task.networks}
    for attachment in spec.task.networks:
        old = networks.get(attachment.network, types.NetworkAttachmentConfig())
        attachment.virtual_ip, attachment.task_aliases[:] = old.virtual_ip, old.task_aliases
        attachment.host_aliases.update(old.host_aliases)
        del attachment.port_mappings[:]
        attachment.port_mappings.extend(old.port_mappings)
    volumes = {(each.type, each.source, each.target): each.volume for each in before.task.container.mounts}
    for mount in spec.task.container.mounts:
        options = volumes.get((mount.type, mount.source, mount.target), types.VolumeOptions())
        if options.shared_as or options.mode or options.create_subpath:
            mount.volume.shared_as, mount.volume.mode = options.shared_as, options.mode
            mount.volume.subpath = mount.volume.subpath or options.subpath
            mount.volume.create_subpath = options.create_subpath
    compressed = {file.id for _, file in files_of(before.task.container) if file.gzip}
    for _, file in files_of(spec.task.container):
        file.gzip = file.id in compressed
