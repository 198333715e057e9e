"""Variables in Compose files: `$NAME`, `${NAME:-default}` and similar forms, and env files. Pure."""

import re
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from swarm.basics.errors import InvalidArgument, ResourceExhausted
from swarm.specs.syntax.env_files import entries
from swarm.text.escaping import quoted

from orchestrator.stacks.compose.nodes import Node, Problems

type Unset = Callable[[str], None]  # gets the name of each variable that is used but not set
_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_EXPRESSION = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?:(:?[-+?])(.*))?", re.DOTALL)
_BRACE = re.compile("[{}]")
MAX_DEPTH = 50  # of ${A:-${B:-…}}
MAX_VALUE = 1 << 20  # characters; values that contain each other grow quickly
MAX_VALUES = 16 << 20  # of one file together


def interpolated(text: str, variables: Mapping[str, str], unset: Unset = lambda name: None, depth: int = 0) -> str:
    """The text with the values of its variables. `depth`: how many expressions it is inside of. Raises InvalidArgument."""
    if depth > MAX_DEPTH:
        raise InvalidArgument(f"more than {MAX_DEPTH} variables are nested here; nest fewer defaults")
    parts: list[str] = []
    position = length = 0
    while (dollar := text.find("$", position)) >= 0:
        parts.append(text[position:dollar])
        after = text[dollar + 1 : dollar + 2]
        if after == "$":
            parts.append("$")
            position = dollar + 2
        elif after == "{":
            end = _closing_brace(text, dollar + 2)
            parts.append(_expression(text[dollar + 2 : end], variables, unset, depth))
            position = end + 1
        elif name := _NAME.match(text, dollar + 1):
            parts.append(_value(name[0], variables, unset))
            position = name.end()
        else:
            parts.append("$")
            position = dollar + 1
        length += len(parts[-2]) + len(parts[-1])
        if length > MAX_VALUE:
            raise InvalidArgument(
                f"with its variables this is longer than {MAX_VALUE >> 20} MiB; put the text into a file"
            )
    return "".join((*parts, text[position:]))


def _closing_brace(text: str, start: int) -> int:
    depth = 1
    for brace in _BRACE.finditer(text, start):
        depth += 1 if brace[0] == "{" else -1
        if not depth:
            return brace.start()
    raise InvalidArgument(f"{quoted(text)} has a ${{ without its }}; write $$ for a dollar sign")


def _value(name: str, variables: Mapping[str, str], unset: Unset) -> str:
    if name not in variables:
        unset(name)
    return variables.get(name, "")


def _expression(text: str, variables: Mapping[str, str], unset: Unset, depth: int) -> str:
    match = _EXPRESSION.fullmatch(text)
    if match is None:
        raise InvalidArgument(
            f"{quoted(f'${{{text}}}')} is not a variable; write ${{NAME}} or ${{NAME:-DEFAULT}}, and $$ for a dollar sign"
        )
    name, operator, word = match.groups()
    if operator is None:
        return _value(name, variables, unset)
    value = variables.get(name)
    is_there = bool(value) if operator[0] == ":" else value is not None
    if operator[-1] == "+":
        return interpolated(word, variables, unset, depth + 1) if is_there else ""
    if is_there:
        return value or ""
    filled = interpolated(word, variables, unset, depth + 1)
    if operator[-1] == "-":
        return filled
    raise InvalidArgument(
        f"the variable {name} is needed{f': {filled}' if filled else '; set it in your environment or in .env'}"
    )


def with_other_values(variables: Mapping[str, str], names: Iterable[str]) -> Mapping[str, str]:
    """The variables, of which these have another value. A text depends on them if that changes it."""
    return {**variables, **{name: f"{variables[name]}/other" for name in names if variables.get(name)}}


def interpolated_tree(tree: Node, variables: Mapping[str, str], problems: Problems, from_pwd: Iterable[str]) -> Node:
    """Fills the variables into every value of a tree; keys stay as they are. `from_pwd`: PWD and the variables made of it.

    Raises ResourceExhausted if the values become too long."""
    length, elsewhere = 0, with_other_values(variables, from_pwd)

    def filled(node: Node) -> Node:
        nonlocal length
        if isinstance(node.value, dict):
            return node.with_value({key: filled(child) for key, child in node.value.items()})
        if isinstance(node.value, list):
            return node.with_value([filled(child) for child in node.value])
        if isinstance(node.value, str) and "$" in node.value:
            with problems.at(node):
                made = _filled_in(node, variables, problems)
                length += len(made.value)
                if length > MAX_VALUES:
                    raise ResourceExhausted(
                        f"{node.file}:{node.line}: with their variables, the values of this file are longer than "
                        f"{MAX_VALUES >> 20} MiB; put long texts into files"
                    )
                return replace(made, uses_pwd=made.value != interpolated(node.value, elsewhere))
        return node

    return filled(tree)


def _filled_in(node: Node, variables: Mapping[str, str], problems: Problems) -> Node:
    unset: list[str] = []
    text = interpolated(node.value, variables, unset.append)
    for name in unset:
        problems.warn(node, f"the variable {name} is not set; it is blank")
    return replace(node, value=text, unset=tuple(unset))


def environment_file(text: str, file: str, variables: Mapping[str, str], problems: Problems) -> dict[str, str | None]:
    """The variables of an env file; None for a name without a value. Later lines see earlier ones."""
    found: dict[str, str | None] = {}
    earlier: dict[str, str] = {}  # those with a value
    known = ChainMap(dict(variables), earlier)
    for line, key, value in entries(text, file):
        if value is None:
            found[key] = None
            earlier.pop(key, None)
        else:
            place = Node(value.template, file, line, key)
            with problems.at(place):
                found[key] = earlier[key] = _filled_in(place, known, problems).value
    return found
