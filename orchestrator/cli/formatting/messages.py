"""Converts protobuf messages to JSON for users and scripts.

The JSON contains every field under its name in the `.proto` file, even if it is unset. Only a `oneof` shows just the chosen
member. Values are converted as follows:

* An unset message is null.
* Enum values and durations are the words that flags accept (`on-failure`, `1h30m`).
* Times are in RFC 3339 format, in UTC.
* Bytes are text if they are ASCII (for example PEM), otherwise base64.
"""

import base64
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message
from swarm.basics.clock import rfc3339

from orchestrator.wording import words


class UserKeys(dict[str, Any]):
    """A map with user-defined keys, such as labels. They are never renamed."""


class Fields(dict[str, Any]):
    """The fields of a message. `kind` is the name of its type."""

    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind = kind


def as_json(message: Message) -> dict[str, Any]:
    """Converts a message for `json.dumps`."""
    found = Fields(message.DESCRIPTOR.name)
    for field in message.DESCRIPTOR.fields:
        oneof = field.containing_oneof
        if oneof is not None and message.WhichOneof(oneof.name) != field.name:
            continue
        found[field.name] = _field(message, field)
    return found


def _field(message: Any, field: Any) -> Any:
    value = getattr(message, field.name)
    if not field.is_repeated:
        if field.message_type is not None and not message.HasField(field.name):
            return None
        return _value(field, value)
    entry = field.message_type
    if entry is not None and entry.GetOptions().map_entry:
        of = entry.fields_by_name["value"]
        return UserKeys({str(key): _value(of, value[key]) for key in sorted(value)})
    return [_value(field, item) for item in value]


def _value(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        convert: Callable[[Any], Any] = _WELL_KNOWN.get(str(field.message_type.full_name), as_json)
        return convert(value)
    if field.enum_type is not None:
        return words.enum_word(field.enum_type, value) or None
    if isinstance(value, bytes):
        return (value if value.isascii() else base64.b64encode(value)).decode()
    # Rounding avoids digits such as 0.20000000298, which come from 32-bit floats.
    return float(f"{value:.6g}") if isinstance(value, float) else value


_WELL_KNOWN: dict[str, Callable[[Any], Any]] = {
    "google.protobuf.Timestamp": lambda moment: rfc3339(moment.seconds, moment.nanos),
    "google.protobuf.Duration": lambda span: words.duration(span.seconds + span.nanos / 1e9),
}
