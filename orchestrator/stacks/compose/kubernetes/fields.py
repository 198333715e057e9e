"""Reads the fields of manifests, and reports those that nobody has read.

A field counts as read once the translation takes its value, accepts it, or says something about it. So a field without a
translation needs no code, only a row in `verdicts.txt`.
Reading never raises: a wrong value is recorded as an error, and yields the default.
"""

import difflib
import math
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from decimal import Decimal
from typing import Any

from swarm.basics.errors import InvalidArgument

from orchestrator.stacks.compose.kubernetes.verdicts import FieldPath, FieldVerdict, names_below
from orchestrator.stacks.compose.nodes import Entrance, Gap, Node, Problems, plain
from orchestrator.stacks.compose.shapes import TRUTHS
from orchestrator.stacks.compose.syntaxes import from_base64

_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
_QUANTITY = re.compile(r"((?:[0-9]{1,20}\.?[0-9]{0,20}|\.[0-9]{1,20})(?:[eE][-+]?[0-9]{1,2})?)([KMGTPE]i|[mkMGTPE]?)")
_UNITS: dict[str, Decimal] = {
    "": Decimal(1),
    "m": Decimal("0.001"),
    **{unit: Decimal(1000**power) for power, unit in enumerate("kMGTPE", 1)},
    **{f"{unit}i": Decimal(1024**power) for power, unit in enumerate("KMGTPE", 1)},
}


class Field:
    """A value in a manifest. It is false if it is missing or empty. `subject` names its object in messages."""

    def __init__(self, node: Node, problems: Problems, subject: str = "", path: tuple[str, ...] = ()) -> None:
        self._node, self._problems, self._subject, self._path = node, problems, subject, path
        self._children: dict[str | int, Field] = {}
        self._is_read = False

    def __bool__(self) -> bool:
        return self._node.value not in (None, "", [], {})

    @property
    def exists(self) -> bool:
        """Whether the manifest has the field, even if it is empty."""
        return self._node.value is not None

    def peek(self) -> Any:
        """The plain value. This does not count as reading."""
        return plain(self._node)

    def put(self, value: Any) -> Node:
        """A value for the Compose document. Later messages about it name this field."""
        return replace(self._node, value=value, key=": ".join(filter(None, (self._subject, ".".join(self._path[-2:])))))

    # ---------------------------------------------------------------------------------------------------------- parts

    def __getitem__(self, name: str) -> Field:
        node = self._as(dict, "a mapping").get(name, self._node.with_value(None))
        return self._child(name, node, (*self._path, name))

    def __contains__(self, name: str) -> bool:
        return name in self._as(dict, "a mapping")

    def pairs(self) -> dict[str, Field]:
        return {name: self[name] for name in self._as(dict, "a mapping")}

    def entries(self) -> list[Field]:
        *above, name = self._path
        nodes = enumerate(self._as(list, "a list"))
        return [self._child(number, node, (*above, f"{name}[{number}]")) for number, node in nodes]

    def _child(self, key: str | int, node: Node, path: tuple[str, ...]) -> Field:
        if key not in self._children:
            self._children[key] = Field(node, self._problems, self._subject, path)
        return self._children[key]

    def _as(self, kind: type[Any], noun: str) -> Any:
        if isinstance(self._node.value, kind):
            return self._node.value
        if self:
            self.refuse(f"must be {noun}")
        return kind()

    # --------------------------------------------------------------------------------------------------------- values

    def required(self) -> Field:
        if not self:
            self.refuse("is missing")
        return self

    def text(self, default: str = "") -> str:
        self.accept()
        return str(self._as(str, "a string") or default)

    def texts(self) -> list[str]:
        return [entry.text() for entry in self.entries()]

    def labels(self) -> dict[str, str]:
        return {name: value.text() for name, value in self.pairs().items()}

    def name(self) -> str:
        """The name of an object."""
        text = self.required().text()
        if text and not _NAME.fullmatch(text):
            self.refuse(f"{text[:80]!r} is not a name; write lower-case letters, digits, '-' and '.'")
        return text

    def number(self, default: int = 0) -> int:
        """The value as a whole number. As in Kubernetes, a leading 0 means octal."""
        text = self.text(str(default))
        if re.fullmatch(r"0o?[0-7]{1,11}|0|[1-9][0-9]{0,11}", text):
            return int(text, 8 if text.startswith("0") else 10)
        self.refuse(f"{text[:80]!r} is not a whole number of 0 or more")
        return default

    def quantity(self, unit: Decimal = Decimal(1)) -> int:
        """How many of the unit `512Mi` or `250m` is, rounded up."""
        if found := _QUANTITY.fullmatch(text := self.text("0")):
            return math.ceil(Decimal(found[1]) * _UNITS[found[2]] / unit)
        self.refuse(f"{text[:80]!r} is not a quantity; write it as 250m, 2 or 512Mi")
        return 0

    def size(self) -> int:
        """The value in bytes. 0 for Docker's spelling of megabytes, which means something else here."""
        if found := re.fullmatch("([1-9][0-9]{0,5})m", self.text()):
            self.warn(f"ignored: m means thousandths of a byte; write {found[1]}Mi")
            return 0
        return self.quantity()

    def flag(self, *, default: bool = False) -> bool:
        text = self.text(str(default))
        if text.lower() not in TRUTHS:
            self.refuse(f"{text[:80]!r} is neither true nor false")
        return TRUTHS.get(text.lower(), default)

    def choice[T](self, meanings: Mapping[str, T]) -> T:
        """The meaning of the field's text. The first one is the default."""
        first = next(iter(meanings))
        if (text := self.text(first)) not in meanings:
            self.refuse(f"{text[:80]!r} is not possible; write {' or '.join(meanings)}")
        return meanings.get(text, meanings[first])

    def word(self, *words: str) -> str:
        """The field's text, which must be one of these words. The first one is the default."""
        return self.choice({word: word for word in words})

    def decoded(self) -> bytes:
        try:
            return from_base64(self.text())
        except InvalidArgument as error:
            self.refuse(str(error))
            return b""

    # ------------------------------------------------------------------------------------------------------- verdicts

    def accept(self, *values: Any) -> None:
        """Marks the field as read, because it needs no translation.

        With `values`: only if it has one of them, because the swarm behaves so anyway."""
        self._is_read |= self.exists and (not values or self.peek() in values)

    def warn(self, message: str) -> None:
        self.accept()
        self._problems.warn(self.put(None), message)

    def refuse(self, message: str) -> None:
        self.accept()
        self._problems.error(self.put(None), message)

    def gap(
        self, message: str, services: Collection[str] | None, opens: Callable[[Entrance], bool] | None = None
    ) -> None:
        """Records that these services would lose a protection or data without the field."""
        self.accept()
        self._problems.gaps.append(Gap(self.put(None), message, services, opens))

    def pass_over(self, name: str) -> None:
        """Marks the field as one that has no effect, which does no harm. `name` stands for all such fields in one line."""
        self.accept()
        self._problems.harmless.add(name)

    def report_unread(
        self,
        place: FieldPath,
        services: Collection[str] | None,
        inherited: FieldVerdict | None = None,
        advice: str = "",
    ) -> None:
        """Gives each part that nobody has read its verdict. It goes only as deep as the reader or the table does."""
        if self._is_read or _is_empty(self._node):
            return
        verdict, known = place.verdict(self.peek()) or inherited, names_below(place)
        if isinstance(self._node.value, str) or not (known or self._is_touched()):
            self._report(verdict, advice, services)
        elif isinstance(self._node.value, list):
            for entry in self.entries():
                entry.report_unread(place, services, verdict)
        else:
            known |= set(map(str, self._children))
            missed = sorted(known - self._node.value.keys())
            for name, child in self.pairs().items():
                near = [] if name in known else difflib.get_close_matches(name, missed, 1, cutoff=0.85)
                child.report_unread(place.child(name), services, verdict, f"do you mean {near[0]}?" if near else "")

    def _report(self, verdict: FieldVerdict | None, advice: str, services: Collection[str] | None) -> None:
        if verdict is None and advice:
            self.gap(f"this field would have no effect; {advice}", services)
        elif verdict is None:
            self.warn("ignored: the swarm does not know this field here")
        elif verdict.word == "harmless":
            self.pass_over(verdict.field.rpartition("*.")[2].removesuffix(".max*"))
        elif verdict.word == "warned":
            self.warn(f"ignored: {verdict.text}")
        elif verdict.word == "refused if new":
            self.gap(verdict.text, services)
        elif verdict.word == "refused":
            self.refuse(verdict.text)

    def _is_touched(self) -> bool:
        return self._is_read or any(child._is_touched() for child in self._children.values())


def _is_empty(node: Node) -> bool:
    if isinstance(node.value, dict):
        return all(map(_is_empty, node.value.values()))
    return not node.value
