"""Converts a container's spec and its image's configuration into settings for the runtime. All functions are pure.

This module has the defaults (PATH, grace period, health intervals), and decides how a spec overrides its image. It
reads no files; the caller passes the paths of volumes and `/etc` files.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from google.protobuf.duration_pb2 import Duration
from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import HOST_NETWORK
from swarm.specs.containers.file_paths import files_of
from swarm.specs.containers.health import has_check
from swarm.specs.containers.log_drivers import compresses, file_count, file_limit
from swarm.text.signals import parse_signal
from swarm.v1 import types_pb2 as types
from swarm.v1.containers_pb2 import LocalContainer, MountPoint

from agent.containers.lab_socket import LabSocket
from agent.images.interface import ImageConfig
from agent.images.storage.layers import parse_configuration
from agent.runtime.devices import DeviceNode
from agent.runtime.interface import BindMount, ContainerSettings, TmpfsMount

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ETC_FILES = ("hostname", "hosts", "resolv.conf")  # each container has its own, mounted below /etc
HOSTNAME_LENGTH = 12  # characters of the container's id, the same length as in Docker


def image_config(view: LocalContainer) -> ImageConfig:
    return parse_configuration({"config": json.loads(view.image_config or b"{}")})


def hostname_of(container_id: str, container: types.ContainerSpec) -> str:
    return container.hostname or container_id[:HOSTNAME_LENGTH]


def stop_signal(container: types.ContainerSpec, image: ImageConfig | None) -> int:
    """The number of the spec's signal, else of the image's, else SIGTERM. Raises InvalidArgument for an unknown
    name."""
    return parse_signal(container.stop_signal or (image.stop_signal if image else "") or "SIGTERM")


# ------------------------------------------------------------------------------------------------------------ health

READINESS_PERIOD = 5.0  # seconds; the default interval and timeout of a readiness check


@dataclass(frozen=True)
class HealthCheck:
    """A health check that runs in the container. Times are in seconds."""

    arguments: tuple[str, ...]
    interval: float = 30.0
    timeout: float = 30.0
    start_period: float = 0.0
    start_interval: float = 5.0
    retries: int = 3
    url: str = ""  # if there are no arguments


def health_check(container: types.ContainerSpec, image: ImageConfig) -> HealthCheck | None:
    """The spec's check, else the image's. None if there is none, or if it is disabled with NONE."""
    spec, inherited = container.health, image.healthcheck or {}
    url = "" if spec.test else spec.url
    arguments = () if url else _check_arguments(tuple(spec.test) or _words(inherited.get("Test")), image.shell)
    if arguments is None:
        return None

    def seconds(own: Duration, key: str) -> float:
        return seconds_of(own) or _number(inherited.get(key)) / 1e9  # images have nanoseconds

    return HealthCheck(
        arguments,
        seconds(spec.interval, "Interval") or HealthCheck.interval,
        seconds(spec.timeout, "Timeout") or HealthCheck.timeout,
        seconds(spec.start_period, "StartPeriod") or HealthCheck.start_period,
        seconds(spec.start_interval, "StartInterval") or HealthCheck.start_interval,
        spec.retries or int(_number(inherited.get("Retries"))) or HealthCheck.retries,
        url,
    )


def readiness_check(container: types.ContainerSpec) -> HealthCheck | None:
    spec = container.readiness
    if not has_check(spec):
        return None
    return HealthCheck(
        _check_arguments(tuple(spec.test), ("/bin/sh", "-c")) or (),
        seconds_of(spec.interval) or READINESS_PERIOD,
        seconds_of(spec.timeout) or READINESS_PERIOD,
        retries=spec.retries or HealthCheck.retries,
        url=spec.url,
    )


def _check_arguments(test: tuple[str, ...], shell: tuple[str, ...]) -> tuple[str, ...] | None:
    if not test or test[0] == "NONE":
        return None
    if test[0] == "CMD" and len(test) > 1:
        return test[1:]
    if test[0] == "CMD-SHELL" and len(test) == 2:
        return (*shell, test[1])
    raise InvalidArgument(
        f"the health check {list(test)} is neither CMD with arguments, CMD-SHELL with a command nor NONE"
    )


def _words(value: object) -> tuple[str, ...]:
    return tuple(map(str, value)) if isinstance(value, list | tuple) else ()


def _number(value: object) -> float:
    return float(value) if isinstance(value, int | float) else 0.0


# --------------------------------------------------------------------------------------------------------- container


@dataclass(frozen=True)
class HostPaths:
    """The paths of one container's files on this host."""

    volumes: Path  # directory of the named volumes
    etc: Path  # this container's hosts, hostname and resolv.conf
    log: Path
    files: Path  # secrets and configs, numbered as in `files_of`
    rootfs: Path = Path("/nonexistent")  # until it is mounted
    network_namespace: Path | None = None  # None: the host's network
    host_copies: Path | None = None  # if set, it has the sources of the bind mounts, numbered like the spec's mounts
    lasting: Mapping[str, str] = field(default_factory=dict)  # anonymous volumes → those that are mounted instead
    lab_socket: LabSocket | None = None


def arguments_of(container: types.ContainerSpec, image: ImageConfig) -> tuple[str, ...]:
    """The container's command line.

    The spec's command replaces the image's entrypoint and command; its args replace the image's command."""
    if container.command:
        words = (*container.command, *container.args)
    else:
        words = (*image.entrypoint, *(container.args or image.command))
    if not words:
        raise InvalidArgument(f"the image {container.image} names no command; give one after the image")
    return tuple(words)


def environment_of(container: types.ContainerSpec, image: ImageConfig, hostname: str) -> tuple[str, ...]:
    """The variables as NAME=VALUE. Later sources override earlier ones: defaults, the image's, Services', the spec's."""
    merged: dict[str, str] = {"PATH": DEFAULT_PATH, "HOSTNAME": hostname}
    if container.tty:
        merged["TERM"] = "xterm"
    for pair in (*image.environment, *container.service_variables.env, *container.env):
        name, _, value = pair.partition("=")
        merged[name] = value
    return tuple(f"{name}={value}" for name, value in merged.items())


@dataclass(frozen=True)
class VolumeMount:
    """A volume that is mounted into a container."""

    name: str
    target: str
    read_only: bool = False
    options: types.VolumeOptions = field(default_factory=types.VolumeOptions)
    declared: str = ""  # id of the volume's object in the cluster, if it has one


def volumes_of(container_id: str, container: types.ContainerSpec, image: ImageConfig) -> tuple[VolumeMount, ...]:
    """The spec's volumes, then the image's volumes whose target no other mount uses.

    The name of an anonymous volume contains the container's id, so that it is removed with the container.
    """
    covered = {mount.target.rstrip("/") for mount in container.mounts}
    named = [
        VolumeMount(
            mount.source or anonymous_volume(container_id, position),
            mount.target,
            mount.read_only,
            mount.volume,
            mount.declared.id,
        )
        for position, mount in enumerate(container.mounts)
        if mount.type == types.MOUNT_TYPE_VOLUME
    ]
    base = len(container.mounts)
    own = [
        VolumeMount(anonymous_volume(container_id, base + position), target)
        for position, target in enumerate(sorted(image.volumes))
        if target.rstrip("/") not in covered
    ]
    return tuple(named + own)


def anonymous_volume(container_id: str, key: int | str) -> str:
    return f"anonymous.{container_id}.{key}"


def mounts_of(
    container_id: str, container: types.ContainerSpec, image: ImageConfig, paths: HostPaths
) -> tuple[BindMount | TmpfsMount, ...]:
    """All mounts of the container. Outer targets come first, so that they do not hide inner ones."""
    mounts: list[BindMount | TmpfsMount] = []
    for position, mount in enumerate(container.mounts):
        is_bind = mount.type in (types.MOUNT_TYPE_BIND, types.MOUNT_TYPE_UNSPECIFIED)
        if is_bind and paths.host_copies is not None:
            mounts.append(BindMount(paths.host_copies / str(position), mount.target, read_only=True))
        elif is_bind:
            propagation = mount.propagation or BindMount.propagation
            bind = BindMount(Path(mount.source), mount.target, mount.read_only, propagation=propagation)
            mounts += paths.lab_socket.mounts_for(bind) if paths.lab_socket else [bind]
        elif mount.type == types.MOUNT_TYPE_TMPFS:
            mode = 0 if mount.tmpfs_mode_is_zero else mount.tmpfs_mode or TmpfsMount.mode
            mounts.append(
                TmpfsMount(
                    mount.target, mount.tmpfs_size_bytes, mode, mount.read_only,
                    mount.tmpfs_uid, mount.tmpfs_gid, mount.tmpfs_exec, tuple(mount.tmpfs_atime),
                )
            )  # fmt: skip
    for volume in volumes_of(container_id, container, image):
        source = paths.volumes / paths.lasting.get(volume.name, volume.name) / volume.options.subpath
        mounts.append(BindMount(source, volume.target, volume.read_only))
    for number, (target, _) in enumerate(files_of(container)):
        mounts.append(BindMount(paths.files / str(number), target, read_only=True))
    covered = {mount.target.rstrip("/") for mount in mounts}
    for name in ETC_FILES:
        if f"/etc/{name}" not in covered:
            mounts.append(BindMount(paths.etc / name, f"/etc/{name}", container.read_only))
    return tuple(sorted(mounts, key=lambda mount: mount.target.rstrip("/").count("/")))


def mount_points(container: types.ContainerSpec, volumes: Path) -> Iterator[MountPoint]:
    """The spec's mounts as `inspect` shows them. All volumes have names by now; `volumes` is their directory."""
    for mount in container.mounts:
        is_volume = mount.type == types.MOUNT_TYPE_VOLUME
        yield MountPoint(
            type=mount.type or types.MOUNT_TYPE_BIND,
            name=mount.source if is_volume else "",
            source=str(volumes / mount.source / mount.volume.subpath) if is_volume else mount.source,
            target=mount.target,
            read_only=mount.read_only,
            driver="local" if is_volume else "",
            propagation=mount.propagation,
        )


def uses_host_network(spec: types.TaskSpec) -> bool:
    return any(attachment.network == HOST_NETWORK for attachment in spec.networks)


def container_settings(
    container_id: str,
    spec: types.TaskSpec,
    image: ImageConfig,
    paths: HostPaths,
    devices: tuple[DeviceNode, ...] = (),
) -> ContainerSettings:
    """The settings of a container. Raises InvalidArgument if the spec and the image are not valid together."""
    container, limits = spec.container, spec.limits
    hostname = hostname_of(container_id, container)
    return ContainerSettings(
        id=container_id,
        rootfs=paths.rootfs,
        arguments=arguments_of(container, image),
        environment=environment_of(container, image, hostname),
        directory=container.directory or image.directory or "/",
        user=container.user or image.user,
        hostname=hostname,
        network_namespace=paths.network_namespace,
        log_path=paths.log,
        log_limit=file_limit(spec.log),
        log_files=file_count(spec.log),
        log_compress=compresses(spec.log),
        groups=tuple(container.groups),
        mounts=mounts_of(container_id, container, image, paths),
        nano_cpus=limits.nano_cpus,
        memory_bytes=limits.memory_bytes,
        swap_bytes=limits.swap_bytes if limits.HasField("swap_bytes") else None,
        memory_swappiness=limits.memory_swappiness if limits.HasField("memory_swappiness") else -1,
        pids=limits.pids,
        cpu_shares_nano=spec.reservations.nano_cpus,
        reserved_bytes=spec.reservations.memory_bytes,
        devices=devices,
        terminal=container.tty,
        init=container.init,
        capabilities_add=tuple(container.capabilities_add),
        capabilities_drop=tuple(container.capabilities_drop),
        sysctls=dict(container.sysctls),
        ulimits=tuple((limit.name, limit.soft, limit.hard) for limit in container.ulimits),
        labels=dict(container.labels),
        **_oci_settings(container),
    )


def _oci_settings(container: types.ContainerSpec) -> dict[str, Any]:
    """The values for the fields that are declared with `oci`. One that the spec does not set keeps its default."""
    given = {descriptor.name: value for descriptor, value in container.ListFields()}
    declared = (setting.name for setting in fields(ContainerSettings) if "oci" in setting.metadata)
    return {name: given[name] for name in declared if name in given}
