"""The short forms of Compose files that have a grammar of their own, and the conversion of long forms to flag values."""

import base64
import csv
import io
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.cdi import is_device_name
from swarm.specs.networking.ports import host_ip
from swarm.specs.syntax.fields import PROPAGATIONS

from orchestrator.stacks.compose.nodes import Node
from orchestrator.stacks.compose.shapes import Names, ReadContext, Record, Text

_PORT = re.compile(
    r"(?:(?:(?P<ip>\[[^\]]*\]|[^:\[\]]*):)?(?P<published>[0-9-]*):)?(?P<target>[0-9-]+)(?:/(?P<protocol>[a-z]+))?"
)
_MODES: Mapping[str, Mapping[str, Any]] = {
    "ro": {"read_only": "true"},
    "rw": {},
    "nocopy": {"volume": {"nocopy": "true"}},
    **{word: {"consistency": word} for word in ("cached", "delegated", "consistent")},
}


def port(text: str) -> Mapping[str, Any]:
    """Parses `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`."""
    match = _PORT.fullmatch(text)
    if match is None:
        raise InvalidArgument(f"{text!r} is not a port; write [[ADDRESS:]PUBLISHED:]TARGET[/udp]")
    found = {"target": match["target"], "published": match["published"], "protocol": match["protocol"]}
    address = {} if match["ip"] is None else {"host_ip": match["ip"].strip("[]")}
    return {key: value for key, value in found.items() if value} | address


def port_key(node: Node) -> Any:
    return tuple(str(node.get(name) or "") for name in ("host_ip", "published", "target", "protocol"))


def volume(text: str) -> Mapping[str, Any]:
    """Parses `[SOURCE:]TARGET[:OPTIONS]`."""
    parts = text.split(":")
    if len(parts) > 3:
        raise InvalidArgument(f"{text!r} has too many colons; write [SOURCE:]TARGET[:ro]")
    source, target, options = ("", parts[0], "") if len(parts) == 1 else (*parts, "")[:3]
    if len(parts) > 1 and not source:
        raise InvalidArgument(f"{text!r} has nothing before the colon; write a source, or set its variable")
    is_path = source.startswith((".", "/", "~"))
    found: dict[str, Any] = {"type": "bind" if is_path else "volume", "target": target}
    if source:
        found["source"] = source
    if is_path:
        found["bind"] = {"create_host_path": "true"}
    for option in filter(None, options.split(",")):
        if option in _MODES:
            found.update(_MODES[option])
        elif option in PROPAGATIONS:
            found.setdefault("bind", {})["propagation"] = option
        elif option in ("z", "Z") and is_path:
            found["bind"]["selinux"] = option
        elif option not in ("z", "Z"):
            raise InvalidArgument(
                f"{text!r}: {option!r} is not an option; write ro, nocopy, or a propagation such as rslave"
            )
    return found


class Volume(Record):
    """A mount. The source of a bind is a path of the client's machine until it is absolute."""

    def read(self, node: Node, context: ReadContext) -> Node:
        found = super().read(node, context)
        kind, source = found.get("type"), found.get("source")
        if kind == "bind" and not source:
            raise InvalidArgument("a bind needs a source, the path on the host")
        if kind == "bind":
            path = replace(found.value["source"], value=context.path(source), was_relative=not source.startswith("/"))
            return found.with_value({**found.value, "source": path})
        return found


def target_key(node: Node) -> Any:
    """The key by which mounts and files are merged: the path in the container, or the source of a file without one."""
    return str(node.get("target") or node.get("source")).rstrip("/")


class Declaration(Record):
    """A network, volume, secret or config. Older files write `external: {name: NAME}`."""

    def read(self, node: Node, context: ReadContext) -> Node:
        external = node.value.get("external") if isinstance(node.value, dict) else None
        if external is not None and isinstance(external.value, dict):
            node = node.with_value({**node.value, **external.value, "external": external.with_value("true")})
        return super().read(node, context)


class Retention(Text):
    """How many backups stay: `daily=7,weekly=4`, or the same as a mapping."""

    def read(self, node: Node, context: ReadContext) -> Node:
        if isinstance(node.value, dict) and all(isinstance(child.value, str) for child in node.value.values()):
            return node.with_value(",".join(f"{key}={child.value}" for key, child in node.value.items()))
        if not isinstance(node.value, str):
            raise InvalidArgument("write numbers of backups, as in {daily: 7, weekly: 4}")
        return node


class Ulimit(Record):
    """A soft and a hard limit. A single number gives both. The later file replaces both."""

    def __init__(self) -> None:
        super().__init__({"soft": Text(), "hard": Text()}, lambda text: {"soft": text, "hard": text}, ("soft", "hard"))

    def merged(self, old: Node, new: Node) -> Node:
        return new


class Logging(Record):
    """A log driver with its options. Options belong to a driver: another driver begins without any."""

    def merged(self, old: Node, new: Node) -> Node:
        return (
            super().merged(old, new) if old.get("driver") in (None, new.get("driver")) or not new.get("driver") else new
        )


def from_base64(text: str) -> bytes:
    """Decodes base64. Raises InvalidArgument, which shows none of the text."""
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        raise InvalidArgument("is not base64; encode the value with `base64`") from None


def absolute_path(text: str, where: str) -> None:
    if not text.startswith("/"):
        raise InvalidArgument(f"{text[:80]!r} is not an absolute path; write one, or leave the key out")


def file_mode(text: str, where: str) -> None:
    if not re.fullmatch(r"0o?[0-7]{1,4}", text):
        raise InvalidArgument(f"{text!r} is not a file mode; write it in octal and with a leading 0, as 0440")


# ------------------------------------------------------------------------------------------------- words for the flags


def joined(fields: Mapping[str, Any]) -> str:
    """Joins fields as flags take them: `a=1,b=2`. Leaves out fields that are not set."""
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(
        [
            f"{key}={'true' if value is True else value}"
            for key, value in fields.items()
            if value not in (None, "", False)
        ]
    )
    return line.getvalue()


def pair_words(value: Mapping[str, Any], names: Names) -> list[str]:
    return [f"{key}={text}" for key, text in value.items() if text is not None]


def shell_line(value: Sequence[str] | None, names: Names) -> str | None:
    if value is None:
        return None
    if not value:
        raise InvalidArgument("the image's entrypoint cannot be cleared; specify a command")
    return shlex.join(value)


def port_words(value: Sequence[Mapping[str, Any]], names: Names) -> list[str]:
    for one in value:
        if "-" in str(one.get("published", "")):
            raise InvalidArgument(
                f"the swarm cannot choose a port from {one['published']}; write one, or none to have any chosen"
            )
    keys = ("name", "target", "published", "protocol", "mode")
    return [
        joined({**{key: one.get(key) for key in keys}, "host_ip": host_ip(one.get("host_ip", ""), "")}) for one in value
    ]


def file_words(kind: str, value: Sequence[Mapping[str, Any]], names: Names) -> list[str]:
    """The values of the flags for a service's secrets or configs."""
    found = []
    for one in value:
        target = one.get("target") or one["source"]
        mode = str(one.get("mode", "")).replace("o", "")
        rest = {key: one.get(key) for key in ("uid", "gid")}
        found.append(joined({"source": names(kind, one["source"]), "target": target, **rest, "mode": mode}))
    return found


def filled_words(value: Sequence[str], names: Names) -> list[str]:
    """The entries, without those that blank variables have made empty."""
    return list(filter(None, value))


def search_words(value: Sequence[str], names: Names) -> list[str]:
    """The search domains as flags take them. Only empty entries mean no search domains, not even those of the host."""
    return filled_words(value, names) or (["."] if value else [])


def platform_constraint(value: str, names: Names) -> list[str]:
    """Nodes that run images for the platform OS/ARCHITECTURE[/VARIANT]. Each node finds the right variant by itself."""
    if not value:
        return []
    system, _, rest = value.lower().partition("/")
    architecture = rest.partition("/")[0]
    if system != "linux" or not architecture:
        raise InvalidArgument(f"{value!r} is not a platform of Linux; write it as linux/amd64")
    return [f"node.platform.arch=={architecture}"]


def ulimit_words(value: Mapping[str, Mapping[str, str]], names: Names) -> list[str]:
    return [f"{name}={limit['soft']}:{limit['hard']}" for name, limit in value.items()]


def preference_words(value: Sequence[Mapping[str, str]], names: Names) -> list[str]:
    return [f"spread={one['spread']}" for one in value]


def gpu_words(value: Sequence[Mapping[str, Any]], names: Names) -> list[str]:
    """Turns requests for devices into the values of their flag.

    Capabilities such as `compute` choose among NVIDIA's libraries. With CDI, a container gets all of them."""
    words = []
    for request in value:
        driver, ids, count = request.get("driver"), request.get("device_ids"), request.get("count", "all")
        if ids and "count" in request:
            raise InvalidArgument("count and device_ids exclude each other; keep one")
        if driver == "cdi":
            if not ids or not all(map(is_device_name, ids)):
                raise InvalidArgument("the driver cdi needs device_ids such as nvidia.com/gpu=0")
            words += ids
            continue
        if not driver and not {"gpu", "nvidia", "compute", "utility"} & set(request.get("capabilities") or ["gpu"]):
            raise InvalidArgument("other devices than GPUs need the driver cdi, and their CDI names as device_ids")
        which = f"device={','.join(ids)}" if ids else "all" if count == "-1" else count
        words.append(f"driver={driver},{which}" if driver else which)
    return words


def resource_words(value: Sequence[Mapping[str, Any]], names: Names) -> list[str]:
    return [f"{one['discrete_resource_spec']['kind']}={one['discrete_resource_spec']['value']}" for one in value]
