"""Updates the limits, restart policy and networks of a standalone container, and commits it to an image."""

import asyncio
import json
from collections.abc import Collection
from contextlib import suppress
from copy import deepcopy
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied, SwarmError
from swarm.specs.containers.restart_rules import check_restart_rule
from swarm.specs.networking.options import endpoint_sysctls
from swarm.v1 import containers_pb2 as containers

from agent.containers import settings
from agent.containers.events import RUNNING, network_attributes
from agent.containers.host_files import write_own_addresses
from agent.network.bridge.allocation import check_mac
from agent.network.bridge.networks import wanted_endpoints
from agent.network.bridge.store import DEFAULT, NONE
from agent.runtime.spec.cpus import check_cpus
from agent.standalone.controller import ANONYMOUS, StandaloneController
from agent.standalone.launch import SHARED
from agent.standalone.validation import check_startable

# The types in an image's configuration: a description, the type of the value, and that of its parts.
_WORDS, _TEXT, _NUMBER = ("a list of strings", list, str), ("a string", str, None), ("a whole number", int, None)
_CONFIG_TYPES: dict[str, tuple[str, type, type | None]] = {
    **dict.fromkeys(("Cmd", "Entrypoint", "Env", "OnBuild", "Shell"), _WORDS),
    **dict.fromkeys(("StopSignal", "User", "WorkingDir"), _TEXT),
    **dict.fromkeys(("ExposedPorts", "Healthcheck", "Volumes"), ("an object", dict, None)),
    "Labels": ("an object of strings", dict, str),
    "StopTimeout": _NUMBER,
}
_HEALTH_TYPES: dict[str, tuple[str, type, type | None]] = {
    **dict.fromkeys(("Interval", "Retries", "StartInterval", "StartPeriod", "Timeout"), _NUMBER),
    "Test": _WORDS,
}


async def update(controller: StandaloneController, spec: containers.LocalContainerSpec) -> tuple[str, ...]:
    """Gives the container the limits and the restart policy of `spec`. Returns the new limits that the host lacks."""
    check_cpus(spec.host)
    candidate = deepcopy(controller.record)
    changed = candidate.spec
    for part in ("limits", "reservations"):
        getattr(changed.task, part).CopyFrom(getattr(spec.task, part))
    changed.restart.CopyFrom(spec.restart)
    changed.host.CopyFrom(spec.host)
    changed.document = spec.document or changed.document
    check_restart_rule(changed)
    container, launch = controller.container, controller.launch(candidate)
    wanted = await launch.settings_for(launch.image)
    before, runtime = await controller.launch().settings_for(launch.image), controller.backends.runtime
    notices = check_startable(changed, wanted, runtime)
    known = check_startable(controller.record.spec, before, runtime)
    try:
        if container.is_running:
            notices = await container.update(wanted)
    except SwarmError:
        with suppress(SwarmError):  # the runtime may have set some limits before it failed or was killed
            await container.update(before)
        raise
    controller.save(spec=changed)
    container.emit("update")
    await controller.sync()
    return tuple(notice for notice in notices if notice not in known)


async def commit(controller: StandaloneController, request: containers.CommitRequest) -> str:
    """Creates an image from the container's files and settings. Returns its id."""
    record, given = controller.record, _config(request.config)
    pauses = request.pause and record.state == RUNNING
    with suppress(FailedPrecondition):  # it has just exited
        if pauses:
            await controller.pause()
    try:
        made = await controller.backends.images.commit(
            record.id,
            request.image,
            configs=[_own_config(record), given],
            changes=request.changes,
            author=request.author,
            message=request.message,
        )
    finally:
        with suppress(FailedPrecondition):
            if pauses:
                await controller.unpause()
    await controller.backends.images.note_name(request.image, controller.backends.clock.wall())
    if request.image:
        controller.backends.events.emit("image", "tag", made, {"name": request.image})
    controller.container.emit("commit", {"comment": request.message, "imageID": made, "imageRef": request.image})
    return made


def _own_config(record: containers.LocalContainer) -> dict[str, object]:
    """What the container's settings change in the configuration of its image."""
    container, image = record.spec.task.container, settings.image_config(record)
    inherited = json.loads(record.image_config or b"{}") or {}
    variables = dict(pair.partition("=")[::2] for pair in (*image.environment, *container.env))
    ports = [*record.spec.exposed, *(f"{port.container_port}/{port.protocol or 'tcp'}" for port in record.spec.ports)]
    volumes = [mount.target for mount in container.mounts if ANONYMOUS in mount.volume.spec.labels]
    check = container.health
    health = {
        "Test": list(check.test),
        "Interval": check.interval.ToNanoseconds(),
        "Timeout": check.timeout.ToNanoseconds(),
        "StartPeriod": check.start_period.ToNanoseconds(),
        "StartInterval": check.start_interval.ToNanoseconds(),
        "Retries": check.retries,
    }
    own = {
        "Env": [f"{name}={value}" for name, value in variables.items()],
        "WorkingDir": container.directory,
        "User": record.user,
        "Labels": {**image.labels, **container.labels},
        "ExposedPorts": {port: {} for port in (*(inherited.get("ExposedPorts") or ()), *ports)},
        "Volumes": {target: {} for target in (*image.volumes, *volumes)},
        "StopSignal": container.stop_signal,
        "Healthcheck": {**(image.healthcheck or {}), **{key: value for key, value in health.items() if value}},
        "Cmd": list(container.args),
    }
    command = {"Entrypoint": list(container.command), "Cmd": list(container.args)} if container.command else {}
    return {**{key: value for key, value in own.items() if value}, **command}


def _config(text: str) -> dict[str, object]:
    """Parses and checks the JSON of an image's configuration. Raises InvalidArgument."""
    try:
        config = json.loads(text or "{}") or {}
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the image's configuration is not JSON: {error}") from error
    if not isinstance(config, dict):
        raise InvalidArgument("the image's configuration is not a JSON object")
    for key in ("Cmd", "Entrypoint"):  # Docker also takes a single word
        if config.get(key) and isinstance(config[key], str):
            config[key] = [config[key]]
    _check_types(config, _CONFIG_TYPES)
    _check_types(config.get("Healthcheck") or {}, _HEALTH_TYPES)
    return {key: value for key, value in config.items() if value}


def _check_types(config: dict[str, Any], wanted: dict[str, tuple[str, type, type | None]]) -> None:
    """Raises InvalidArgument if a value has the wrong type, because no container could start from that image."""
    for key, (description, outer, inner) in wanted.items():
        value = config.get(key)
        parts = value.values() if isinstance(value, dict) else value
        if value and not (
            type(value) is outer and (inner is None or all(isinstance(part, inner) for part in parts or ()))
        ):
            raise InvalidArgument(f"{key} in the image's configuration must be {description}")


async def connect(controller: StandaloneController, endpoint: containers.LocalEndpointSpec) -> None:
    """Connects the container to a further network: at once if it runs, else when it starts."""
    record = controller.record
    if record.spec.network_mode.startswith(SHARED):
        raise PermissionDenied(
            "container sharing network namespace with another container cannot be connected to a network"
        )
    network_id, name = controller.networks.identify(endpoint.network)
    wanted = wanted_endpoints(record.spec)
    if any(one.network in (network_id, name) for one in wanted):
        raise PermissionDenied(f"endpoint with name {record.name} already exists in network {name}")
    endpoint_sysctls(endpoint.driver_options)  # a stopped container would fail only at its start
    # docker-compose 1 disconnects a new container and connects it again, without the address.
    endpoint.mac = check_mac(endpoint.mac or _own_mac(record.spec, (network_id, name)))
    if controller.container.is_running:
        added = await controller.networks.connect(record.id, endpoint)
        network_id, name = added.network_id, added.network
        controller.save(endpoints=[*controller.record.endpoints, added])
        await _write_hosts(controller)
    _save_networks(controller, [*(one for one in wanted if one.network != NONE), endpoint])
    _emit(controller, "connect", network_id, name)
    await controller.sync()


async def disconnect(controller: StandaloneController, reference: str) -> None:
    record = controller.record
    is_there = True
    try:
        network_id, name = controller.networks.identify(reference)
    except NotFound:  # the host left the swarm to which it belonged
        network_id, name, is_there = reference, reference, False
    # Another network may have got the name since the container joined.
    network_id = next((one.network_id for one in record.endpoints if one.network == reference), network_id)
    wanted = wanted_endpoints(record.spec)
    kept = [one for one in wanted if one.network not in (network_id, name)]
    if len(kept) == len(wanted):
        raise NotFound(f"container {record.id} is not connected to network {name}")
    if controller.container.is_running and is_there:
        await controller.networks.disconnect(record.id, network_id)
    controller.save(
        endpoints=[one for one in controller.record.endpoints if network_id not in (one.network_id, one.network)]
    )
    if controller.container.is_running:
        await _write_hosts(controller)
    _save_networks(controller, kept)
    _emit(controller, "disconnect", network_id, name)
    await controller.sync()


def _emit(controller: StandaloneController, action: str, network_id: str, name: str) -> None:
    attributes = {"container": controller.id, **network_attributes(network_id, name)}
    controller.backends.events.emit("network", action, network_id, attributes)


async def _write_hosts(controller: StandaloneController) -> None:
    record = controller.record
    addresses = [one.address for one in record.endpoints]
    await asyncio.to_thread(write_own_addresses, Path(record.hosts_path), record.hostname, addresses)


def _save_networks(controller: StandaloneController, endpoints: list[containers.LocalEndpointSpec]) -> None:
    """The container starts with these networks from now on."""
    spec = deepcopy(controller.record.spec)
    spec.network_mode = endpoints[0].network if endpoints else NONE
    spec.ClearField("endpoints")
    spec.endpoints.extend(endpoints)
    controller.save(spec=spec)


def _own_mac(spec: containers.LocalContainerSpec, network: Collection[str]) -> str:
    """The `MacAddress` of the request that created the container, if `network` (id and name) was its first network."""
    request = json.loads(spec.document or "{}", object_hook=lambda keys: {key.lower(): keys[key] for key in keys})
    mode = (request.get("hostconfig") or {}).get("networkmode") or "default"  # that of `spec` changes with a disconnect
    if (DEFAULT if mode == "default" else mode) not in network:
        return ""
    return str(request.get("macaddress") or "")
