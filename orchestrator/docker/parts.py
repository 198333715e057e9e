"""Codecs that convert the parts of a service spec between protobuf and Docker's JSON, and the check for unknown fields."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.specs.containers.file_paths import mode_of
from swarm.specs.networking.networks import attachment_to, target_of
from swarm.specs.networking.ports import as_entries, each_port
from swarm.specs.syntax.fields import ATIME_OPTIONS, PRIVATE, propagation
from swarm.specs.syntax.values import Choice
from swarm.v1 import types_pb2 as types

type Json = dict[str, Any]
CONTAINER_SPEC = "TaskTemplate.ContainerSpec"
# Settings of services that change nothing here if they have these values. Clients read them back.
WITHOUT_EFFECT = {
    f"{CONTAINER_SPEC}.OpenStdin": True,  # services have no standard input
    f"{CONTAINER_SPEC}.Privileges.SELinuxContext.Disable": True,  # containers have no SELinux labels
}
# Values that clients send and that have no effect, or that the swarm determines itself.
MEANINGLESS: dict[str, tuple[Any, ...]] = {
    "TaskTemplate.Runtime": ("container",),
    f"{CONTAINER_SPEC}.Isolation": ("default",),
    "BindOptions.Propagation": PRIVATE,  # of a mount
    "BindOptions.ReadOnlyForceRecursive": (True,),  # read-only mounts always are
    "Consistency": ("default", "consistent", "cached", "delegated"),  # of a mount; they are the same on Linux
}


class Codec(NamedTuple):
    """Converts the value of a field. `read` gets the JSON value."""

    show: Callable[[Any], Any]
    read: Callable[[Any], Any]


def messages(show: Callable[[Any], Json], read: Callable[[Json], Message]) -> Codec:
    """A list of messages. A request is refused if `show` does not reproduce a field that `read` got."""

    def read_all(values: Iterable[Json]) -> Iterator[Message]:
        for value in values:
            made = read(value)
            refuse_unknown(value, {path.lower() for path, _ in _leaves(show(made))})
            yield made

    return Codec(lambda values: [show(value) for value in values], lambda values: list(read_all(values)))


@contextmanager
def parsing(what: str) -> Iterator[None]:
    """Turns type and range errors in a client's values into InvalidArgument that names `what`."""
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgument(f"{what}: {error}") from error
    except (TypeError, ValueError, LookupError, AttributeError, ArithmeticError, RecursionError) as error:
        raise InvalidArgument(f"{what}: a value has the wrong type or is too large") from error


def _list(values: Any) -> list[Any]:
    if not isinstance(values, list):
        raise TypeError("not a list")
    return values


def choice_of(enum: Any) -> Codec:
    choice = Choice(enum)
    return Codec(choice.show, lambda word: choice.parse(word, "the value"))


def nanoseconds(count: int) -> Duration:
    made = Duration()
    made.FromNanoseconds(count)
    return made


SAME = Codec(lambda value: value, lambda value: value)
LIST = Codec(list, _list)
PAIRS = Codec(dict, dict)
SPAN = Codec(lambda value: value.ToNanoseconds(), nanoseconds)
RATIO = Codec(lambda value: float(f"{value:.6g}"), float)


# ----------------------------------------------------------------------------------------------------- lists of messages


def _port(port: types.PortConfig) -> Json:
    shown = {
        "Name": port.name,
        "Protocol": _PROTOCOL.show(port.protocol) or "tcp",
        "TargetPort": port.target_port,
        "PublishedPort": port.published_port,
        "PublishMode": _PUBLISH.show(port.mode) or "ingress",
    }
    return {key: value for key, value in shown.items() if value}


def _read_port(port: Json) -> types.PortConfig:
    return types.PortConfig(
        name=port.get("Name", ""),
        protocol=_PROTOCOL.read(port.get("Protocol") or "tcp"),
        target_port=port.get("TargetPort", 0),
        published_port=port.get("PublishedPort", 0),
        mode=_PUBLISH.read(port.get("PublishMode") or "ingress"),
    )


def file_reference(kind: str, directory: str) -> Codec:
    """A secret or config as a file. Relative paths are below `directory`."""

    def show(used: types.FileReference) -> Json:
        file = {
            "Name": used.target or used.name,
            "UID": str(used.uid),
            "GID": str(used.gid),
            "Mode": mode_of(used),
        }
        return {"File": file, f"{kind}ID": used.id, f"{kind}Name": used.name}

    def read(used: Json) -> types.FileReference:
        file, name = used.get("File") or {}, used.get(f"{kind}Name", "")
        target = file.get("Name") or name
        return types.FileReference(
            id=used.get(f"{kind}ID", ""),
            name=name,
            target=target if target.startswith("/") or target == name else f"{directory}{target}",
            uid=int(file.get("UID") or 0),
            gid=int(file.get("GID") or 0),
            mode=file.get("Mode", 0),
            mode_is_zero=file.get("Mode") == 0,
        )

    return messages(show, read)


def _mount(mount: types.Mount) -> Json:
    shown: Json = {"Type": _MOUNT.show(mount.type) or "bind", "Source": mount.source, "Target": mount.target}
    if mount.read_only:
        shown["ReadOnly"] = True
    options = {"Propagation": mount.propagation, "CreateMountpoint": mount.create_source}
    if any(options.values()):
        shown["BindOptions"] = {key: value for key, value in options.items() if value}
    if mount.type == types.MOUNT_TYPE_TMPFS:
        owner = [[name, str(id_)] for name, id_ in (("uid", mount.tmpfs_uid), ("gid", mount.tmpfs_gid)) if id_]
        flags = [*owner, *([["exec"]] if mount.tmpfs_exec else []), *([name] for name in mount.tmpfs_atime)]
        if mount.tmpfs_mode_is_zero:  # in Docker's API, a `Mode` of 0 means the default
            flags.append(["mode", "0"])
        if flags or mount.tmpfs_size_bytes or mount.tmpfs_mode:
            shown["TmpfsOptions"] = {"SizeBytes": mount.tmpfs_size_bytes, "Mode": mount.tmpfs_mode}
        if flags:
            shown["TmpfsOptions"]["Options"] = flags
    if mount.type == types.MOUNT_TYPE_VOLUME and mount.HasField("volume"):
        spec = mount.volume.spec
        shown["VolumeOptions"] = {
            "NoCopy": mount.volume.no_copy,
            "Subpath": mount.volume.subpath,
            "Labels": dict(spec.labels),
            "DriverConfig": {"Name": spec.driver, "Options": dict(spec.options)},
        }
    return shown


def _read_mount(mount: Json) -> types.Mount:
    made = types.Mount(
        type=_MOUNT.read(mount.get("Type", "bind")),
        source=mount.get("Source", ""),
        target=mount.get("Target", ""),
        read_only=mount.get("ReadOnly", False),
    )
    bind, tmpfs, volume = (mount.get(f"{kind}Options") or {} for kind in ("Bind", "Tmpfs", "Volume"))
    made.create_source = bind.get("CreateMountpoint", False)
    made.propagation = propagation(bind.get("Propagation") or "")
    made.tmpfs_size_bytes, made.tmpfs_mode = tmpfs.get("SizeBytes", 0), tmpfs.get("Mode", 0)
    for name, *value in tmpfs.get("Options") or ():
        if name in ("uid", "gid") and len(value) == 1:
            setattr(made, f"tmpfs_{name}", int(value[0]))
        elif name == "exec":
            made.tmpfs_exec = True
        elif name in ATIME_OPTIONS:
            made.tmpfs_atime.append(name)
        elif (name, value) == ("mode", ["0"]):
            made.tmpfs_mode_is_zero = True
        elif name != "noexec":
            raise InvalidArgument(f"the swarm does not know the option {name!r} of a tmpfs")
    if volume:
        driver = volume.get("DriverConfig") or {}
        made.volume.no_copy, made.volume.subpath = volume.get("NoCopy", False), volume.get("Subpath", "")
        made.volume.spec.driver = driver.get("Name", "")
        made.volume.spec.options.update(driver.get("Options") or {})
        made.volume.spec.labels.update(volume.get("Labels") or {})
    return made


def mount_warnings(mounts: Iterable[Json] | None) -> list[str]:
    """Warns of a tmpfs with the mode 0.

    `docker` leaves a mode of 0 out of its request. Only options without any value reveal it."""
    return [
        f"the tmpfs {mount.get('Target')}: mode 0 means 1777 in Docker's API; use --tmpfs or swarmctl for mode 0"
        for mount in mounts or ()
        if mount.get("Type") == "tmpfs"
        and isinstance(options := mount.get("TmpfsOptions"), dict)
        and not any(options.values())
    ]


def _network(used: types.NetworkAttachmentConfig) -> Json:
    optional = {"Aliases": list(used.aliases), "DriverOpts": dict(used.driver_options)}
    return {"Target": target_of(used), **{key: value for key, value in optional.items() if value}}


def _read_network(used: Json) -> types.NetworkAttachmentConfig:
    made = attachment_to(used["Target"], used.get("Aliases") or ())
    for key, value in (used.get("DriverOpts") or {}).items():
        if not key.startswith("com.docker."):  # Docker acts on its own options, so `messages` must refuse them
            made.driver_options[key] = value
    return made


def generic_resource(resource: types.GenericResource) -> Json:
    if resource.wanted_id:
        return {"NamedResourceSpec": {"Kind": resource.kind, "Value": resource.wanted_id}}
    return {"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.count}}


def _read_generic(resource: Json) -> types.GenericResource:
    if named := resource.get("NamedResourceSpec"):
        return types.GenericResource(kind=named["Kind"], count=1, wanted_id=named["Value"])
    wanted = resource["DiscreteResourceSpec"]
    return types.GenericResource(kind=wanted["Kind"], count=wanted["Value"])


def _ulimit(limit: types.Ulimit) -> Json:
    return {"Name": limit.name, "Soft": limit.soft, "Hard": limit.hard}


def _read_ulimit(limit: Json) -> types.Ulimit:
    return types.Ulimit(name=limit["Name"], soft=limit.get("Soft", 0), hard=limit.get("Hard", 0))


def _platform(platform: types.Platform) -> Json:
    shown = {"Architecture": platform.architecture, "OS": platform.os}
    return {key: value for key, value in shown.items() if value}


def _read_platform(platform: Json) -> types.Platform:
    return types.Platform(architecture=platform.get("Architecture", ""), os=platform.get("OS", ""))


_PROTOCOL, _PUBLISH, _MOUNT = choice_of(types.PortProtocol), choice_of(types.PublishMode), choice_of(types.MountType)
_SINGLE_PORTS = messages(_port, _read_port)  # Docker's API has no ranges
PORTS = Codec(
    lambda entries: _SINGLE_PORTS.show(each_port(entries)), lambda ports: as_entries(_SINGLE_PORTS.read(ports))
)
NETWORKS = messages(_network, _read_network)
GENERIC = messages(generic_resource, _read_generic)
ULIMITS = messages(_ulimit, _read_ulimit)
PLATFORMS = messages(_platform, _read_platform)
MOUNTS = messages(_mount, _read_mount)
SECRETS, CONFIGS = file_reference("Secret", "/run/secrets/"), file_reference("Config", "/")
SPREAD = Codec(
    lambda keys: [{"Spread": {"SpreadDescriptor": key}} for key in keys],
    lambda preferences: [one["Spread"]["SpreadDescriptor"] for one in preferences],
)


# ------------------------------------------------------------------------------------------------------ unknown fields


def is_set(value: Any) -> bool:
    """Whether a JSON value says anything. 0 counts as set, for example as the parallelism of updates."""
    return value is not False and value not in (None, "", [], {})


def _leaves(document: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in document.items():
        here = f"{path[:200]}.{key}" if path else key  # each value below a huge key would get a copy of it
        if isinstance(value, dict):
            yield from _leaves(value, here)
        elif is_set(value) and value != 0:
            yield here, value


def ignored(paths: Iterable[str]) -> list[str]:
    """A warning for each of these fields."""
    return [f"{path} is not supported and was ignored" for path in paths]


def refuse_unknown(document: Json, known: Collection[str] = ()) -> None:
    """Refuses a document with settings that are not `known`. `known`: paths in lower case."""
    unknown = [
        path
        for path, value in _leaves(document)
        if path.lower() not in known and value not in MEANINGLESS.get(path, ())
    ]
    if unknown:
        raise InvalidArgument(f"the swarm does not know {some_of(sorted(unknown))[:1000]}; leave it out")
