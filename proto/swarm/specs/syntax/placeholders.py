"""Finds the actions of a template without parsing it, in linear time."""

import re
from collections.abc import Callable, Iterator

_PLACEHOLDER = re.compile(
    r"""\{\{-?\s*+(?:(?:\.\w+)+(?<!\.Service\.Labels)|(?:index\s+\.Service\.Labels|secret|config|env)\s+"(?:(?!\}\})[^"\\])*"
    |"(?:(?!\}\})[^"\\])*"|`(?:(?!\}\})[^`])*`)\s*+-?\}\}""",
    re.VERBOSE,
)
_ACTION = re.compile(r"\{\{-?\s*+((?:\s*+\S)*?)\s*+-?\}\}")  # exact in a text for which `is_plain` holds


def actions_in(text: str) -> Iterator[re.Match[str]]:
    """Finds each action; group 1 is its content.

    The search ends at the last `}}`, or each `{{` behind it would read the whole rest."""
    return _ACTION.finditer(text, 0, text.rfind("}}") + 2)


def with_actions(text: str, replacement: Callable[[re.Match[str]], str]) -> str:
    """Replaces each of `actions_in`."""
    start, closing, rest = text.rpartition("}}")
    return _ACTION.sub(replacement, start + closing) + rest


def is_plain(text: str) -> bool:
    """Whether each action is a single placeholder, or a quoted text."""
    position, last = 0, text.rfind("}}")
    while 0 <= (position := text.find("{{", position)) < last:
        found = _PLACEHOLDER.match(text, position)
        if found is None:
            return False
        position = found.end()
    return True


def trims(text: str) -> bool:
    """Whether `{{-` or `-}}` removes white space."""
    return re.search(r"\s\{\{-|-\}\}\s", text) is not None
