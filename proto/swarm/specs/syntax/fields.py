"""Parses values with several parts: `KEY=VALUE`, comma-separated fields, environments, mounts. Pure."""

import csv
import io
import re
from collections.abc import Iterable, Mapping

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.quantities import byte_count, count, truth
from swarm.specs.syntax.values import MAX_UINT32
from swarm.v1 import types_pb2 as types

ATIME_OPTIONS = ("noatime", "nodiratime", "strictatime")  # of a tmpfs; the default is relatime
PRIVATE, SLAVE, SHARED = ("rprivate", "private"), ("rslave", "slave"), ("rshared", "shared")
PROPAGATIONS = (*PRIVATE, *SLAVE, *SHARED)  # of bind mounts
_MOUNT_TYPES = {"bind": types.MOUNT_TYPE_BIND, "volume": types.MOUNT_TYPE_VOLUME, "tmpfs": types.MOUNT_TYPE_TMPFS}
_VOLUME_KEYS = (
    "volume-nocopy", "volume-subpath", "volume-driver", "volume-label", "volume-opt",
    "volume-create-subpath", "volume-mode", "volume-shared-as",
)  # fmt: skip
_TMPFS_KEYS = ("tmpfs-size", "tmpfs-mode", "tmpfs-uid", "tmpfs-gid", "tmpfs-exec")
_BIND_KEYS = ("bind-create-src", "bind-propagation")
_MOUNT_KEYS = ("type", "source", "target", "readonly", *_BIND_KEYS, *_TMPFS_KEYS, *_VOLUME_KEYS)
_MOUNT_ALIASES = {"src": "source", "destination": "target", "dst": "target", "ro": "readonly"}


def pairs(
    text: str,
    where: str,
    known: Iterable[str],
    aliases: Mapping[str, str] | None = None,
    bare: Iterable[str] = (),
    *,
    lists: Mapping[str, list[str]] | None = None,
    once: bool = False,
) -> dict[str, str]:
    """Parses `a=1,b=2` into a dictionary. Values may be quoted. Keys in `bare` may have no value and then mean true.
    Keys in `lists` may be repeated; all their values are appended there. With `once`, other keys may not."""
    known, bare = tuple(known), tuple(bare)
    found: dict[str, str] = {}
    for word in separated(text, where):
        key, equals, value = word.strip().partition("=")
        key = (aliases or {}).get(key.strip().lower(), key.strip().lower())
        if key not in known:
            raise InvalidArgument(f"{where} {text!r}: {key!r} is not known here; use one of {', '.join(known)}")
        if not equals:
            if key not in bare:
                raise InvalidArgument(f"{where} {text!r}: {key} needs a value, as in {key}=VALUE")
            value = "true"
        if lists is not None and key in lists:
            lists[key].append(value)
        elif once and key in found:
            raise InvalidArgument(f"{where} {text!r}: {key} is given twice")
        found[key] = value
    return found


def separated(text: str, where: str) -> list[str]:
    try:
        rows = list(csv.reader(io.StringIO(text), strict=True))
    except csv.Error as error:
        raise InvalidArgument(f"{where} {text!r} has an unclosed quote ({error})") from error
    if len(rows) != 1:
        raise InvalidArgument(f"{where} {text!r} is empty or spans lines")
    return rows[0]


def labels(words: Iterable[str], where: str) -> dict[str, str]:
    """Parses `KEY=VALUE` or `KEY` (an empty value). If a key is repeated, the last value wins."""
    found: dict[str, str] = {}
    for word in words:
        key, _, value = word.partition("=")
        if not key.strip():
            raise InvalidArgument(f"{where} {word!r} lacks the key; write KEY=VALUE")
        found[key.strip()] = value
    return found


def label_matches(labels: Mapping[str, str], text: str) -> bool:
    """Matches `KEY` if the label exists, and `KEY=VALUE` if it has this value."""
    key, equals, value = text.partition("=")
    return key in labels and (not equals or labels[key] == value)


def assignments(words: Iterable[str], where: str) -> dict[str, str]:
    """Parses `KEY=VALUE`. Both parts are required."""
    found = labels(words, where)
    for word in words:
        if "=" not in word:
            raise InvalidArgument(f"{where} {word!r} lacks a value; write {word}=VALUE")
    return found


def environment(words: Iterable[str], ours: Mapping[str, str], where: str = "--env") -> list[str]:
    """Parses `NAME=VALUE`. `NAME` alone takes its value from the user's own environment, if it is set there."""
    found: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not name or any(character.isspace() for character in name):
            raise InvalidArgument(f"{where} {word!r} needs a name without spaces before the sign =; write NAME=VALUE")
        if equals:
            found[name] = value
        elif name in ours:
            found[name] = ours[name]
    return [f"{name}={value}" for name, value in found.items()]


def mount(text: str, where: str = "--mount") -> types.Mount:
    """Parses `type=volume,source=data,target=/data,readonly`. The default type is volume."""
    lists: dict[str, list[str]] = {"volume-label": [], "volume-opt": []}
    given = pairs(
        text,
        where,
        _MOUNT_KEYS,
        _MOUNT_ALIASES,
        bare=("readonly", "bind-create-src", "volume-nocopy", "volume-create-subpath", "tmpfs-exec"),
        lists=lists,
    )
    kind = given.get("type", "volume")
    if kind not in _MOUNT_TYPES:
        raise InvalidArgument(f"{where} {text!r}: {kind!r} is not a mount type; use one of {', '.join(_MOUNT_TYPES)}")
    target, source = given.get("target", ""), given.get("source", "")
    if not target.startswith("/"):
        raise InvalidArgument(f"{where} {text!r} needs target=/PATH, an absolute path inside the container")
    if kind == "bind" and not source.startswith("/"):
        raise InvalidArgument(f"{where} {text!r}: a bind mount needs source=/PATH, an absolute path on the host")
    if kind != "bind" and (misplaced := given.keys() & _BIND_KEYS):
        raise InvalidArgument(f"{where} {text!r}: {min(misplaced)} belongs to type=bind")
    if kind == "tmpfs" and source:
        raise InvalidArgument(f"{where} {text!r}: a tmpfs has no source; leave it out")
    if kind != "tmpfs" and not given.keys().isdisjoint(_TMPFS_KEYS):
        raise InvalidArgument(f"{where} {text!r}: {', '.join(_TMPFS_KEYS)} belong to type=tmpfs")
    mode = octal(given["tmpfs-mode"], text, where) if "tmpfs-mode" in given else None
    made = types.Mount(
        type=_MOUNT_TYPES[kind],
        source=source,
        target=target,
        read_only=truth(given.get("readonly", "false"), f"{where} {text!r}:"),
        create_source=truth(given.get("bind-create-src", "false"), f"{where} {text!r}:"),
        propagation=propagation(given.get("bind-propagation", ""), f"{where} {text!r}:"),
        tmpfs_size_bytes=byte_count(given["tmpfs-size"], where) if "tmpfs-size" in given else 0,
        tmpfs_mode=mode or 0,
        tmpfs_mode_is_zero=mode == 0,
        tmpfs_uid=count(given.get("tmpfs-uid", "0"), where, MAX_UINT32),
        tmpfs_gid=count(given.get("tmpfs-gid", "0"), where, MAX_UINT32),
        tmpfs_exec=truth(given.get("tmpfs-exec", "false"), f"{where} {text!r}:"),
    )
    if not given.keys().isdisjoint(_VOLUME_KEYS):
        if kind != "volume":
            raise InvalidArgument(f"{where} {text!r}: {', '.join(_VOLUME_KEYS)} belong to type=volume")
        spec = types.VolumeSpec(
            driver=given.get("volume-driver", ""),
            labels=labels(lists["volume-label"], where),
            options=assignments(lists["volume-opt"], where),
        )
        no_copy = truth(given.get("volume-nocopy", "false"), f"{where} {text!r}:")
        subpath = given.get("volume-subpath", "")
        made.volume.CopyFrom(types.VolumeOptions(no_copy=no_copy, subpath=subpath, spec=spec))
        made.volume.create_subpath = truth(given.get("volume-create-subpath", "false"), f"{where} {text!r}:")
        made.volume.mode = octal(given.get("volume-mode", "0"), text, where)
        made.volume.shared_as = given.get("volume-shared-as", "")
    return made


def propagation(word: str, where: str = "") -> str:
    """Parses the propagation of a bind mount. Specs have an empty one for the default, which is private."""
    if word and word not in PROPAGATIONS:
        raise InvalidArgument(
            f"{where} {word[:80]!r} is not a propagation; use one of {', '.join(PROPAGATIONS)}".lstrip()
        )
    return "" if word in PRIVATE else word


def spread(text: str, where: str = "--placement-pref") -> str:
    """`spread=node.labels.zone` → `node.labels.zone`. Spread is the only strategy."""
    strategy, equals, descriptor = text.partition("=")
    if strategy.strip() != "spread" or not equals or not descriptor.strip():
        raise InvalidArgument(f"{where} {text!r} is not a preference; write spread=node.labels.NAME")
    return descriptor.strip()


def split_host(text: str) -> tuple[str, str]:
    """Splits `NAME:ADDRESS` or `NAME=ADDRESS`. The address may be in brackets. A missing part is empty."""
    name, *address = re.split("[:=]", text, maxsplit=1)
    return name, "".join(address).strip("[]")


def host(text: str, where: str = "--host") -> str:
    """`NAME:ADDRESS` or `NAME=ADDRESS` → the line `ADDRESS NAME` of /etc/hosts."""
    name, address = split_host(text)
    if not name or not address:
        raise InvalidArgument(f"{where} {text!r} is not NAME:ADDRESS, as in db:10.1.2.3")
    return f"{address} {name}"


def host_with_colon(text: str) -> str:
    """An extra host as `NAME:ADDRESS`, the only form that the builders of all releases read."""
    return ":".join(split_host(text))


def ulimit(text: str, where: str = "--ulimit") -> types.Ulimit:
    """Parses `nofile=1024:2048`, or `nofile=1024` for both limits."""
    name, equals, values = text.partition("=")
    if not name or not equals:
        raise InvalidArgument(f"{where} {text!r} is not NAME=SOFT[:HARD], as in nofile=1024:2048")
    soft_word, colon, hard_word = values.partition(":")
    soft = _limit(soft_word, where)
    hard = _limit(hard_word, where) if colon else soft
    if hard != -1 and (soft == -1 or soft > hard):
        raise InvalidArgument(f"{where} {text!r}: the soft limit is above the hard limit")
    return types.Ulimit(name=name.lower(), soft=soft, hard=hard)


def _limit(word: str, where: str) -> int:
    return -1 if word in ("-1", "unlimited") else count(word, where)


def capability(text: str, where: str) -> str:
    """`net_admin` → `CAP_NET_ADMIN`. ALL stays ALL."""
    word = text.strip().upper()
    if not word or not word.replace("_", "").isalnum():
        raise InvalidArgument(f"{where} {text!r} is not a capability; write it as NET_ADMIN, or ALL")
    return word if word == "ALL" or word.startswith("CAP_") else f"CAP_{word}"


def octal(word: str, text: str, where: str) -> int:
    """Parses a file mode. `text` is the whole value that the user wrote, for the error."""
    if not re.fullmatch(r"(0o)?[0-7]{1,10}", word):
        raise InvalidArgument(f"{where} {text!r}: {word!r} is not a file mode; write it in octal, as 1777")
    return int(word, 8)
