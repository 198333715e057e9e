"""Says what follows from a field that the translation has not read. The data is in `verdicts.txt`.

A section begins with `[TYPES] TITLE`. Each row is `FIELDS | VERDICT | TEXT`. A field is a path without the positions in lists,
and may have wildcards and `=VALUE`. The first row that matches counts, and also covers what is below its field.

* applied: the translation reads the field, so the row only documents it. With a value: the swarm behaves so anyway.
* harmless, warned, refused: the text says what follows.
* refused if new: the workload could run, but would lose a guard or data. That is a gap, which `gaps` decides.
* see: the text names the type of the field.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cache, lru_cache
from importlib.resources import files
from typing import Any, NamedTuple

_CACHED = 4096  # places; users choose the names of annotations


class FieldRow(NamedTuple):
    fields: Sequence[str]
    verdict: str
    text: str


class FieldSection(NamedTuple):
    types: Sequence[str]
    title: str
    rows: list[FieldRow]


class FieldVerdict(NamedTuple):
    """What follows from one field, which is named as in its row."""

    field: str
    word: str
    text: str


@cache
def sections() -> list[FieldSection]:
    found: list[FieldSection] = []
    for line in files(__package__).joinpath("verdicts.txt").read_text().splitlines():
        if line.startswith("["):
            types, _, title = line[1:].partition("] ")
            found.append(FieldSection(types.split(), title, []))
        elif line and not line.startswith("#"):
            fields, verdict, text = line.split(" | ")
            found[-1].rows.append(FieldRow(fields.split(), verdict, text))
    return found


@cache
def _verdicts(type_: str) -> list[FieldVerdict]:
    rows = (row for section in sections() if type_ in section.types for row in section.rows)
    return [FieldVerdict(field, row.verdict, row.text) for row in rows for field in row.fields]


@dataclass(frozen=True)
class FieldPath:
    """A path in a type. `kind`: that of the whole object, which is the type of its `spec`."""

    kind: str
    type: str = "Object"
    path: str = ""

    def child(self, name: str) -> FieldPath:
        place = FieldPath(self.kind, self.type, f"{self.path}.{name}" if self.path else name)
        if (place.type, place.path) == ("Object", "spec"):
            return FieldPath(self.kind, self.kind)
        return next((FieldPath(self.kind, each.text) for each in _matching(place) if each.word == "see"), place)

    def verdict(self, value: Any) -> FieldVerdict | None:
        """The verdict on this field if it has this value. A list has a value if all its entries have it."""
        for each in _matching(self):
            path, _, wanted = each.field.partition("=")
            if not wanted and each.word not in ("applied", "see"):
                return each
            if wanted and all(fnmatchcase(str(one), wanted) for one in (value if isinstance(value, list) else [value])):
                return each._replace(field=path)
        return None


@lru_cache(_CACHED)
def _matching(place: FieldPath) -> list[FieldVerdict]:
    return [each for each in _verdicts(place.type) if fnmatchcase(place.path, each.field.partition("=")[0])]


@lru_cache(_CACHED)
def names_below(place: FieldPath) -> frozenset[str]:
    """The names that rows have directly below the place. A wildcard stands for one name here."""
    own = place.path.split(".") if place.path else []
    paths = (each.field.partition("=")[0].split(".") for each in _verdicts(place.type))
    return frozenset(
        path[len(own)] for path in paths if len(path) > len(own) and all(map(fnmatchcase, own, path, strict=False))
    )
