"""What a command or request returned, and whether a program that relied on an earlier outcome would break."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

_NO_ENTRIES = "[]"  # marks an empty list, whose entries may have any field
_VARYING_KEY = re.compile(r"[0-9a-z]{25}|[0-9a-f]{12,}|\d+(\.\d+){3}")  # ids and addresses


@dataclass(frozen=True)
class Outcome:
    code: int | None  # an exit code, or a status of HTTP; None after a timeout
    succeeded: bool
    fields: frozenset[str] = frozenset()
    said: str = ""

    @classmethod
    def of_command(cls, code: int | None, output: str, errors: str) -> Outcome:
        return cls(code, code == 0, frozenset(fields_of(_documents(output))), errors or output)

    @classmethod
    def of_response(cls, status: int, body: Any) -> Outcome:
        said = body.get("message", "") if isinstance(body, dict) else ""
        return cls(status, status < 400, frozenset(fields_of(body)), said)


def fields_of(value: Any, path: str = "") -> Iterator[str]:
    """The paths of all fields in a JSON document, such as `.spec.ports.target`. The entries of a list share theirs."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield (name := f"{path}.{_VARYING_KEY.sub('*', key)}")
            if key.lower() != "labels":  # their keys are data
                yield from fields_of(inner, name)
    elif value == []:
        yield path + _NO_ENTRIES
    elif isinstance(value, list):
        for inner in value:
            yield from fields_of(inner, path)


def breaks(title: str, before: Outcome, now: Outcome) -> list[str]:
    """A line for each break, such as `swarmctl node ls --format json → no field .ID`."""
    if not before.succeeded:
        return []
    if now.code != before.code:
        found = [f"{before.code} became {now.code}: {' '.join(now.said.split())[-400:]}"]
    else:
        empty = tuple(name.removesuffix(_NO_ENTRIES) + "." for name in now.fields if name.endswith(_NO_ENTRIES))
        missing = {
            name for name in before.fields - now.fields if not (name.startswith(empty) or name.endswith(_NO_ENTRIES))
        }
        found = [f"no field {name}" for name in sorted(missing) if name.rpartition(".")[0] not in missing]
    return [f"{title} → {each}" for each in found]


def _documents(output: str) -> Any:
    """One JSON document, or one on each line. Other output has no fields."""
    for parts in ([output], output.splitlines()):
        try:
            return [json.loads(part) for part in parts]
        except ValueError:
            continue
    return None
