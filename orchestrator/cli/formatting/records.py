"""The objects that templates see, and how a template finds their fields.

An object has the fields and values that `orchestrator.docker` gives it. Each of its parts also knows the same part of our own
JSON (`messages.as_json`), which has the fields that Docker lacks. A template may write these as we do or as Go would:
`.published_ports` or `.PublishedPorts`. Objects that Docker does not have, such as teams, have only our fields.
"""

from collections.abc import Container, Mapping
from typing import Any

from swarm.basics.errors import InvalidArgument

from orchestrator.cli.formatting.go_values import Time, typed
from orchestrator.cli.formatting.messages import Fields, UserKeys

_MEMBERS = ("service", "network", "spec", "meta", "image", "description")  # their fields also count as the object's
_SPELLED = {"id": "ID", "ip": "IP", "ipam": "IPAM", "ips": "IPs", "cpus": "CPUs", "os": "OS", "tty": "TTY"}
_MISSING = sentinel("_MISSING")


class RecordPart(dict[str, Any]):
    """An object whose keys are final. Fields that it lacks are searched in `whole`."""

    def __init__(self, fields: Mapping[str, Any], whole: Any = None) -> None:
        super().__init__(fields)
        self.whole = whole

    def __bool__(self) -> bool:
        return len(self) > 0 or isinstance(self.whole, Fields)  # `Global: {}` says that a service is global


class TemplateRecord(RecordPart):
    """The object that a template starts from. A field that it does not have is an error."""


def paired(shown: Mapping[str, Any], ours: Any = None, times: Container[str] = ()) -> TemplateRecord:
    """Joins an object in Docker's JSON with ours. Docker's client prints the fields in `times` in Go's format."""

    def fields(value: Mapping[str, Any], own: Any) -> dict[str, Any]:
        return {
            name: pair(name, each, _found(own, name)) if isinstance(each, dict | list) else typed(name, each, times)
            for name, each in value.items()
        }

    def pair(name: str, value: Any, own: Any) -> Any:
        if isinstance(value, list):
            others = own if isinstance(own, list) and len(own) == len(value) else [None] * len(value)
            return [pair("", each, other) for each, other in zip(value, others, strict=True)]
        if not isinstance(value, dict):
            return value
        is_of_user = isinstance(own, UserKeys) or name == "Labels"
        return UserKeys(sorted(value.items())) if is_of_user else RecordPart(fields(value, own), own)

    return TemplateRecord(fields(shown, ours), ours)


def of_ours(document: Mapping[str, Any]) -> TemplateRecord:
    """The record of an object that Docker does not have. Its version and times are where Docker's objects have them."""
    fields = {_spelled(name): value for name, value in document.items() if name != "meta"}
    if meta := document.get("meta"):
        fields |= {**in_go_spelling(meta), "Version": {"Index": meta["version"]}}
    return TemplateRecord(fields, document)


def field_of(value: Any, name: str) -> Any:
    """The field that a template names. None if a part lacks the field. Raises InvalidArgument if a record lacks it."""
    if isinstance(value, Time):
        return value.member(name)
    found = _found(value, name)
    if found is _MISSING and name == "Label":  # `{{.Label "KEY"}}` in lists
        return lambda key: (labels_of(value) or {}).get(key, "")
    if found is _MISSING and isinstance(value, TemplateRecord):
        known = ", ".join(f".{each}" for each in value)
        raise InvalidArgument(f"the format names .{name}, which is not there; there are {known}")
    return None if found is _MISSING else found


def labels_of(value: Any) -> Mapping[str, str] | None:
    """The labels of an object, or of the object behind a row. None if its kind has none."""
    labels = _found(value, "Labels")
    if not isinstance(labels, Mapping) and isinstance(value, RecordPart):
        return labels_of(value.whole)
    return labels if isinstance(labels, Mapping) else None


def in_go_spelling(value: Any) -> Any:
    """The value for the function `json`: our `nano_cpus` becomes `NanoCPUs`."""
    if isinstance(value, list):
        return list(map(in_go_spelling, value))
    if isinstance(value, UserKeys) or not isinstance(value, Mapping):
        return value
    return {
        name if isinstance(value, RecordPart) else _spelled(name): in_go_spelling(each) for name, each in value.items()
    }


def _spelled(name: str) -> str:
    return name if name[:1].isupper() else "".join(_SPELLED.get(word, word.capitalize()) for word in name.split("_"))


def _found(value: Any, name: str) -> Any:
    """Looks up a field. It ignores case and underscores, except in the keys that users chose."""
    if not isinstance(value, dict):
        return _MISSING
    if name in value or isinstance(value, UserKeys):
        return value.get(name, _MISSING)
    sought = name.lower()
    for key in value:
        if key.replace("_", "").lower() == sought:
            return value[key]
    others = [value.whole] if isinstance(value, RecordPart) else [value.get(member) for member in _MEMBERS]
    return next((found for each in others if (found := _found(each, name)) is not _MISSING), _MISSING)
