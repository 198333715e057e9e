"""The build cache in Docker's JSON and in BuildKit's messages. Pure."""

import re
from collections.abc import Iterable, Sequence

from swarm.basics.errors import InvalidArgument
from swarm.rules.filters import Filters
from swarm.v1.build_cache_pb2 import BuildCacheRecord

from orchestrator.docker.parts import Json
from orchestrator.docker.times import when

FILTERS = ("id", "type")
_CONDITION = re.compile(r"(id|type)(?:==|~=)(.+)")


def listed(record: BuildCacheRecord) -> Json:
    return {
        "ID": record.id,
        "Type": record.type,
        "Description": record.description,
        "InUse": record.in_use,
        "Shared": record.shared,
        "Size": record.size_bytes,
        "CreatedAt": when(record.created_at),
        "LastUsedAt": when(record.last_used_at),
        "UsageCount": 1,  # not counted
    }


def filters_of(conditions: Sequence[str]) -> Filters:
    """Reads filters as BuildKit's clients write them. Raises InvalidArgument."""
    found: dict[str, list[str]] = {}
    for text in filter(None, ",".join(conditions).split(",")):
        condition = _CONDITION.fullmatch(text)
        if condition is None:
            raise InvalidArgument(f"invalid filter '{text[:80]}'; there is until, {', '.join(FILTERS)}")
        found.setdefault(condition[1], []).append(condition[2])
    return found


def chosen(records: Iterable[BuildCacheRecord], filters: Filters) -> list[BuildCacheRecord]:
    ids, types = tuple(filters.get("id", [""])), filters.get("type")
    return [each for each in records if each.id.startswith(ids) and (not types or each.type in types)]
