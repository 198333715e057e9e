"""Service specs between the swarm's messages and Docker's JSON.

Clients read a spec, change a part, and send all of it back. So one table serves both directions. If a request wants
something that the swarm cannot do, it is refused. Ignoring it would surprise users.
"""

import copy
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.secret_variables import bind_secrets
from swarm.specs.effective import effective_spec
from swarm.specs.https.routes import route_labels, take_labels
from swarm.specs.images.references import pin_to_digest, split_reference
from swarm.specs.scheduling.constraints import check_key
from swarm.specs.scheduling.modes import mode_name
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.loose import Loose, copied, keys_in, put, taken
from orchestrator.docker.parts import CONTAINER_SPEC, NETWORKS, WITHOUT_EFFECT, Json, is_set, parsing, refuse_unknown
from orchestrator.docker.table import FIELDS, MODES, SECOND, UPDATE_DEFAULTS, assign

_TRANSLATED = tuple(field for field in FIELDS if field.path)
_BY_PATH = {field.path: field for field in _TRANSLATED}
_POSITIONS = {path: position for position, path in enumerate(_BY_PATH)}
_WITH_KEYS = [(field.json.rpartition(".")[2].lower(), field) for field in _TRANSLATED]
_POLICIES = ("UpdateConfig", "RollbackConfig")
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
        image = pin_to_digest(image if spec.hides_platforms else split_reference(image).tagged, container.image_digest)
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
        image = split_reference(text := taken(rest, f"{CONTAINER_SPEC}.Image") or "")
        spec.task.container.image = image.without_digest if image.tag else text
        spec.task.container.image_digest = image.digest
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


def with_policies(spec: Json) -> Json:
    """Adds the policies for restarts, updates and rollbacks, if the spec lacks them.

    Otherwise `docker service update` fills them with values that its user has not named, such as a parallelism of 0."""
    task = {"RestartPolicy": {"Condition": "any", "MaxAttempts": 0}, **spec["TaskTemplate"]}
    policies = {key: {"Parallelism": 1, "MaxFailureRatio": 0} for key in _POLICIES}
    return {**policies, **spec, "TaskTemplate": task}


def with_defaults(spec: Json, summary: ServiceSummary) -> Json:
    """Adds the defaults of the settings that are not set. Updates and rollbacks get the values that apply to the service."""
    found: Json = copied(spec)
    task = found["TaskTemplate"]
    task["ContainerSpec"].setdefault("StopGracePeriod", 10 * SECOND)
    task.setdefault("RestartPolicy", {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0})
    effective = effective_spec(summary)
    applied = shown_spec(types.ServiceSpec(mode=effective.mode, update=effective.update, rollback=effective.rollback))
    return found | {key: {**UPDATE_DEFAULTS, **applied.get(key, {})} for key in _POLICIES}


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
