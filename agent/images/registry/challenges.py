"""Parses WWW-Authenticate headers (RFC 9110, section 11.6.1): which authentication schemes a registry accepts.

A response may have several such headers, each with several challenges. Commas separate the challenges and also their
parameters, so a name followed by `=` is a parameter, and any other name begins the next challenge.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

_NAME = r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
_PARAMETER = re.compile(rf'({_NAME})[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|({_NAME}))')
_SCHEME = re.compile(rf"{_NAME}(?=[ \t,]|$)")
_DATA = re.compile(r"[^ \t,]+")  # for example that of `Negotiate oYG2MIG=`


@dataclass(frozen=True)
class Challenge:
    scheme: str  # in lower case, for example `bearer`
    parameters: dict[str, str] = field(default_factory=dict)  # with names in lower case


def parse_challenges(headers: Iterable[str]) -> list[Challenge]:
    """Returns all challenges in their order. Skips what is malformed."""
    found: list[Challenge] = []
    for text in headers:
        position = 0
        while position < len(text):
            if text[position] in " \t,":
                position += 1
            elif match := _PARAMETER.match(text, position):
                name, quoted, plain = match.groups()
                if found:
                    value = plain if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
                    found[-1].parameters.setdefault(name.lower(), value)
                position = match.end()
            elif match := _SCHEME.match(text, position):
                found.append(Challenge(match[0].lower()))
                position = match.end()
            else:
                match = _DATA.match(text, position)
                position = match.end() if match is not None else position + 1
    return found
