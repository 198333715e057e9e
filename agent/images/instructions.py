"""What must happen to build instructions before buildah gets them. Pure.

Many Dockerfiles use `COPY --link` and here-documents. Debian 12's buildah knows neither, so `for_buildah` writes them in an
older way. Documents that must be files come from a further build context.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from hashlib import sha256
from typing import NamedTuple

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
_ESCAPE_OR_VARIABLE = re.compile(r"\\(.)|(?P<variable>\$[\w{])", re.DOTALL)

DOCUMENTS = "swarm-here-documents"  # the build context with the files, and its directory among the temporary files


class File(NamedTuple):
    """A here-document that has to be a file."""

    name: str
    text: str
    mode: int = 0o644

    @property
    def path(self) -> str:
        """Its place in the build context. It changes with the text, because buildah's cache does not look into mounts."""
        return f"{sha256(repr(self).encode()).hexdigest()[:12]}/{self.name}"


def for_buildah(text: str) -> tuple[str, list[File]]:
    """The instructions without here-documents and without `--link`, which only helps BuildKit's cache. Also the files that
    they need in the build context DOCUMENTS."""
    written, position = [], 0
    files: list[File] = []
    while (found := _INSTRUCTION.match(text, position)) and found[0]:
        instruction, position = found[0], found.end()
        parts = _PARTS.fullmatch(_CONTINUATION.sub("", instruction).strip())
        if parts is not None:
            documents = _documents(parts["rest"], text[position:])
            position += len("".join(documents))
            older, needed = (_older_run if parts["name"].upper() == "RUN" else _older_copy)(parts, documents)
            instruction = older or instruction + "".join(documents)
            files += needed
        written.append(instruction)
    return "".join(written), files


def _openings(command: str) -> list[re.Match[str]]:
    return [opening for opening in _OPENING.finditer(command) if opening["end"]]


def _documents(command: str, following: str) -> list[str]:
    """The command's here-documents at the start of `following`, each with the line that ends it."""
    documents, position = [], 0
    for opening in _openings(command):
        indent = r"\t*" if opening["tabs"] else ""
        end = re.compile(rf"^{indent}{re.escape(opening['end'])}\r?$\n?", re.MULTILINE).search(following, position)
        if end is None:
            return []
        documents.append(following[position : end.end()])
        position = end.end()
    return documents


def _content(opening: re.Match[str], document: str) -> str:
    lines = document.replace("\r\n", "\n").removesuffix("\n").split("\n")[:-1]
    return "".join((line.lstrip("\t") if opening["tabs"] else line) + "\n" for line in lines)


def _older_run(parts: re.Match[str], documents: list[str]) -> tuple[str, list[File]]:
    """The instruction in older words, and its files. Empty if it needs no change."""
    name, flags, rest = parts["name"], parts["flags"], parts["rest"]
    if not documents:
        return "", []
    script = f"{rest}\n{''.join(documents)}".replace("\r\n", "\n")
    if alone := _OPENING.fullmatch(rest):  # the document is the script
        script = _content(alone, documents[0])
        if script.startswith("#!"):
            file = File(alone["end"], script, 0o755)
            place = f"/dev/.script/{file.name}"  # nothing below /dev stays in the image
            mount = f"--mount=type=bind,from={DOCUMENTS},source={file.path},target={place}"
            return f"{name} {flags}{mount} {place}\n", [file]
    # `eval` runs the script in the shell that the image or SHELL names.
    escaped = script.replace("\\", "\\\\").replace("\n", "\\n").replace("'", "\\0047")
    return f"""{name} {flags}eval "$(printf %b '{escaped}')"\n""", []


def _older_copy(parts: re.Match[str], documents: list[str]) -> tuple[str, list[File]]:
    """Like `_older_run`, for COPY and ADD."""
    name, flags, rest = parts["name"], _LINK.sub("", parts["flags"]), parts["rest"]
    target = _OPENING.sub(lambda found: "" if found["end"] else found[0], rest).strip()
    files = [_copied(*pair) for pair in zip(_openings(rest), documents, strict=False)]
    if files and all(files) and len(target.split()) == 1:
        sources = [file for file in files if file]
        return f"COPY {flags}--from={DOCUMENTS} {' '.join(file.path for file in sources)} {target}\n", sources
    return (f"{name} {flags}{rest}\n{''.join(documents)}" if flags != parts["flags"] else ""), []


def _copied(opening: re.Match[str], document: str) -> File | None:
    """None if the document uses variables, because only buildah knows their values."""
    text = _content(opening, document)
    if opening["quote"]:
        return File(opening["end"], text)
    if any(found["variable"] for found in _ESCAPE_OR_VARIABLE.finditer(text)):
        return None
    return File(opening["end"], _ESCAPE_OR_VARIABLE.sub(r"\1", text))


def check_changes(changes: Iterable[str]) -> None:
    """Raises InvalidArgument."""
    for line in "\n".join(changes).replace("\\\n", " ").splitlines():
        words = line.split()
        if words and not words[0].startswith("#") and words[0].upper() not in _CHANGES:
            raise InvalidArgument(f"{words[0][:80]} is not a valid change command; there are {', '.join(_CHANGES)}")
