"""Service specs between the swarm's messages and Docker's JSON.

Clients read a spec, change a part, and send all of it back. So one table serves both directions. If a request wants
something that the swarm cannot do, it is refused. Ignoring it would surprise users.
"""

import copy
import json
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.file_paths import files_of
from swarm.specs.containers.secret_variables import bind_secrets
from swarm.specs.https.closed import is_closed
from swarm.specs.https.guards import prefix_of
from swarm.specs.https.routes import route_labels, route_secrets, take_labels
from swarm.specs.networking.ports import port_key
from swarm.specs.scheduling.constraints import check_key
from swarm.specs.scheduling.modes import mode_name
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.loose import Loose, copied, keys_in, parse, put, taken
from orchestrator.docker.parts import CONTAINER_SPEC, NETWORKS, WITHOUT_EFFECT, Json, is_set, parsing, refuse_unknown
from orchestrator.docker.table import FIELDS, MODES, SECOND, UPDATE_DEFAULTS, assign

_TRANSLATED = tuple(field for field in FIELDS if field.path)
_BY_PATH = {field.path: field for field in _TRANSLATED}
_POSITIONS = {path: position for position, path in enumerate(_BY_PATH)}
_WITH_KEYS = [(field.json.rpartition(".")[2].lower(), field) for field in _TRANSLATED]
_PARENTS = {path[:end] for path in _BY_PATH for end, letter in enumerate(path) if letter == "."}


def shown_spec(spec: types.ServiceSpec) -> Json:
    found: Json = {"Labels": {}, "TaskTemplate": _blank_task()}
    values = _set_values(spec)
    for path in sorted(values, key=_POSITIONS.__getitem__):
        if not (spec.hides_platforms and path == "task.placement.platforms"):
            put(found, _BY_PATH[path].json, _BY_PATH[path].codec.show(values[path]))
    for path in WITHOUT_EFFECT.keys() & spec.without_effect:
        put(found, path, WITHOUT_EFFECT[path])
    found["Labels"] = {**found["Labels"], **route_labels(spec)}
    container = spec.task.container
    image = container.image
    if container.image_digest and "@" not in image:
        # Docker's command line adds the tag and the platforms. Other clients add neither, and compare what they sent.
        tag = "" if spec.hides_platforms or ":" in image.rpartition("/")[2] else ":latest"
        image = f"{image}{tag}@{container.image_digest}"
    found["TaskTemplate"]["ContainerSpec"]["Image"] = image
    if "RestartPolicy" in found["TaskTemplate"]:
        found["TaskTemplate"]["RestartPolicy"].setdefault("MaxAttempts", 0)
    found["Mode"] = _mode(spec)
    found.setdefault("EndpointSpec", {}).setdefault("Mode", "vip")
    for key, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        if config.ByteSize():
            found.setdefault(key, {})["Parallelism"] = 0 if config.all_at_once else config.parallelism or 1
            found[key].setdefault("MaxFailureRatio", 0)
    return found


def _set_values(message: Message, prefix: str = "") -> dict[str, Any]:
    """The translated fields that are set, by their paths. Most fields are not, so this looks at no other."""
    found = {}
    for field, value in message.ListFields():
        path = prefix + field.name
        if path in _BY_PATH:
            found[path] = value
        if path in _PARENTS:
            found |= _set_values(value, f"{path}.")
    return found


def _blank_task() -> Json:
    """What Docker shows of a service without settings. Templates fail at an object that is missing."""
    privileges = {"CredentialSpec": None, "SELinuxContext": None, "NoNewPrivileges": False}
    return {
        "ContainerSpec": {"Init": False, "Privileges": privileges, "DNSConfig": {}, "Isolation": "default"},
        "Resources": {"Limits": {}, "Reservations": {}},
        "Placement": {},
        "ForceUpdate": 0,
        "Runtime": "container",
    }


def with_current_replicas(summary: ServiceSummary) -> types.ServiceSpec:
    """The service's spec with the number of replicas that autoscaling chose.

    Docker's clients wait until exactly the replicas of the spec run."""
    spec = summary.service.spec
    if 0 < spec.mode.replicated.replicas < summary.desired:
        spec = copy.deepcopy(spec)
        spec.mode.replicated.replicas = summary.desired
    return spec


def read_spec(document: Loose) -> types.ServiceSpec:
    """Reads Docker's document for a service. Raises InvalidArgument for what the swarm cannot do."""
    with parsing("the service"):
        rest, spec, keys = copied(document), types.ServiceSpec(), keys_in(document)
    for field in (field for key, field in _WITH_KEYS if key in keys):  # most are missing
        with parsing(field.json):
            value = taken(rest, field.json)
            if is_set(value):
                assign(spec, field.path, field.codec.read(value))
    for path, harmless in WITHOUT_EFFECT.items():
        with parsing(path):
            value = taken(rest, path)
        if value == harmless:
            spec.without_effect.append(path)
        else:
            refuse_unknown({path: value})
    with parsing(f"{CONTAINER_SPEC}.Image"):
        image, _, digest = (taken(rest, f"{CONTAINER_SPEC}.Image") or "").partition("@")
        spec.task.container.image = image if not digest or ":" in image.rpartition("/")[2] else f"{image}@{digest}"
        spec.task.container.image_digest = digest
    with parsing("Mode"):
        _read_mode(spec, taken(rest, "Mode") or Loose(Replicated=Loose()))
    with parsing("Networks"):  # its place in older API versions
        spec.task.networks.extend(NETWORKS.read(taken(rest, "Networks") or ()))
    for key, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        with parsing(f"{key}.Parallelism"):
            parallelism = taken(rest, f"{key}.Parallelism")
            if parallelism is not None:
                config.parallelism, config.all_at_once = parallelism, parallelism == 0
    for key in ("version", "registryAuthFrom", "rollback", "authconfig"):  # dockerode repeats its options in the body
        rest.pop(key)
    refuse_unknown(rest)
    take_labels(spec)
    bind_secrets(spec.task.container, spec.task.container.env)
    return spec


def as_sent_back(spec: types.ServiceSpec) -> types.ServiceSpec:
    """The spec in a client's request if the client reads the spec and changes nothing."""
    return read_spec(parse(json.dumps(shown_spec(spec)).encode()))


def keep_unchanged(new: Message, unchanged: Message, before: Message) -> None:
    """Takes each field from `before` that is the same in `new` and `unchanged`. So settings that Docker does not
    know, or writes in another way, stay as they are."""
    sent, read, kept = ({field.name: value for field, value in one.ListFields()} for one in (new, unchanged, before))
    for name in {*sent, *read, *kept}:
        if sent.get(name) == read.get(name):
            new.ClearField(name)
            if name in kept:
                new.MergeFrom(type(new)(**{name: kept[name]}))
        elif isinstance(sent.get(name), Message):
            keep_unchanged(getattr(new, name), getattr(unchanged, name), getattr(before, name))


def with_defaults(spec: Json) -> Json:
    """Adds Docker's defaults for settings that are not set."""
    found: Json = copied(spec)
    task = found["TaskTemplate"]
    task["ContainerSpec"].setdefault("StopGracePeriod", 10 * SECOND)
    task.setdefault("RestartPolicy", {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0})
    for key in ("UpdateConfig", "RollbackConfig"):
        found[key] = {**UPDATE_DEFAULTS, **found.get(key, {})}
    return found


def _mode(spec: types.ServiceSpec) -> Json:
    name = mode_name(spec)
    kind = next(kind for kind, own in MODES.items() if own == name)
    if name == "replicated":
        return {kind: {"Replicas": spec.mode.replicated.replicas}}
    if name == "replicated-job":
        job = spec.mode.replicated_job
        return {
            kind: {
                "MaxConcurrent": job.max_concurrent or job.total_completions,
                "TotalCompletions": job.total_completions,
            }
        }
    return {kind: {}}


def _read_mode(spec: types.ServiceSpec, mode: Loose) -> None:
    given = [(kind, fields) for kind, fields in mode.items() if fields is not None]
    kinds = [kind for kind in MODES if [kind.lower()] == [name.lower() for name, _ in given]]
    if not kinds:
        raise InvalidArgument(f"write one of {', '.join(MODES)}")
    fields = given[0][1] or Loose()
    getattr(spec.mode, MODES[kinds[0]].replace("-", "_")).SetInParent()
    if kinds == ["Replicated"]:
        replicas = fields.pop("Replicas")
        spec.mode.replicated.replicas = 1 if replicas is None else replicas
    if kinds == ["ReplicatedJob"]:
        concurrent = fields.pop("MaxConcurrent") or 1
        spec.mode.replicated_job.max_concurrent = concurrent
        spec.mode.replicated_job.total_completions = fields.pop("TotalCompletions") or concurrent
    refuse_unknown(fields)


def ignored_settings(spec: types.ServiceSpec) -> Iterator[str]:
    """Warns of settings without effect. Some may be typos."""
    if f"{CONTAINER_SPEC}.OpenStdin" in spec.without_effect:
        yield "OpenStdin has no effect: services have no standard input"
    for key in spec.task.placement.spread:
        try:
            check_key(key)
        except InvalidArgument as error:
            yield f"a placement preference has no effect: {error}"
    for network in spec.task.networks:
        for key in sorted(network.driver_options):
            yield f'the network option "{key}" has no effect'


def updated_spec(spec: types.ServiceSpec, before: types.ServiceSpec) -> types.ServiceSpec:
    """Restores the fields that the client did not change. Any difference in the spec of tasks would replace them, and
    run jobs again."""
    unchanged = as_sent_back(before)
    sent = spec.task.container
    adds_tag = bool(sent.image_digest) and sent.image == f"{before.task.container.image}:latest"
    if adds_tag:  # Docker's command line does that by itself
        sent.image = unchanged.task.container.image
    mounts, read = spec.task.container.mounts, list(unchanged.task.container.mounts)
    if len(mounts) == len(read) and all(mount in read for mount in mounts):  # Docker's command line sorts them
        del mounts[:]
        mounts.extend(read)
    names_platforms = bool(spec.task.placement.platforms)
    keep_unchanged(spec, unchanged, before)
    named = set(map(prefix_of, spec.routes))  # clients do not see closed routes, and must not open them
    spec.routes.extend(route for route in before.routes if is_closed(route) and prefix_of(route) not in named)
    versions = {secret.name: secret.id for secret in route_secrets(before.routes)}
    for secret in route_secrets(route for route in spec.routes if route in unchanged.routes):
        secret.id = secret.id or versions.get(secret.name, "")  # another route changed
    spec.hides_platforms = before.hides_platforms if adds_tag and spec.task == before.task else not names_platforms
    is_new = spec.task.container.image_digest != before.task.container.image_digest
    if is_new and spec.hides_platforms and spec.task.placement.platforms:
        del spec.task.placement.platforms[:]  # they belong to the old image
    spec.docker_defaults |= spec.task != before.task
    _keep_options_of_items(spec, before)
    return spec


def _keep_options_of_items(spec: types.ServiceSpec, before: types.ServiceSpec) -> None:
    """Copies our own options of ports, networks, mounts and files from the earlier spec.

    Docker has no names for them, so a client that changes a list would drop them from its other items."""
    addresses = {port_key(port): port.host_ip for port in before.ports}
    for port in spec.ports:
        port.host_ip = addresses.get(port_key(port), "")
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
