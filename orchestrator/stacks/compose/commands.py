"""Splits commands that no shell runs into words, and finds what a shell would read differently."""

import re
import shlex
from collections.abc import Sequence

from swarm.basics.errors import InvalidArgument
from swarm.specs.commands import is_shell

_QUOTED = re.compile(r"\\.|'[^']*'|\"(?:\\.|[^\"\\])*\"", re.DOTALL)
_OPERATOR = re.compile(r"[|;&<>]")
_EXPANSION = re.compile(r"\$[\w({]|`")
_PATTERN_OR_COMMENT = re.compile(r"\*|(?<!\S)#")


def split(text: str) -> list[str]:
    """Splits a command into words, as a shell would. Raises InvalidArgument."""
    try:
        return shlex.split(text)
    except ValueError as error:
        raise InvalidArgument(
            f"{text!r} cannot be split into words: {str(error).lower()}; write a list of words"
        ) from error


def check_no_operator(text: str) -> None:
    """Raises InvalidArgument if the text has a pipe, a redirection or the like."""
    if mark := _OPERATOR.search(_unquoted(text)):
        raise InvalidArgument(
            f"no shell runs this, so {mark[0]!r} would be a plain word; write ['sh', '-c', '…'], or quote it"
        )


def continued(text: str) -> str:
    """Joins each line that ends with a backslash to the next one."""
    return _QUOTED.sub(lambda part: "" if part[0] == "\\\n" else part[0], text)


def has_lines(text: str) -> bool:
    """Whether a shell would run the text as several commands, one for each line."""
    return bool(re.search(r"[\n\r]", _unquoted(text).strip()))


def shell_warning(command: str | Sequence[str]) -> str:
    """A warning if the text, or the list of words, seems to be meant for a shell. Otherwise empty."""
    if not isinstance(command, str):
        mark = next((word for word in command if word in ("&&", "||")), "")
        return mark and f"no shell runs this, so {mark!r} is a plain word; if you need a shell, write ['sh', '-c', '…']"
    if has_lines(command):
        return "no shell runs this, so its lines become one command; to run each line, write ['sh', '-ec', '…']"
    mark = _special_character(command)
    return mark and f"no shell runs this, so {mark!r} is plain text; write ['sh', '-c', '…'], or use single quotes"


def _special_character(text: str) -> str:
    bare = _unquoted(text)
    mark = _OPERATOR.search(bare) or _EXPANSION.search(bare) or _PATTERN_OR_COMMENT.search(bare)
    if not mark and not any(map(is_shell, split(text))):  # otherwise the quotes hold that shell's script
        quoted = (re.sub(r"\\.", "", part) for part in _QUOTED.findall(text) if part[0] == '"')
        mark = _EXPANSION.search(" ".join(quoted))
    return mark[0][0] if mark else ""


def _unquoted(text: str) -> str:
    """The text with a placeholder for each quoted part."""
    return _QUOTED.sub("_", text)
