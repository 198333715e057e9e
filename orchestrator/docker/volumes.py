"""Volumes of one node, between our messages and Docker's JSON. Pure."""

from collections.abc import Container

from swarm.rules.filters import Filters, has_name, is_true, matches
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.docker.loose import Loose
from orchestrator.docker.parts import Json, parsing, refuse_unknown
from orchestrator.docker.times import when

FILTERS = ("name", "label", "label!", "driver", "dangling", "all")
ANONYMOUS = "com.docker.volume.anonymous"  # the label of a volume with a generated name


def read_volume(document: Loose) -> types.VolumeSpec:
    """Reads Docker's document for a new volume. Raises InvalidArgument."""
    with parsing("the volume"):
        rest = Loose(document)
        spec = types.VolumeSpec(
            name=rest.pop("Name") or "",
            driver=rest.pop("Driver") or "local",
            options=rest.pop("DriverOpts") or {},
            labels=rest.pop("Labels") or {},
        )
        refuse_unknown(rest)
    return spec


def shown_volume(each: control.VolumeOnNode) -> Json:
    size = {"Size": each.size_bytes, "RefCount": len(each.tasks)}
    return {
        "CreatedAt": when(each.created_at),
        "Driver": each.spec.driver or "local",
        "Labels": dict(each.spec.labels) or None,
        "Mountpoint": each.mountpoint,
        "Name": each.spec.name,
        "Options": dict(each.spec.options) or None,
        "Scope": "local",
        **({"UsageData": size} if each.HasField("size_bytes") else {}),
    }


def is_dangling(each: control.VolumeOnNode, unconfirmed: Container[str]) -> bool:
    """Whether nothing uses the volume. `unconfirmed` names the volumes for which no manager could confirm that."""
    return not (each.tasks or each.services or each.spec.name in unconfirmed)


def is_wanted(each: control.VolumeOnNode, filters: Filters, unconfirmed: Container[str] = ()) -> bool:
    """Whether the volume passes the filters. Raises InvalidArgument."""
    fits = {
        "driver": lambda driver: driver == (each.spec.driver or "local"),
        "dangling": lambda word: is_true(word) == is_dangling(each, unconfirmed),
    }
    return has_name(filters, each.spec.name) and matches(filters, fits, each.spec.labels)
