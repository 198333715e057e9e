"""Finds the templates that programs of feature level 10 cannot evaluate. Those know only single placeholders."""

import re

from swarm.v1 import types_pb2 as types

FULL_TEMPLATES = 11  # the feature level
_PLACEHOLDER = re.compile(
    r"""\{\{-?\s*+(?:(?:\.\w+)+(?<!\.Service\.Labels)|(?:index\s+\.Service\.Labels|secret|config|env)\s+"(?:(?!\}\})[^"\\])*"
    |"(?:(?!\}\})[^"\\])*"|`(?:(?!\}\})[^`])*`)\s*+-?\}\}""",
    re.VERBOSE,
)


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
    """Whether `{{-` or `-}}` removes white space. Level 10 accepts both, and keeps the white space."""
    return re.search(r"\s\{\{-|-\}\}\s", text) is not None


def field_with_full_template(spec: types.ContainerSpec | types.FileSpec) -> str:
    """The name of a field that needs `FULL_TEMPLATES`, or an empty text."""
    if isinstance(spec, types.FileSpec):
        return "data" if spec.template_driver and not is_plain(spec.data.decode(errors="surrogateescape")) else ""
    if not is_plain(spec.hostname) or trims(spec.hostname):
        return "hostname"  # white space would make the name invalid
    if not all(map(is_plain, spec.env)):
        return "env"
    return "command" if spec.templated_command and not all(map(is_plain, (*spec.command, *spec.args))) else ""
