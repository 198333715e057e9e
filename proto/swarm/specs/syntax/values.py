"""The types of single values: how to parse, check and show each of them.

A setting (`swarm.specs.syntax.setting`) combines one of these types with a field of the spec.
"""

import shlex
from collections.abc import Callable, Mapping
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax import quantities, wording
from swarm.specs.syntax.checks import MAX_DURATION, check_count, check_duration, check_range, check_text, refuse

MAX_WORDS = 1024
MIN_MEMORY = 4 << 20  # containers do not start with less; Docker has the same limit
MAX_TEXT = 128 << 10  # characters of one argument or variable, the limit of Linux
MAX_UINT32 = 2**32 - 1

type Check = Callable[[str, Any], None]  # (field, value): raises InvalidArgument, see `refuse`


class Text:
    """Any text. `check` can restrict it."""

    def __init__(self, metavar: str, check: Check | None = None) -> None:
        self.metavar = metavar
        self._check = check

    def parse(self, text: str, where: str) -> Any:
        """Converts the user's text for the spec. `where` is the flag's name, for the error. Raises InvalidArgument."""
        return text

    def check(self, field: str, value: Any) -> None:
        """Raises InvalidArgument if the value is not allowed in a spec, wherever it came from."""
        check_text(field, value)
        if self._check is not None:
            self._check(field, value)

    def show(self, value: Any) -> str:
        """The value in the form that the flag accepts."""
        return str(value)


class Words(Text):
    """A command, written like in a shell."""

    def parse(self, text: str, where: str) -> list[str]:
        try:
            return shlex.split(text)
        except ValueError as error:
            raise InvalidArgument(f"{where} {text!r} cannot be split into words: {str(error).lower()}") from error

    def check(self, field: str, value: Any) -> None:
        check_count(field, len(value), MAX_WORDS)
        for word in value:
            check_text(field, word, maximum=MAX_TEXT)
        if self._check is not None:
            self._check(field, value)

    def show(self, value: Any) -> str:
        return " ".join(value)


class Number(Text):
    """A whole number."""

    def __init__(self, minimum: int, maximum: int) -> None:
        super().__init__("N")
        self._minimum, self._maximum = minimum, maximum

    def parse(self, text: str, where: str) -> int:
        try:
            value = int(text)
        except ValueError:
            raise InvalidArgument(f"{where} {text!r} is not a whole number") from None
        self.check(where, value)
        return value

    def check(self, field: str, value: int) -> None:
        if not self._minimum <= value <= self._maximum:
            raise refuse(field, f"{value} is out of range; give a number from {self._minimum} to {self._maximum}")


class Count(Number):
    """A whole number that is not negative."""

    def __init__(self, maximum: int = 2**63 - 1) -> None:
        super().__init__(0, maximum)

    def parse(self, text: str, where: str) -> int:
        return quantities.count(text, where, self._maximum)


class Cpus(Text):
    """Billionths of a CPU."""

    def __init__(self) -> None:
        super().__init__("CPUS")

    def parse(self, text: str, where: str) -> int:
        return quantities.nano_cpus(text, where)

    def check(self, field: str, value: int) -> None:
        if not 1_000_000 <= value <= 10_000 * 10**9:
            raise refuse(field, f"{value / 1e9:g} CPUs are out of range; give 0.001 to 10000")

    def show(self, value: int) -> str:
        return wording.cpus(value)


class Memory(Text):
    """Bytes of memory for a task."""

    def __init__(self) -> None:
        super().__init__("BYTES")

    def parse(self, text: str, where: str) -> int:
        return quantities.byte_count(text, where)

    def check(self, field: str, value: int) -> None:
        if value < MIN_MEMORY:
            raise refuse(field, f"{value} bytes is too small; give at least 4 MiB (4m)")

    def show(self, value: int) -> str:
        return wording.memory(value)


class Swap(Text):
    """Bytes of swap; -1 means unlimited."""

    def __init__(self) -> None:
        super().__init__("BYTES")

    def parse(self, text: str, where: str) -> int:
        return -1 if text.strip() == "-1" else quantities.byte_count(text, where)

    def check(self, field: str, value: int) -> None:
        if value < -1:
            raise refuse(field, "must be -1 (unlimited) or more")

    def show(self, value: int) -> str:
        return "unlimited" if value == -1 else wording.memory(value)


class Span(Text):
    """A duration from `minimum` to `maximum` seconds. 0 always means the default."""

    def __init__(self, minimum: float = 0.0, maximum: float = MAX_DURATION) -> None:
        super().__init__("DURATION")
        self._minimum, self._maximum = minimum, maximum

    def parse(self, text: str, where: str) -> Any:
        return quantities.duration(text, where)

    def check(self, field: str, value: Any) -> None:
        check_duration(field, value, minimum=self._minimum, maximum=self._maximum)

    def show(self, value: Any) -> str:
        return wording.duration(value.seconds + value.nanos / 1e9)


class Ratio(Text):
    """A number from 0 to 1."""

    def __init__(self) -> None:
        super().__init__("RATIO")

    def parse(self, text: str, where: str) -> float:
        try:
            value = float(text)
        except ValueError:
            value = -1.0
        if not 0.0 <= value <= 1.0:
            raise InvalidArgument(f"{where} {text!r} is not a ratio; write a number from 0 to 1, as 0.25")
        return value

    def check(self, field: str, value: float) -> None:
        check_range(field, value, 0, 1)

    def show(self, value: float) -> str:
        return f"{value:g}"


class Choice(Text):
    """A value of an enum in the .proto files. The words come from its names: RESTART_CONDITION_ON_FAILURE is
    `on-failure`."""

    def __init__(self, enum: Any, refused: Mapping[str, str] | None = None) -> None:
        """`refused` maps words that this field does not allow to the reason."""
        self._enum = enum.DESCRIPTOR
        self._refused = refused or {}
        words = {wording.enum_word(self._enum, value.number): value.number for value in self._enum.values}
        self._words: dict[str, int] = {
            word: number for word, number in words.items() if word and word not in self._refused
        }
        super().__init__("|".join(self._words))

    def parse(self, text: str, where: str) -> int:
        if text not in self._words:
            raise InvalidArgument(f"{where} {text!r} is not known; write one of {', '.join(self._words)}")
        return self._words[text]

    def check(self, field: str, value: int) -> None:
        word = self.show(value)
        if word in self._refused:
            raise refuse(field, f"{self._refused[word]}; use {' or '.join(self._words)}")
        if word not in self._words:
            raise refuse(field, f"the value {value} is not known; use {' or '.join(self._words)}")

    def show(self, value: int) -> str:
        return wording.enum_word(self._enum, value)
