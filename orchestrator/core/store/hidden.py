"""Keeps secret fields, such as passwords and private keys, out of the API's responses. `Kind.hidden` lists these fields."""

from collections.abc import Iterable
from typing import Any

from google.protobuf.field_mask_pb2 import FieldMask

from orchestrator.core.store import copy_of, kind_of


def without_hidden_fields(obj: Any, *, listed: bool = False) -> Any:
    """The object without its hidden fields. With `listed`, also without the large fields that the API's lists omit."""
    kind = kind_of(obj)
    hidden = kind.hidden + (kind.unlisted if listed else ())
    if not hidden:
        return obj
    bare = copy_of(obj)
    for path in hidden:
        parent, field = _parent_and_field_name(bare, path)
        parent.ClearField(field)
    return bare


def copy_missing_hidden_fields(new: Any, old: Any) -> None:
    """Copies missing hidden fields from `old` to `new`. Clients cannot send them back, because they never see them."""
    for path in kind_of(new).hidden:
        parent, name = _parent_and_field_name(new, path)
        if not any(field.name == name for field, _ in parent.ListFields()):
            FieldMask(paths=[path]).MergeMessage(old, new)


def field_values_at(obj: Any, paths: Iterable[str]) -> list[Any]:
    """The values of the fields at the dotted `paths`, such as `spec.data`."""
    return [getattr(*_parent_and_field_name(obj, path)) for path in paths]


def _parent_and_field_name(message: Any, path: str) -> tuple[Any, str]:
    """The message that contains the field at `path`, and the field's name."""
    *parents, field = path.split(".")
    for name in parents:
        message = getattr(message, name)
    return message, field
