"""Fields of messages by their paths, as the table of Docker's words names them."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message


def value_at(message: Message, path: str) -> Any:
    """None if the field is not set."""
    holder, name = _holder(message, path)
    value = getattr(holder, name)
    if holder.DESCRIPTOR.fields_by_name[name].has_presence:
        return value if holder.HasField(name) else None
    return value or None


def assign(message: Message, path: str, value: Any) -> None:
    holder, name = _holder(message, path)
    if isinstance(value, Message):
        getattr(holder, name).CopyFrom(value)
    elif isinstance(value, list):
        getattr(holder, name).extend(value)
    elif isinstance(value, dict):
        getattr(holder, name).update(value)
    else:
        setattr(holder, name, value)


def _holder(message: Any, path: str) -> tuple[Any, str]:
    *parents, name = path.split(".")
    for parent in parents:
        message = getattr(message, parent)
    return message, name
