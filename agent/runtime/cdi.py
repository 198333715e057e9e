"""Reads the files of the Container Device Interface (CDI), in which vendors describe GPUs and other devices.

A file names the devices of one kind, and the edits of a container that each needs. Drivers write the files again at boot and
after their updates, so `CdiFiles` looks for changes at each use.
"""

import json
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.containers.cdi import ALL, NAME
from swarm.specs.containers.devices import check_device, is_cdi_kind
from swarm.text.decoding import decoded
from swarm.v1.types_pb2 import Device, GenericResource

from agent.host.disk import entries_or_empty
from agent.runtime.devices import DeviceNode, find_devices

log = logging.getLogger(__name__)

MAX_NAMES = 256  # that a node offers; the managers limit the size of its description
_HOOKS = ("prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop")
_KNOWN_EDITS = {"env", "deviceNodes", "mounts", "hooks", "additionalGids", "deviceCgroupRules"}
_NO_ACCESS = "none"  # as the permissions of a device node
_STALE = "load its driver, or generate the CDI file again"

type Json = dict[str, Any]


@dataclass(frozen=True)
class Edits:
    """Mounts, hooks and device rules are in the form of the OCI specification."""

    environment: tuple[str, ...] = ()
    nodes: tuple[Json, ...] = ()  # as in the file; the host has what they leave out
    mounts: tuple[Json, ...] = ()
    hooks: tuple[tuple[str, Json], ...] = ()  # with the time at which each runs
    groups: tuple[int, ...] = ()
    device_rules: tuple[Json, ...] = ()


@dataclass(frozen=True)
class _Device:
    own: Edits
    common: Edits  # of all devices in its file


@dataclass(frozen=True)
class _File:
    path: Path
    kind: str
    devices: dict[str, _Device]  # by name

    def replaces(self, earlier: _File) -> bool:
        """Whether both files describe the same devices, so that only one of them may count.

        The names in an outdated file would otherwise look like more devices, for example after a GPU got another UUID."""
        both_have_all = ALL in self.devices and ALL in earlier.devices
        return self.kind == earlier.kind and (both_have_all or self.path.name == earlier.path.name)


type _Kinds = dict[str, dict[str, _Device]]  # by kind and name


@dataclass(frozen=True)
class _Contents:
    kinds: _Kinds
    skipped: list[str]  # a sentence for each bad file


class CdiFiles:
    """The devices in these directories. A later directory overrides an earlier one. All methods read files."""

    def __init__(self, directories: Sequence[Path] = ()) -> None:
        self._directories = directories
        self._known: tuple[object, _Contents] = (None, _Contents({}, []))

    def offers(self) -> list[GenericResource]:
        """The host's CDI devices as generic resources.

        A GPU has several names, such as its index and its UUID. Only the first is counted."""
        offers = []
        for kind, devices in sorted(self._contents().kinds.items()):
            first: dict[str, str] = {}
            for name in [name for name in devices if name != ALL] or [ALL]:
                own = devices[name].own
                first.setdefault(repr(sorted(map(_host_path, own.nodes)) or own), name)
            aliases = [name for name in dict.fromkeys((*devices, ALL)) if name not in first.values()]
            offers.append(GenericResource(kind=kind, count=len(first), ids=first.values(), aliases=aliases))
        return offers

    def edits(self, wanted: Iterable[tuple[str, str]]) -> list[Edits]:
        """Takes kinds and names. Raises FailedPrecondition if no file has one of them."""
        kinds, found = self._contents().kinds, []
        for kind, name in wanted:
            devices = kinds.get(kind, {})
            if name in devices:
                found.append(devices[name])
            elif name == ALL and devices:
                found += devices.values()
            else:
                places = " or ".join(map(str, self._directories))
                raise FailedPrecondition(f"no CDI file in {places} has the device {kind}={name}; {_STALE}")
        return [*(each.common for each in found), *(each.own for each in found)]

    def skipped(self) -> list[str]:
        """For each file that does not count because it is bad, a sentence with its path and the reason."""
        return self._contents().skipped

    def _contents(self) -> _Contents:
        versions = dict(self._files())
        if versions != self._known[0]:
            self._known = versions, _read_all(versions)
        return self._known[1]

    def _files(self) -> Iterator[tuple[Path, tuple[int, int]]]:
        for directory in self._directories:
            for path in entries_or_empty(directory):
                if path.suffix in (".json", ".yaml"):
                    with suppress(OSError):  # it was just removed
                        status = path.stat()
                        yield path, (status.st_ctime_ns, status.st_size)


def device_nodes(edits: Iterable[Edits], uid: int = 0, gid: int = 0) -> tuple[DeviceNode, ...]:
    """The device files that the edits give a container with this user. Raises InvalidArgument if the host lacks one.

    A device whose CDI file names no owner belongs to that user. For root it keeps the host's owner, so `--group-add` works."""
    found = []
    for path, node in {node["path"]: node for each in edits for node in each.nodes}.items():
        access = "" if node["permissions"] == _NO_ACCESS else node["permissions"]
        if "major" in node and "type" in node:
            made = DeviceNode(path, node["type"], node["major"], node.get("minor", 0), 0o666, 0, 0, access)
        else:
            made = find_devices([Device(host=_host_path(node), container=path, access=access)], _STALE)[0]
        mode = node.get("fileMode", made.mode) & 0o777
        found.append(
            replace(made, mode=mode, uid=node.get("uid", uid or made.uid), gid=node.get("gid", gid or made.gid))
        )
    return tuple(found)


def check_mounts(edits: Iterable[Edits]) -> None:
    """Raises FailedPrecondition if the host lacks a library, as after an update of the driver."""
    for mount in (mount for each in edits for mount in each.mounts):
        if mount["type"] == "bind" and not Path(mount["source"]).exists():
            raise FailedPrecondition(f"a device needs {mount['source']}, which this node lacks; {_STALE}")


def _host_path(node: Json) -> str:
    return str(node.get("hostPath") or node["path"])


def _read_all(paths: Iterable[Path]) -> _Contents:
    """Later files override earlier ones. A bad file is skipped with a warning."""
    files: list[_File] = []
    skipped = []
    for path in paths:
        try:
            new = _read(path)
            kept = [*(each for each in files if not new.replaces(each)), new]
            if len({(each.kind, name) for each in kept for name in each.devices}) > MAX_NAMES:
                raise InvalidArgument(f"a node can offer at most {MAX_NAMES} names of devices")
        except InvalidArgument as error:
            skipped.append(f"the CDI file {path} is skipped: {error}")
            log.warning("%s", skipped[-1])
            continue
        for old in filter(new.replaces, files):
            log.info("the CDI file %s replaces %s", path, old.path)
        files = kept
    kinds: _Kinds = {}
    for each in files:
        kinds.setdefault(each.kind, {}).update(each.devices)
    return _Contents(kinds, skipped)


def _read(path: Path) -> _File:
    """Reads the kind and the devices of a CDI file. Raises InvalidArgument."""
    import yaml  # most hosts have no such files

    try:
        document = (json.loads if path.suffix == ".json" else yaml.safe_load)(decoded(path.read_bytes(), path.name))
        kind, common = document["kind"], _edits(document.get("containerEdits") or {})
        devices = {str(each["name"]): _Device(_edits(each["containerEdits"]), common) for each in document["devices"]}
        if not is_cdi_kind(kind) or not devices or not all(map(NAME.fullmatch, devices)):
            raise InvalidArgument("it needs a kind such as vendor.com/gpu, and devices with plain names")
    except KeyError as error:
        raise InvalidArgument(f"the field {error} is missing") from error
    except (OSError, ValueError, OverflowError, TypeError, AttributeError, yaml.YAMLError) as error:
        raise InvalidArgument(" ".join(str(error).split())) from error
    return _File(path, kind, devices)


def _edits(written: Mapping[str, Any]) -> Edits:
    if unknown := {key for key, value in written.items() if value} - _KNOWN_EDITS:
        raise InvalidArgument(f"{min(unknown)} is not supported")
    return Edits(
        tuple(map(str, written.get("env") or ())),
        tuple(map(_node, written.get("deviceNodes") or ())),
        tuple(map(_mount, written.get("mounts") or ())),
        tuple(map(_hook, written.get("hooks") or ())),
        tuple(map(int, written.get("additionalGids") or ())),
        tuple(map(_device_rule, written.get("deviceCgroupRules") or ())),
    )


def _node(written: Json) -> Json:
    texts = {key: str(written[key]) for key in ("hostPath", "type", "permissions") if written.get(key)}
    numbers: Json = {key: int(written[key]) for key in ("major", "minor", "fileMode", "uid", "gid") if key in written}
    node: Json = {"path": str(written["path"]), "permissions": "rwm", **texts, **numbers}
    access = "rwm" if node["permissions"] == _NO_ACCESS else node["permissions"]
    check_device("deviceNodes", Device(host=_host_path(node), container=node["path"], access=access))
    return node


def _device_rule(written: Json) -> Json:
    kind, major, access = written["type"], int(written["major"]), str(written.get("permissions") or "rwm")
    if kind not in ("b", "c") or major <= 0 or access.strip("rwm"):
        raise InvalidArgument("deviceCgroupRules need the type b or c, a major number, and permissions such as rw")
    rule, minor = {"allow": True, "type": kind, "major": major, "access": access}, written.get("minor", 0)
    return rule if minor in ("any", -1) else {**rule, "minor": int(minor)}


def _mount(written: Json) -> Json:
    return {
        "source": str(written["hostPath"]),
        "destination": str(written["containerPath"]),
        "type": str(written.get("type") or "bind"),
        "options": list(map(str, written.get("options") or ["rbind"])),
    }


def _hook(written: Json) -> tuple[str, Json]:
    if written["hookName"] not in _HOOKS:
        raise InvalidArgument(f"the hook {written['hookName']!r} is unknown")
    hook: Json = {key: list(map(str, written[key])) for key in ("args", "env") if written.get(key)}
    if written.get("timeout"):
        hook["timeout"] = int(written["timeout"])
    return written["hookName"], {"path": str(written["path"]), **hook}
