"""Go templates for `--format`, for example `{{.Name}}`, `{{json .Spec}}` or `{{range …}}…{{end}}`.

`swarm.text.go_templates` evaluates them. This module adds the functions of Docker's client, and `records` finds the fields.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.text.go_templates import evaluation
from swarm.text.go_templates.functions import Functions
from swarm.text.go_templates.limits import Budget
from swarm.text.go_templates.printing import MAX_WIDTH, as_bytes, as_text, from_bytes, valid_unicode

from orchestrator.cli.formatting.json_text import json_text
from orchestrator.cli.formatting.messages import Fields
from orchestrator.cli.formatting.records import field_of, in_go_spelling

# For each object, so a long list needs no more than a short one. Text counts each time that a function handles it.
MAX_STEPS = 1_000_000
MAX_CHARACTERS = 64 << 20
MAX_OUTPUT = 512 << 20  # characters for all objects together, because a list is printed only when it is complete


class Template:
    """A parsed template. Raises InvalidArgument if the template is not valid, or exceeds a limit."""

    def __init__(self, text: str) -> None:
        if "{{" in text.rpartition("}}")[2]:
            raise InvalidArgument(f"the template {text!r} has {{{{ without }}}}")
        self._budget, self._printed = Budget(MAX_STEPS, MAX_CHARACTERS), 0
        self._template = evaluation.Template(text, evaluation.Dialect(field_of, FUNCTIONS, _is_true), self._budget)

    def render(self, value: Any, shown: Callable[[str], str] = str) -> str:
        """The text for one object. `shown` changes the text of each value, but not the template's own text."""
        self._budget.steps, self._budget.characters = MAX_STEPS, MAX_CHARACTERS
        text = valid_unicode(self._template.render(value, shown, _unescaped))
        self._printed += len(text)
        if self._printed > MAX_OUTPUT:
            raise InvalidArgument(
                f"the template prints more than {MAX_OUTPUT >> 20} MiB; print less, or filter the list"
            )
        return text


def headings_of(template: str, known: Mapping[str, str]) -> list[str]:
    """The headings for a template whose columns are separated by tabs. `known` maps fields to headings."""
    return [
        " ".join(known.get(name, name.upper()) for name in re.findall(r"(?:\.\w+)*\.(\w+)", column))
        for column in _unescaped(template).split("\t")
    ]


def _unescaped(text: str) -> str:
    """Replaces `\\t` and `\\n`, which shells pass on unchanged."""
    return text.replace("\\t", "\t").replace("\\n", "\n")


def _is_true(value: Any) -> bool:
    return bool(value) or isinstance(value, Fields)  # `global: {}` says that a service is global


def _join(values: Any, separator: str) -> Iterator[str]:
    for number, value in enumerate(values or ()):
        yield (separator if number else "") + as_text(value)


def _pad(text: Any, before: int, after: int) -> Any:
    if max(before, after) > MAX_WIDTH:
        raise ValueError(f"a width must be a number up to {MAX_WIDTH}")
    return text and " " * before + as_text(text) + " " * after


FUNCTIONS: Functions = {
    "json": lambda value: json_text(in_go_spelling(value)),
    "upper": lambda value: as_text(value).upper(),
    "lower": lambda value: as_text(value).lower(),
    "title": lambda value: re.sub(r"\b\w", lambda first: first[0].upper(), as_text(value)),
    "join": _join,
    "split": lambda text, separator: as_text(text).split(separator) if separator else list(as_text(text)),
    "pad": _pad,
    "truncate": lambda text, length: from_bytes(as_bytes(as_text(text))[:length]),
}
