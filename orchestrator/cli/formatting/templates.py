"""Go templates for `--format`, for example `{{.Name}}`, `{{json .Spec}}` or `{{range …}}…{{end}}`.

They support the features that users commonly need with Docker.

`Template` parses a template into nodes (text, values and blocks) and renders them for each object. Objects have the types that
`json.loads` returns. Fields may have Docker's names (`cli.formatting.docker_names`) or ours: `.UpdateStatus` means
`update_status`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from typing import Any

from swarm.basics.errors import InvalidArgument
from swarm.text.escaping import visible_in_json

from orchestrator.cli.formatting.docker_names import all_renamed, renamed
from orchestrator.cli.formatting.messages import Fields, UserKeys

NO_VALUE = "<no value>"
# The fields of these members are also found in the object itself.
MEMBERS = ("service", "network", "spec", "meta", "image", "description")
_PART = re.compile(r"\{\{(-\s)?\s*((?:\"(?:[^\"\\]|\\.)*\"|`[^`]*`|[^\"`])*?)\s*(\s-)?\}\}", re.DOTALL)
_TOKEN = re.compile(
    r"""\s*(?:(?P<string>"(?:[^"\\]|\\.)*"|`[^`]*`)|(?P<number>-?\d+(?:\.\d+)?)|(?P<path>\$?\w*(?:\.\w+)+|\$\w*|\.)"""
    r"""|(?P<word>\w+)|(?P<sign>:=|[()|,=]))""",
    re.VERBOSE,
)


class Record(dict[str, Any]):
    """An object with a fixed set of fields, which have Docker's names. Other fields are searched in `whole`, and are an
    error if they are not there."""

    def __init__(self, fields: Mapping[str, Any], whole: Any = None) -> None:
        super().__init__(fields)
        self.whole = whole


Scope = dict[str, Any]  # the variables; "." is the current object, "$" the outermost
Expression = Callable[[Scope], Any]


@dataclass
class Block:
    """An `if`, `range` or `with` block, up to its `end`."""

    kind: str
    value: Expression
    names: Sequence[str] = ()  # the variables of `range $key, $value := …`
    body: list[Any] = field(default_factory=list)
    otherwise: list[Any] = field(default_factory=list)


class Template:
    """A parsed template. Raises InvalidArgument if the template is not valid."""

    def __init__(self, text: str) -> None:
        self._parts = _parts(text)
        self._text = text
        self._nodes, ended_by = self._block()
        if ended_by:
            raise InvalidArgument(f"{{{{{ended_by}}}}} closes nothing in the template {text!r}")

    def render(self, value: Any, shown: Callable[[str], str] = str) -> str:
        """The text for one object. `shown` changes the text of each value, but not the template's own text."""
        return "".join(_printed(self._nodes, {".": value, "$": value}, shown))

    def _block(self) -> tuple[list[Any], str]:
        """Parses up to `end` or `else`. Returns the nodes and that word, which is empty at the template's end."""
        nodes: list[Any] = []
        for text, action in self._parts:
            if text:
                nodes.append(text)
            if action is None or action.startswith("/*"):
                continue
            word, _, rest = action.partition(" ")
            if word in ("end", "else"):
                return nodes, action
            if word in ("if", "range", "with"):
                nodes.append(self._opened(word, rest))
            else:
                names, value = _assignment(action)
                nodes.append(_Assigned(names[-1], value) if names else value)
        return nodes, ""

    def _opened(self, kind: str, condition: str) -> Block:
        names, value = _assignment(condition)
        block = Block(kind, value, names)
        block.body, ended_by = self._block()
        if ended_by.startswith("else "):  # `else if …` begins a nested block, which the same `end` closes
            inner, _, rest = ended_by.removeprefix("else ").strip().partition(" ")
            block.otherwise = [self._opened(inner, rest)]
            return block
        if ended_by == "else":
            block.otherwise, ended_by = self._block()
        if ended_by != "end":
            raise InvalidArgument(f"{{{{{kind} {condition}}}}} has no {{{{end}}}} in the template {self._text!r}")
        return block


@dataclass
class _Assigned:
    name: str
    value: Expression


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


def _parts(template: str) -> Iterator[tuple[str, str | None]]:
    """Splits a template into pairs of text and the action after it. `{{-` and `-}}` remove the white space next to
    them."""
    position, trim = 0, False
    for found in _PART.finditer(template):
        text = template[position : found.start()]
        text = text.lstrip() if trim else text
        yield _unescaped(text.rstrip() if found[1] else text), found[2]
        position, trim = found.end(), bool(found[3])
    rest = template[position:]
    if "{{" in rest:
        raise InvalidArgument(f"the template {template!r} has {{{{ without }}}}")
    yield _unescaped(rest.lstrip() if trim else rest), None


def _unescaped(text: str) -> str:
    """Replaces `\\t` and `\\n`, which shells pass on unchanged."""
    return text.replace("\\t", "\t").replace("\\n", "\n")


def _assignment(text: str) -> tuple[list[str], Expression]:
    """Returns the variables of `$a, $b := VALUE`, and the value."""
    names, sign, value = text.partition(":=")
    if not sign or "$" not in names:
        return [], _parsed(text)
    return [name.strip() for name in names.split(",")], _parsed(value)


def _parsed(text: str) -> Expression:
    tokens: list[tuple[str, str]] = []
    position = 0
    while text[position:].strip():
        found = _TOKEN.match(text, position)
        if found is None:
            raise InvalidArgument(f"{{{{{text}}}}}: {text[position:].strip()!r} cannot be understood")
        tokens.append((str(found.lastgroup), str(found[str(found.lastgroup)])))
        position = found.end()
    value = _pipeline(tokens, text)
    if tokens:
        raise InvalidArgument(f"{{{{{text}}}}}: {tokens[0][1]!r} is too much")
    return value


def _pipeline(tokens: list[tuple[str, str]], text: str) -> Expression:
    """Evaluates `a | b c`: the result of each command is the last argument of the next one. Removes its tokens from the
    list."""
    value = _command(tokens, text, None)
    while tokens and tokens[0][1] == "|":
        tokens.pop(0)
        value = _command(tokens, text, value)
    return value


def _command(tokens: list[tuple[str, str]], text: str, before: Expression | None) -> Expression:
    if not tokens:
        raise InvalidArgument(f"{{{{{text}}}}}: a value is missing")
    function = None
    if tokens[0][0] == "word" and tokens[0][1] not in _CONSTANTS:
        name = tokens.pop(0)[1]
        function = FUNCTIONS.get(name)
        if function is None:
            raise InvalidArgument(f"{{{{{text}}}}}: there is no function {name!r}; there are {', '.join(FUNCTIONS)}")
    if len(tokens) > 1 and tokens[0][1].endswith(".Label") and tokens[1][0] == "string":
        function = function or _label
        tokens[0] = ("path", tokens[0][1].removesuffix(".Label") or ".")
    arguments = []
    while tokens and tokens[0][1] not in ("|", ")"):
        arguments.append(_operand(tokens, text))
    if before is not None:
        arguments.append(before)
    if function is None:
        if len(arguments) != 1:
            raise InvalidArgument(f"{{{{{text}}}}}: only a function takes arguments")
        return arguments[0]

    def called(scope: Scope) -> Any:
        try:
            return function(*(argument(scope) for argument in arguments))
        except (TypeError, ValueError, IndexError) as error:
            raise InvalidArgument(f"{{{{{text}}}}} does not work with this value: {error}") from error

    return called


_CONSTANTS: Mapping[str, Any] = {"true": True, "false": False, "nil": None}


def _operand(tokens: list[tuple[str, str]], text: str) -> Expression:
    kind, word = tokens.pop(0)
    if kind == "sign" and word == "(":
        inner = _pipeline(tokens, text)
        if not tokens or tokens.pop(0)[1] != ")":
            raise InvalidArgument(f"{{{{{text}}}}}: ) is missing")
        if tokens and tokens[0][0] == "path" and tokens[0][1].startswith(".") and len(tokens[0][1]) > 1:
            names = tokens.pop(0)[1].split(".")[1:]
            return lambda scope: reduce(_field, names, inner(scope))
        return inner
    if kind == "path":
        start, *names = word.split(".")
        names = [name for name in names if name]
        return lambda scope: reduce(_field, names, _variable(scope, start))
    if kind == "word" and word in _CONSTANTS:
        return lambda _: _CONSTANTS[word]
    if kind == "string":
        literal = word[1:-1] if word[0] == "`" else json.loads(word)
        return lambda _: literal
    if kind == "number":
        number = float(word) if "." in word else int(word)
        return lambda _: number
    raise InvalidArgument(f"{{{{{text}}}}}: {word!r} is no value; fields begin with a dot, as in {{{{.Name}}}}")


def _variable(scope: Scope, name: str) -> Any:
    if (name or ".") not in scope:
        raise InvalidArgument(f"the template has no variable {name}")
    return scope[name or "."]


def _field(value: Any, name: str) -> Any:
    found = _found(value, name)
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


def _printed(nodes: Sequence[Any], scope: Scope, shown: Callable[[str], str]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, str):
            yield node
        elif isinstance(node, _Assigned):
            scope[node.name] = node.value(scope)
        elif isinstance(node, Block):
            yield from _printed_block(node, scope, shown)
        else:
            yield shown(as_text(node(scope)))


def _printed_block(block: Block, scope: Scope, shown: Callable[[str], str]) -> Iterator[str]:
    value = block.value(scope)
    if not value and not isinstance(value, Fields):  # `global: {}` says that a service is global
        yield from _printed(block.otherwise, scope, shown)
    elif block.kind == "if":
        yield from _printed(block.body, scope, shown)
    elif block.kind == "with":
        yield from _printed(block.body, {**scope, ".": value, **dict.fromkeys(block.names, value)}, shown)
    else:
        for key, each in value.items() if isinstance(value, Mapping) else enumerate(value):
            named = zip(block.names, (each,) if len(block.names) == 1 else (key, each), strict=False)
            yield from _printed(block.body, {**scope, ".": each, **dict(named)}, shown)


def as_text(value: Any) -> str:
    """A value in the format of Go."""
    if value is None:
        return NO_VALUE
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Mapping):
        return f"map[{' '.join(f'{key}:{as_text(value[key])}' for key in sorted(value))}]"
    if isinstance(value, list | tuple):
        return f"[{' '.join(as_text(each) for each in value)}]"
    return str(value)


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        value = value.get(key, "") if isinstance(value, Mapping) else value[key]
    return value


def _formatted(template: str, *values: Any) -> str:
    """Implements `printf`. %v prints any value."""
    plain = re.sub(r"%([-0-9.]*)v", r"%\1s", template)
    return plain % tuple(value if isinstance(value, int | float) else as_text(value) for value in values)


def _json(value: Any) -> str:
    fields = all_renamed(value)
    if isinstance(value, Record):  # its own fields have Docker's names already, such as `timeNano`
        fields = {name: all_renamed(field) for name, field in value.items()}
    return visible_in_json(json.dumps(fields, ensure_ascii=False))


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "json": _json,
    "upper": lambda value: as_text(value).upper(),
    "lower": lambda value: as_text(value).lower(),
    "title": lambda value: as_text(value).title(),
    "join": lambda values, separator: separator.join(as_text(value) for value in values or ()),
    "split": lambda text, separator: as_text(text).split(separator),
    "slice": lambda value, *bounds: value[slice(*bounds) if len(bounds) > 1 else slice(bounds[0], None)],
    "truncate": lambda text, length: as_text(text)[:length],
    "index": _index,
    "len": lambda value: len(value or ()),
    "print": lambda *values: "".join(as_text(value) for value in values),
    "println": lambda *values: " ".join(as_text(value) for value in values) + "\n",
    "printf": _formatted,
    "eq": lambda value, *others: value in others,
    "ne": lambda value, other: value != other,
    "lt": lambda value, other: value < other,
    "le": lambda value, other: value <= other,
    "gt": lambda value, other: value > other,
    "ge": lambda value, other: value >= other,
    "and": lambda *values: next((value for value in values if not value), values[-1]),
    "or": lambda *values: next((value for value in values if value), values[-1]),
    "not": lambda value: not value,
}
