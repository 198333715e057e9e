"""Devices and generic resources: `--device` gives a device to a container, `--generic-resource` reserves countable
resources."""

import re
from collections.abc import Iterable

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax.checks import refuse
from swarm.specs.syntax.quantities import count
from swarm.v1 import types_pb2 as types

_ACCESS = re.compile(r"[rwm]{1,3}")
_KIND = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*")
_CDI_KIND = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,62}/[A-Za-z][A-Za-z0-9_.-]{0,62}")
_ID = re.compile(r"[!-~]{1,256}")
MAX_COUNT = 1 << 20


def device(text: str, where: str) -> types.Device:
    """Parses `/dev/fuse`, `/dev/sdc:/dev/xvdc` or `/dev/sdc:/dev/xvdc:r`."""
    host, *rest = text.split(":")
    access = rest.pop() if rest and _ACCESS.fullmatch(rest[-1]) else "rwm"
    made = types.Device(host=host, container=rest[0] if rest else host, access=access)
    if len(rest) > 1:
        raise InvalidArgument(
            f"{where} {text!r} is not HOST[:CONTAINER[:ACCESS]], as in /dev/fuse or /dev/sdc:/dev/xvdc:r"
        )
    check_device(where, made)
    return made


def check_device(field: str, wanted: types.Device) -> None:
    for path in (wanted.host, wanted.container):
        if not path.startswith("/dev/") or ".." in path.split("/") or not path.isprintable():
            raise refuse(field, f"{path!r} is not the path of a device, such as /dev/fuse")
    if not _ACCESS.fullmatch(wanted.access):
        raise refuse(field, f"{wanted.access!r} is not an access mode; combine r, w and m (read, write, mknod)")


def show_device(wanted: types.Device) -> str:
    return f"{wanted.host}:{wanted.container}:{wanted.access}"


def is_cdi_kind(kind: str) -> bool:
    """Whether it is VENDOR/CLASS, as in `nvidia.com/gpu`. See `cdi`."""
    return _CDI_KIND.fullmatch(kind) is not None


def reserved(text: str, where: str) -> types.GenericResource:
    """Parses what a task reserves, for example `gpu=2`."""
    kind, _, number = text.partition("=")
    made = types.GenericResource(kind=kind.strip(), count=count(number or "1", where))
    check_reserved(where, made)
    return made


def check_reserved(field: str, wanted: types.GenericResource) -> None:
    if not _KIND.fullmatch(wanted.kind) and not is_cdi_kind(wanted.kind):
        raise refuse(field, f"{wanted.kind!r} is not a resource kind; write KIND=COUNT, as in gpu=2")
    if not 0 < wanted.count <= MAX_COUNT or wanted.ids or wanted.aliases:
        raise refuse(field, f"{wanted.kind}: a service must reserve a count of at least 1")
    if wanted.wanted_id and (wanted.count != 1 or not _ID.fullmatch(wanted.wanted_id)):
        raise refuse(field, f"{wanted.kind}: {wanted.wanted_id[:80]!r} is not the id of one resource")


def offered(texts: Iterable[str]) -> list[types.GenericResource]:
    """Parses what a node offers: `gpu=2`, or one id for each as in `gpu=UUID1,UUID2`. Raises InvalidArgument."""
    ids: dict[str, list[str]] = {}
    for text in texts:
        kind = ""
        for word in filter(None, text.split(",")):
            name, equals, value = word.rpartition("=")
            kind = name if equals else kind
            if not _KIND.fullmatch(kind) or not value:
                raise InvalidArgument(f"{text!r} is not KIND=COUNT or KIND=ID,ID…, as in gpu=2 or gpu=UUID1,UUID2")
            ids.setdefault(kind, []).append(value)
    return [_offer(kind, values) for kind, values in ids.items()]


def _offer(kind: str, values: list[str]) -> types.GenericResource:
    if len(values) == 1 and values[0].isdecimal():
        return types.GenericResource(kind=kind, count=int(values[0]))
    return types.GenericResource(kind=kind, count=len(set(values)), ids=dict.fromkeys(values))


def show_resource(resource: types.GenericResource) -> str:
    return f"{resource.kind}={resource.wanted_id or ','.join(resource.ids) or resource.count}"


def environment(held: Iterable[types.GenericResource]) -> list[str]:
    """The variables that give a container its task's resources: `DOCKER_RESOURCE_GPU=UUID1,UUID2`, or the count if
    there are no ids. CDI devices need none."""
    plain = (each for each in held if not is_cdi_kind(each.kind))
    return [f"DOCKER_RESOURCE_{each.kind.upper()}={','.join(each.ids) or each.count}" for each in plain]
