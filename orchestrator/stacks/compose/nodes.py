"""YAML documents as trees that know where each value was written.

Scalars stay text: what a value means depends on its key (`shapes`). So `no`, `22:22` and `1.10` arrive as they were written.
"""

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any, NamedTuple

import yaml
from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.text.decoding import unwanted_character

RESET, OVERRIDE = "!reset", "!override"
MAX_NODES = 50_000  # aliases can multiply a small text
MAX_DEPTH = 60
MAX_REPEATS = 3  # lines with the same warning
_NULL, _MERGE = "tag:yaml.org,2002:null", "tag:yaml.org,2002:merge"
_TOO_LARGE = f"the file has more than {MAX_NODES:,} values, with what its aliases repeat; split it into several stacks"
_TEMPLATE = "a value cannot begin with '{{'; put it in quotes, or render the chart with `helm template`"


@dataclass(frozen=True)
class Node:
    """A value with its source position. `value`: None, a text, a list of nodes or a dictionary of nodes; `shapes` make
    numbers and booleans of texts."""

    value: Any
    file: str = ""
    line: int = 0
    key: str = ""  # services.web.ports[0]
    tag: str = ""  # RESET or OVERRIDE
    has_anchor: bool = False  # the file defines a YAML anchor in this value
    has_lines: bool = False  # the words of this command were written on several lines
    unset: tuple[str, ...] = ()  # the variables of this value that are not set
    uses_pwd: bool = False  # the value depends on the variable PWD
    was_relative: bool = False  # the files have this absolute path as a relative one
    is_derived: bool = False  # the files do not have this name; it is made of the stack's name

    @property
    def place(self) -> str:
        """The file, the line and the key, as messages name them."""
        return f"{self.file}:{self.line}{f': {self.key}' if self.key else ''}"

    def with_value(self, value: Any) -> Node:
        """Another value at the same position."""
        return replace(self, value=value)

    def child(self, name: str) -> Node:
        """A field. Its value is None if it is missing."""
        return self.value[name] if isinstance(self.value, dict) and name in self.value else Node(None)

    def get(self, name: str) -> Any:
        """The plain value of a field; None if it is missing."""
        return plain(self.child(name))


def plain(node: Node) -> Any:
    """The value without source positions."""
    if isinstance(node.value, dict):
        return {key: plain(child) for key, child in node.value.items()}
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    return node.value


class Entrance(NamedTuple):
    """A route or a published port through which everybody reaches a service."""

    target: int
    protocol: str = "tcp"
    published: int = 0
    route: str = ""  # its domain and path


class Gap(NamedTuple):
    """A protection that the files ask for, and that the swarm would not give. `gaps` decides whether that is an error."""

    node: Node
    message: str  # what would happen, and what to write instead
    services: Collection[str] | None  # the keys of those that would lack it; None: the whole stack
    opens: Callable[[Entrance], bool] | None = None  # if set, the gap consists of these entrances
    field: str = ""  # the path in a spec; a service that has this field and would lose it does not run with the gap
    volume: str = ""  # the name of the one that would lack it
    exists: bool = False  # the caller knows that the stack already runs with it


@dataclass
class Problems:
    """Collects all errors and warnings about the files, so that users can correct them together."""

    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    harmless: set[str] = field(default_factory=set)  # the names of fields and kinds that have no effect
    needs_inputs: bool = True  # False: a `MissingInput` or a gap is only a warning
    _places: dict[str, list[tuple[int, str]]] = field(
        default_factory=dict
    )  # by message: positions in `warnings`, and lines
    _known: set[tuple[int, str]] = field(default_factory=set)

    def error(self, node: Node, message: str) -> None:
        self._add(self.errors, node, message)

    def warn(self, node: Node, message: str) -> None:
        if self._add(self.warnings, node, message):
            self._places.setdefault(message, []).append((len(self.warnings) - 1, f"{node.file}:{node.line}"))

    def shown_warnings(self) -> list[str]:
        """A message that repeats often is shown once, with all its lines. The harmless ones share the last line."""
        shown = list(self.warnings)
        for places in self._places.values():
            if len(places) <= MAX_REPEATS:
                continue
            (first, _), *others = places
            shown[first] += f" (also at {', '.join(dict.fromkeys(line for _, line in others))})"
            for position, _ in others:
                shown[position] = ""
        if self.harmless:
            shown.append(f"ignored, and harmless: {', '.join(sorted(self.harmless))}")
        return list(filter(None, shown))

    @contextmanager
    def at(self, node: Node) -> Iterator[None]:
        """Records an InvalidArgument of the block as an error of this node."""
        try:
            yield
        except InvalidArgument as error:
            is_tolerated = isinstance(error, MissingInput) and not self.needs_inputs
            (self.warn if is_tolerated else self.error)(node, str(error))

    def check(self) -> None:
        """Raises InvalidArgument if there are errors."""
        if self.errors:
            raise InvalidArgument("\n".join(self.errors))

    def _add(self, messages: list[str], node: Node, message: str) -> bool:
        """Adds a message unless it is known, and returns whether it is new. A file may be read several times."""
        text = f"{node.place}: {message.strip()}"
        if is_new := (id(messages), text) not in self._known:
            self._known.add((id(messages), text))
            messages.append(text)
        return is_new


def is_manifest(document: Node) -> bool:
    """Whether it is for Kubernetes."""
    return isinstance(document.value, dict) and ("apiVersion" in document.value or "kind" in document.value)


def parse(text: str, file: str, problems: Problems) -> list[Node]:
    """The documents of a YAML text, without empty ones. Raises InvalidArgument."""
    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    try:
        _check_size(yaml.parse(text, Loader=loader), file)
        documents = [document for document in yaml.compose_all(text, Loader=loader) if document.tag != _NULL]
    except yaml.MarkedYAMLError as error:
        line, problem = _syntax_error(text, error)
        raise InvalidArgument(f"{file}:{line}: {problem}") from error
    except yaml.reader.ReaderError as error:
        raise unwanted_character(text, chr(error.character), file) from error
    builder = _Builder(file, text)
    built = [builder.build(document, document.start_mark.line + 1, "", 0) for document in documents]
    for node in builder.repeated:
        if not all(map(is_manifest, built)):  # many charts repeat keys, and Helm allows it
            raise InvalidArgument(f"{file}:{node.line}: {node.key}: the key appears twice; keep one")
        problems.warn(node, "the key appears twice; the earlier value is ignored")
    return built


def _check_size(events: Iterator[yaml.Event], file: str) -> None:
    """Stops reading as soon as the text has too many values. Each value may have a key."""
    nodes = (event for event in events if isinstance(event, yaml.NodeEvent))
    if beyond := next(islice(nodes, 2 * MAX_NODES, None), None):
        raise InvalidArgument(f"{file}:{beyond.start_mark.line + 1 if beyond.start_mark else 1}: {_TOO_LARGE}")


def _syntax_error(text: str, error: yaml.MarkedYAMLError) -> tuple[int, str]:
    """The line and the parser's message, or a clearer one for a common mistake."""
    problem, mark = error.problem or error.context or "is not YAML", error.problem_mark
    if mark is None:
        return 1, problem
    lines, number = dict(enumerate(text.splitlines(), 1)), mark.line + 1
    for fence, line in lines.items():
        if found := re.match(r" *(```|~~~)" if fence == number else "(```|~~~)", line):
            return fence, f"{found[1]} is a fence of Markdown; remove the fences and the text around them"
    if "start any token" in problem or "tab character" in problem:
        character = lines.get(number, "")[mark.column :][:1]
        if character == "\t":
            return number, "found a tab; indent with spaces"
        return number, f"a value cannot begin with {character!r}; put it in quotes"
    for suspect in (number - 1, number):  # the parser may notice this one line late
        if re.match(r"[\w -]*:?\xa0", lines.get(suspect, "")):
            return suspect, "found a no-break space; replace it with an ordinary one"
    return number, _TEMPLATE if re.match(r"[ -]*(\S+: +)?\{\{", lines.get(number, "")) else problem


class _Builder:
    def __init__(self, file: str, text: str) -> None:
        self._file, self._lines = file, text.splitlines()
        self._count = 0
        self.repeated: list[Node] = []  # keys that their mapping has already

    def build(self, source: yaml.Node, line: int, key: str, depth: int) -> Node:
        self._count += 1
        place = key if len(key) < 80 else f"{key[:80]}…"
        if depth > MAX_DEPTH:
            raise InvalidArgument(
                f"{self._file}:{line}: {place}: more than {MAX_DEPTH} levels are nested here; does an alias contain itself?"
            )
        if self._count > MAX_NODES:
            raise InvalidArgument(f"{self._file}:{line}: {place}: {_TOO_LARGE}")
        value: Any = source.value
        if source.tag == RESET:
            value = None
        elif isinstance(source, yaml.MappingNode):
            value = self._mapping(source, key, depth)
        elif isinstance(source, yaml.SequenceNode):
            value = [
                self.build(item, item.start_mark.line + 1, f"{key}[{number}]", depth + 1)
                for number, item in enumerate(source.value)
            ]
        elif source.tag == _NULL:
            value = None
        tag = source.tag if source.tag in (RESET, OVERRIDE) else ""
        children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
        has_anchor = self._is_anchor(source) or any(child.has_anchor and child.line >= line for child in children)
        return Node(value, self._file, line, key, tag, has_anchor and source.start_mark.line + 1 >= line)

    def _is_anchor(self, source: yaml.Node) -> bool:
        """Whether the value has a YAML anchor.

        The parser keeps no anchors, but a value begins at its anchor. So does an alias, on an earlier line."""
        mark = source.start_mark
        return mark.line < len(self._lines) and self._lines[mark.line][mark.column :].startswith("&")

    def _mapping(self, source: yaml.MappingNode, key: str, depth: int) -> dict[str, Node]:
        own: dict[str, Node] = {}
        merged: dict[str, Node] = {}
        for name, value in source.value:
            line = name.start_mark.line + 1
            if name.tag == _MERGE:
                parents = value.value if isinstance(value, yaml.SequenceNode) else [value]
                for parent in parents:
                    if not isinstance(parent, yaml.MappingNode):
                        raise InvalidArgument(f"{self._file}:{line}: {key}: << takes a mapping or a list of them")
                    for inherited, node in self._mapping(parent, key, depth + 1).items():
                        merged.setdefault(inherited, node)
                continue
            if not isinstance(name, yaml.ScalarNode):
                problem = _TEMPLATE if isinstance(name, yaml.MappingNode) else "a key must be a string"
                raise InvalidArgument(f"{self._file}:{line}: {key}: {problem}")
            path = f"{key}.{name.value}" if key else name.value
            if name.value in own:
                self.repeated.append(Node(None, self._file, line, path))
            own[name.value] = self.build(value, line, path, depth + 1)
        return {**merged, **own}
