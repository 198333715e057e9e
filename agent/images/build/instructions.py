"""Rewrites a Dockerfile into syntax that buildah supports. Pure.

Many Dockerfiles use `COPY --link` and here-documents. Debian 12's buildah knows neither, so `for_buildah` uses older
syntax instead. Here-documents that must be files come from an additional build context.

buildah's cache knows a step by its text and does not look into bind mounts. So a step with a bind mount gets a text that
differs in every build.

The time and memory for all of this grow linearly with the text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import NamedTuple

from swarm.errors import InvalidArgument

# The instructions that `commit --change` accepts, as in Docker. These change the image's configuration and none of its files.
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

_ESCAPE_DIRECTIVE = re.compile(r"(?:#.*\n){0,2}#[ \t]*escape[ \t]*=[ \t]*`", re.IGNORECASE)
_PARTS = re.compile(r"(?P<name>RUN|COPY|ADD)\s+(?P<flags>(?:--\S+\s+)*+)(?P<rest>.*)", re.IGNORECASE)
# A mount without a type is a bind mount.
_BIND_MOUNT = re.compile(r"(?<!\S)--mount=(?!\S*?\btype=(?:cache|tmpfs|secret|ssh)\b)")
_UNIQUE_MOUNT = "--mount=type=tmpfs,target=/dev/.build-"  # nothing below /dev stays in the image
_LINK = re.compile(r"(?<!\S)--link(?:=true|=false)?\s+")
# The first alternatives skip quoted text, in which `<<` begins no here-document.
_OPENING = re.compile(
    r"""\\.|'[^']*'|"(?:\\.|[^"\\])*+"|(?<!\S)\d*<<(?P<tabs>-?) *(?P<quote>['"]?)(?P<end>[A-Za-z_][\w.-]*)(?P=quote)"""
)
_ESCAPE_OR_VARIABLE = re.compile(r"\\(.)|(?P<variable>\$[\w{])", re.DOTALL)

MAX_BYTES = 1 << 20  # of a Dockerfile
MAX_LINE = 65_535  # bytes, as in Docker. buildah silently stops reading at a longer line.
DOCUMENTS = "swarm-here-documents"  # the build context with the files, and its directory among the temporary files


class File(NamedTuple):
    """A here-document that has to be a file."""

    name: str
    text: str
    mode: int = 0o644

    @property
    def path(self) -> str:
        """Its path in the build context. It changes with the text, because buildah's cache does not look into mounts."""
        return f"{sha256(repr(self).encode()).hexdigest()[:12]}/{self.name}"


def for_buildah(text: str, build_id: str = "") -> tuple[str, list[File]]:
    """The instructions without here-documents and without `--link`, which only helps BuildKit's cache. Also the files that
    they need in the build context DOCUMENTS. `build_id` keeps steps with bind mounts out of the cache."""
    written = []
    files: list[File] = []
    lines = _Lines(text)
    for instruction, joined in lines.instructions():
        older = ""
        documents = []
        if parts := _PARTS.fullmatch(joined.strip()):
            documents = lines.take_documents(_openings(parts["rest"]))
            is_run = parts["name"].upper() == "RUN"
            older, needed = _older_run(parts, documents, build_id) if is_run else _older_copy(parts, documents)
            files += needed
        written.append(older or instruction + "".join(documents))
    return "".join(written), files


def without_build_id(line: str) -> str:
    """A line of buildah's output without the mount that `for_buildah` added."""
    return re.sub(rf"{_UNIQUE_MOUNT}\w* ", "", line)


def is_stale(step: str, following: str) -> bool:
    """Whether two lines of buildah's output show a cached step with a bind mount. `for_buildah` cannot prevent that for the
    ONBUILD steps of a base image."""
    if not following.startswith("--> Using cache ") or _UNIQUE_MOUNT in step:
        return False
    parts = _PARTS.fullmatch(step.partition(": ")[2])
    flags = parts["flags"].split() if parts else []
    return any(_BIND_MOUNT.match(flag) and f"from={DOCUMENTS}," not in flag for flag in flags)


def check_lines(text: str, written: str = "") -> None:
    """Raises InvalidArgument if buildah would not read all of `text`. `written` is what the user wrote, if that differs."""
    for line in text.split("\n"):
        if len(line.encode(errors="surrogateescape")) > MAX_LINE:
            lines = (written or text).split("\n")
            where = f"line {lines.index(line) + 1}" if line in lines else f"the instruction {line[:40]!r}…"
            raise InvalidArgument(
                f"{where} of the Dockerfile is longer than {MAX_LINE:,} bytes; split it, or COPY the text from a file"
            )


class _Lines:
    """Reads a Dockerfile from top to bottom."""

    def __init__(self, text: str) -> None:
        self._lines = re.findall(r".*\n|.+", text)
        self._next = 0
        self._escape = "`" if _ESCAPE_DIRECTIVE.match(text) else "\\"
        # The last position of each line, so that the search for the end of a document never fails after a long scan.
        self._last = {
            (tabs, _bare(line, tabs)): position for position, line in enumerate(self._lines) for tabs in ("", "-")
        }

    def instructions(self) -> Iterator[tuple[str, str]]:
        """Yields each instruction as it is written, and as one line. Comments may stand between its continued lines."""
        while self._next < len(self._lines):
            start, continued = self._next, True
            pieces: list[str] = []
            while continued and self._next < len(self._lines):
                line = self._lines[self._next]
                self._next += 1
                if line.lstrip().startswith("#") or not line.strip():
                    continued = bool(pieces)
                else:
                    continued = line.rstrip().endswith(self._escape)
                    pieces.append(line.rstrip()[:-1] if continued else line)
            yield "".join(self._lines[start : self._next]), "".join(pieces)

    def take_documents(self, openings: list[re.Match[str]]) -> list[str]:
        """The here-documents that follow, each with the line that ends it. They stop before one that has no end."""
        documents = []
        for opening in openings:
            start, tabs, end = self._next, opening["tabs"], opening["end"]
            if self._last.get((tabs, end), -1) < start:
                break
            while _bare(self._lines[self._next], tabs) != end:
                self._next += 1
            self._next += 1
            documents.append("".join(self._lines[start : self._next]))
        return documents


def _bare(line: str, tabs: str) -> str:
    return (line.lstrip("\t") if tabs else line).removesuffix("\n").removesuffix("\r")


def _openings(command: str) -> list[re.Match[str]]:
    return [opening for opening in _OPENING.finditer(command) if opening["end"]]


def _content(opening: re.Match[str], document: str) -> str:
    lines = document.replace("\r\n", "\n").removesuffix("\n").split("\n")[:-1]
    return "".join((line.lstrip("\t") if opening["tabs"] else line) + "\n" for line in lines)


def _older_run(parts: re.Match[str], documents: list[str], build_id: str) -> tuple[str, list[File]]:
    """The instruction in older syntax, and its files. Empty if it needs no change."""
    name, flags, rest = parts["name"], parts["flags"], parts["rest"]
    if _BIND_MOUNT.search(flags):
        flags = f"{_UNIQUE_MOUNT}{build_id} {flags}"
    if not documents:
        return (f"{name} {flags}{rest}\n" if flags != parts["flags"] else ""), []
    script = f"{rest}\n{''.join(documents)}".replace("\r\n", "\n")
    if alone := _OPENING.fullmatch(rest):  # the document is the script
        script = _content(alone, documents[0])
        if script.startswith("#!"):
            return _run_file(f"{name} {flags}", "", File(alone["end"], script, 0o755))
    # `eval` and `.` run the script in the shell that the image or SHELL names.
    escaped = script.replace("\\", "\\\\").replace("\n", "\\n").replace("'", "\\0047")
    line = f"""{name} {flags}eval "$(printf %b '{escaped}')"\n"""
    if len(line.encode(errors="surrogateescape")) > MAX_LINE:
        return _run_file(f"{name} {flags}", ". ", File("script", script))
    return line, []


def _run_file(start: str, command: str, file: File) -> tuple[str, list[File]]:
    place = f"/dev/.script/{file.name}"
    return f"{start}--mount=type=bind,from={DOCUMENTS},source={file.path},target={place} {command}{place}\n", [file]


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
    text = "\n".join(changes)
    check_lines(text)
    for line in text.replace("\\\n", " ").splitlines():
        words = line.split()
        if words and not words[0].startswith("#") and words[0].upper() not in _CHANGES:
            raise InvalidArgument(f"{words[0][:80]} is not a valid change command; there are {', '.join(_CHANGES)}")
