"""Go templates for `--format`, for example `{{.Name}}`, `{{json .Spec}}` or `{{range …}}…{{end}}`.

`swarm.text.go_templates` evaluates them. This module adds the fields of objects and the functions of Docker's client.
Objects have the types that
`json.loads` returns. Fields may have Docker's names (`cli.formatting.docker_names`) or ours: `.UpdateStatus` means
`update_status`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import visible_in_json
from swarm.text.go_templates import evaluation
from swarm.text.go_templates.functions import Functions
from swarm.text.go_templates.printing import as_bytes, as_text, from_bytes, valid_unicode

from orchestrator.cli.formatting.docker_names import all_renamed, renamed
from orchestrator.cli.formatting.messages import Fields, UserKeys

# The fields of these members are also found in the object itself.
MEMBERS = ("service", "network", "spec", "meta", "image", "description")


class Record(dict[str, Any]):
    """An object with a fixed set of fields, which have Docker's names. Other fields are searched in `whole`, and are an
    error if they are not there."""

    def __init__(self, fields: Mapping[str, Any], whole: Any = None) -> None:
        super().__init__(fields)
        self.whole = whole


class Template:
    """A parsed template. Raises InvalidArgument if the template is not valid."""

    def __init__(self, text: str) -> None:
        if "{{" in text.rpartition("}}")[2]:
            raise InvalidArgument(f"the template {text!r} has {{{{ without }}}}")
        self._template = evaluation.Template(text, evaluation.Dialect(_field, FUNCTIONS, _is_true))

    def render(self, value: Any, shown: Callable[[str], str] = str) -> str:
        """The text for one object. `shown` changes the text of each value, but not the template's own text."""
        return valid_unicode(self._template.render(value, shown, _unescaped))


def headings_of(template: str, known: Mapping[str, str]) -> list[str]:
    """The headings for a template whose columns are separated by tabs. `known` maps fields to headings."""
    return [
        " ".join(known.get(name, name.upper()) for name in re.findall(r"(?:\.\w+)*\.(\w+)", column))
        for column in _unescaped(template).split("\t")
    ]


def labels_of(document: Any) -> dict[str, str]:
    """The labels in Docker's format, if the object has labels."""
    labels = _found(document, "Labels")
    return {"Labels": ",".join(f"{key}={value}" for key, value in labels.items())} if isinstance(labels, dict) else {}


def _unescaped(text: str) -> str:
    """Replaces `\\t` and `\\n`, which shells pass on unchanged."""
    return text.replace("\\t", "\t").replace("\\n", "\n")


def _is_true(value: Any) -> bool:
    return bool(value) or isinstance(value, Fields)  # `global: {}` says that a service is global


def _field(value: Any, name: str) -> Any:
    found = _found(value, name)
    if found is _MISSING and name == "Label":
        return partial(_label, value)
    if found is _MISSING and isinstance(value, Record):
        found = _found(value.whole, name)
        if found is _MISSING:
            known = ", ".join(f".{each}" for each in value)
            raise InvalidArgument(f"the format names .{name}, which is not there; there are {known}")
    return None if found is _MISSING else found


_MISSING = object()


def _found(value: Any, name: str) -> Any:
    """Finds a field by Docker's name or by ours. Also searches the members that Docker's objects do not have."""
    if not isinstance(value, Mapping):
        return _MISSING
    if name in value or isinstance(value, UserKeys):
        return value.get(name, _MISSING)
    sought = name.lower()
    for fields in (renamed(value), value):
        plain = {key.replace("_", "").lower(): key for key in fields}
        if sought in plain:
            return fields[plain[sought]]
    found = (_found(value.get(member), name) for member in MEMBERS)
    return next((each for each in found if each is not _MISSING), _MISSING)


def _label(value: Any, key: str) -> str:
    """Docker's `{{.Label "KEY"}}` in lists; empty if there is no such label."""
    labels = _found(value.whole if isinstance(value, Record) else value, "Labels")
    return str(labels.get(key, "")) if isinstance(labels, Mapping) else ""


def _json(value: Any) -> str:
    fields = all_renamed(value)
    if isinstance(value, Record):  # its own fields have Docker's names already, such as `timeNano`
        fields = {name: all_renamed(field) for name, field in value.items()}
    return visible_in_json(json.dumps(fields, ensure_ascii=False))


FUNCTIONS: Functions = {
    "json": _json,
    "upper": lambda value: as_text(value).upper(),
    "lower": lambda value: as_text(value).lower(),
    "title": lambda value: re.sub(r"\b\w", lambda first: first[0].upper(), as_text(value)),
    "join": lambda values, separator: separator.join(as_text(value) for value in values or ()),
    "split": lambda text, separator: as_text(text).split(separator) if separator else list(as_text(text)),
    "pad": lambda text, before, after: text and " " * before + as_text(text) + " " * after,
    "truncate": lambda text, length: from_bytes(as_bytes(as_text(text))[:length]),
}
