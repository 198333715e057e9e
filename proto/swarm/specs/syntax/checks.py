"""Checks of single values for all kinds of objects: names, labels, durations, numbers."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from google.protobuf.duration_pb2 import Duration

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument
from swarm.specs.syntax import wording

MAX_NAME = 63  # the limit of a DNS label: containers look up services by name
MAX_LABELS = 256
MAX_LABEL_BYTES = 64 << 10  # for all labels of one object together
MAX_DURATION = 365 * 86400.0  # seconds
_NAME = re.compile(r"[a-zA-Z0-9](?:[-_]*[a-zA-Z0-9])*")
_DOTTED_NAME = re.compile(r"[a-zA-Z0-9](?:[-_.]*[a-zA-Z0-9])*")


class InvalidField(InvalidArgument):
    """A field of a spec is wrong. The message starts with its path: `task.container.env: …`."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(field, problem)
        self.field, self.problem = field, problem

    def __str__(self) -> str:
        return f"{self.field}: {self.problem}"


def refuse(field: str, problem: str) -> InvalidArgument:
    return InvalidField(field, problem)


@contextmanager
def in_field(field: str) -> Iterator[None]:
    """Reports an InvalidArgument as a problem of `field`."""
    try:
        yield
    except InvalidArgument as error:
        raise refuse(field, str(error)) from None


def check_name(field: str, name: str, *, dots: bool = False, maximum: int = MAX_NAME) -> None:
    """Checks a name that a user chose. Most names become a DNS label."""
    if not name:
        raise refuse(field, "a name is required")
    allowed = "letters, digits, '-', '_'" + (" and '.'" if dots else "")
    if len(name) > maximum:
        raise refuse(field, f"{name[:maximum]!r}… has {len(name)} characters; at most {maximum} are allowed")
    if not (_DOTTED_NAME if dots else _NAME).fullmatch(name):
        raise refuse(field, f"{name!r} must consist of {allowed}, and begin and end with a letter or digit")


def check_text(field: str, value: str, *, maximum: int = 4096, empty: bool = True) -> None:
    """Checks the length of a text, and refuses NUL characters because no program can receive them."""
    if not value and not empty:
        raise refuse(field, "must not be empty")
    if "\0" in value:
        raise refuse(field, "must not contain a NUL character")
    if len(value) > maximum:
        raise refuse(field, f"has {len(value)} characters; at most {maximum} are allowed")


def check_labels(field: str, labels: Mapping[str, str]) -> None:
    if len(labels) > MAX_LABELS:
        raise refuse(field, f"has {len(labels)} labels; at most {MAX_LABELS} are allowed")
    size = 0
    for key, value in labels.items():
        if not key or not key.isprintable() or any(character.isspace() or character == "=" for character in key):
            raise refuse(field, f"{key!r} is not a label name: it must not be empty or contain spaces or '='")
        check_text(f"{field}.{key}", value, maximum=MAX_LABEL_BYTES)
        size += len(key) + len(value)
    if size > MAX_LABEL_BYTES:
        raise refuse(field, f"is {size} bytes large; at most {MAX_LABEL_BYTES} are allowed")


def check_duration(field: str, value: Duration, *, minimum: float = 0.0, maximum: float = MAX_DURATION) -> None:
    """Checks that a duration is between `minimum` and `maximum` seconds. 0 is allowed and means the default."""
    seconds = seconds_of(value)
    if seconds < 0:
        raise refuse(field, f"{seconds:g} s is negative; give a duration of 0 or more")
    if seconds == 0:
        return
    if seconds < minimum:
        raise refuse(field, f"{wording.duration(seconds)} is too short; give at least {wording.duration(minimum)}")
    if seconds > maximum:
        raise refuse(field, f"{wording.duration(seconds)} is too long; at most {wording.duration(maximum)} is allowed")


def check_range(field: str, value: float, minimum: float, maximum: float) -> None:
    if not minimum <= value <= maximum:
        raise refuse(field, f"{value:g} is out of range; give a number from {minimum:g} to {maximum:g}")


def check_count(field: str, count: int, maximum: int) -> None:
    if count > maximum:
        raise refuse(field, f"has {count} entries; at most {maximum} are allowed")


def check_line(field: str, text: str) -> None:
    """Checks text that appears in messages. It must be short and printable, without line breaks."""
    check_text(field, text)
    if not text.isprintable():
        raise refuse(field, f"{text!r} must not contain line breaks or control characters")
