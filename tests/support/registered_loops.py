"""Finds the loops that a source file registers with a supervisor."""

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def registered_loops(source: str) -> list[str]:
    """Their names, with `*` for each part that is computed. `source` is a path in the repository."""
    text = (ROOT / source).read_text()
    if "supervis" not in text and "loops" not in text:
        return []
    return [_pattern(name) for node in ast.walk(ast.parse(text)) for name in _names(node)]


def _names(node: ast.AST) -> Iterator[ast.expr]:
    match node:
        case ast.Call(func=ast.Attribute(attr="supervise"), args=[name, *_]):
            yield name
        case ast.Subscript(value=ast.Name(id="loops"), ctx=ast.Store()):
            yield node.slice
        case ast.FunctionDef(name="loops" | "_loops" | "_core_loops" | "_platform_loops"):
            yield from _keys(node)
        case ast.Call(func=ast.Attribute(attr="run", value=on)) if ast.unparse(on).endswith(("supervisor", "loops")):
            yield from _keys(node)


def _keys(node: ast.AST) -> Iterator[ast.expr]:
    return (key for each in ast.walk(node) if isinstance(each, ast.Dict) for key in each.keys if key)


def _pattern(name: ast.expr) -> str:
    if isinstance(name, ast.JoinedStr):
        return "".join(map(_pattern, name.values))
    return name.value if isinstance(name, ast.Constant) else "*"
