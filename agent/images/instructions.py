"""What must happen to build instructions before buildah gets them. Pure.

Many Dockerfiles use `COPY --link` and here-documents in `RUN`. Debian 12's buildah knows neither, so `for_buildah` writes
them in an older way.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarm.errors import InvalidArgument

# What `commit --change` may say, as in Docker. These change the image's configuration and none of its files.
_CHANGES = (
    "CMD",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "HEALTHCHECK",
    "LABEL",
    "ONBUILD",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
)

# One instruction. Comments and empty lines may stand between its continued lines.
_CONTINUATION = re.compile(r"\\[ \t]*\r?\n(?:[ \t]*(?:#[^\r\n]*)?\r?\n)*")
_INSTRUCTION = re.compile(rf"[ \t]*#.*\n?|(?:{_CONTINUATION.pattern}|.)*\n?")
_PARTS = re.compile(r"(?P<name>RUN|COPY|ADD)\s+(?P<flags>(?:--\S+\s+)*)(?P<rest>.*)", re.IGNORECASE)
_LINK = re.compile(r"(?<!\S)--link(?:=true|=false)?\s+")
# The first alternatives skip quoted text, in which `<<` begins no here-document.
_OPENING = re.compile(
    r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<!\S)\d*<<(?P<tabs>-?) *(?P<quote>['"]?)(?P<end>[A-Za-z_][\w.-]*)(?P=quote)"""
)


def for_buildah(text: str) -> str:
    """The instructions without `--link`, which only helps BuildKit's cache, and with each script of a RUN on one line."""
    written, position = [], 0
    while (found := _INSTRUCTION.match(text, position)) and found[0]:
        instruction, position = found[0], found.end()
        parts = _PARTS.fullmatch(_CONTINUATION.sub("", instruction).strip())
        if parts is not None:
            documents = _documents(parts["rest"], text[position:])
            position += len(documents)
            instruction = _older(parts, documents) or instruction + documents
        written.append(instruction)
    return "".join(written)


def _documents(command: str, following: str) -> str:
    """The lines of `following` that are the command's here-documents, with those that end them."""
    length = 0
    for opening in _OPENING.finditer(command):
        if opening["end"]:
            indent = r"\t*" if opening["tabs"] else ""
            end = re.compile(rf"^{indent}{re.escape(opening['end'])}\r?$\n?", re.MULTILINE).search(following, length)
            if end is None:
                return ""
            length = end.end()
    return following[:length]


def _older(parts: re.Match[str], documents: str) -> str:
    """The instruction in older words. Empty if it needs none, or if there are none."""
    name, flags, rest = parts["name"], parts["flags"], parts["rest"]
    if name.upper() != "RUN":
        return f"{name} {_LINK.sub('', flags)}{rest}\n{documents}" if _LINK.search(flags) else ""
    if not documents:
        return ""
    script = f"{rest}\n{documents}".replace("\r\n", "\n")
    if alone := _OPENING.fullmatch(rest):  # the document is the script
        lines = script.removesuffix("\n").split("\n")[1:-1]
        script = "\n".join(line.lstrip("\t") if alone["tabs"] else line for line in lines)
        if script.startswith("#!"):  # it would have to be a file
            return ""
    # `eval` runs the script in the shell that the image or SHELL names.
    escaped = script.replace("\\", "\\\\").replace("\n", "\\n").replace("'", "\\0047")
    return f"""{name} {flags}eval "$(printf %b '{escaped}')"\n"""


def check_changes(changes: Iterable[str]) -> None:
    """Raises InvalidArgument."""
    for line in "\n".join(changes).replace("\\\n", " ").splitlines():
        words = line.split()
        if words and not words[0].startswith("#") and words[0].upper() not in _CHANGES:
            raise InvalidArgument(f"{words[0][:80]} is not a valid change command; there are {', '.join(_CHANGES)}")
