"""Reads the lines of a Dockerfile: its encoding, parser directives, continuation lines, comments and here-documents."""

import re
from collections.abc import Iterator

from swarm.basics.errors import InvalidArgument
from swarm.builds.dockerfile.instruction import HereDocument, Location
from swarm.builds.dockerfile.limits import MAX_LINE_BYTES
from swarm.builds.limits import MAX_DOCKERFILE_BYTES
from swarm.text.decoding import decoded, without_marks
from swarm.text.escaping import quoted

_DIRECTIVE = re.compile(r"#\s*(syntax|escape|check)\s*=\s*(\S.*)", re.IGNORECASE)
_NOT_TEXT = re.compile("[\0\ud800-\udfff]")
_SHELL_WORD = re.compile(r"""(?:\\.|'[^']*+'?|"(?:\\.|[^"\\])*+"?|<<-?[ \t]*+|\S)++""")
_OPENING = re.compile(r"\d*+<<(?P<tabs>-?+)(?P<space>\s*+)(?P<word>[^<]+)")
_QUOTING = re.compile(r"""\\(.)|'([^']*)'|"([^"]*)\"""")


def decode(data: bytes, file: str) -> str:
    """Decodes a Dockerfile.

    Invalid bytes become surrogates. As in Docker, comments may contain them; `check_text` refuses them elsewhere."""
    if len(data) > MAX_DOCKERFILE_BYTES:
        raise InvalidArgument(
            f"{file} is larger than the limit of {MAX_DOCKERFILE_BYTES >> 20} MiB; COPY long texts from files"
        )
    return decoded(data, file, "surrogateescape")


def check_text(text: str) -> None:
    if _NOT_TEXT.search(text):
        raise InvalidArgument("the instruction has a null byte or is not UTF-8; save the file as UTF-8")


class DockerfileReader:
    """Reads from top to bottom. After each of the `instructions`, the caller takes its `documents`."""

    def __init__(self, text: str, file: str) -> None:
        self._file = file
        self._lines = [line.rstrip("\r") for line in text.split("\n" if "\n" in text else "\r")]
        self._next = 0
        self._last_position = {line.lstrip("\t"): position for position, line in enumerate(self._lines)}
        for number, line in enumerate(self._lines, 1):
            if len(line.encode(errors="replace")) > MAX_LINE_BYTES:
                raise InvalidArgument(
                    f"{file}:{number}: the line is longer than the limit of {MAX_LINE_BYTES:,} bytes; "
                    "split it, or COPY the text from a file"
                )
        self.directives = self._directives()
        self.escape, location = self.directives.get("escape", ("\\", None))
        if self.escape not in ("\\", "`"):
            raise InvalidArgument(f"{location}: the escape character must be \\ or `, not {quoted(self.escape)}")
        self.empty_continuations: set[Location] = set()  # the instructions that have one
        self.check_comments: dict[int, str] = {}  # `# check=skip=…`, by the line of the instruction that follows

    def _directives(self) -> dict[str, tuple[str, Location]]:
        directives: dict[str, tuple[str, Location]] = {}
        for number, line in enumerate(self._lines, 1):
            if number == 1 and line.startswith("#!"):
                continue
            found = _DIRECTIVE.fullmatch(without_marks(line).strip())
            if not found:
                break
            name, location = found[1].lower(), Location(self._file, number)
            if name in directives:
                raise InvalidArgument(f"{location}: the parser directive {name} is given twice; remove one")
            directives[name] = found[2], location
        return directives

    def instructions(self) -> Iterator[tuple[Location, str]]:
        """Yields each instruction as one line."""
        pieces: list[str] = []
        start, check = 0, ""
        while self._next < len(self._lines):
            line = without_marks(self._lines[self._next])  # here-documents keep theirs
            self._next += 1
            if not line.strip() and pieces and self._next < len(self._lines):
                self.empty_continuations.add(Location(self._file, start))
            if not line.strip() or line.lstrip().startswith("#"):
                if (found := _DIRECTIVE.fullmatch(line.strip())) and found[1] == "check":
                    check = found[2]
                continue
            if not pieces:
                start = self._next
                self.check_comments[start], check = check, ""
            trimmed = line.rstrip(" \t")
            if trimmed.endswith(self.escape) and not trimmed.endswith(self.escape * 2):
                pieces.append(trimmed[:-1])
                continue
            yield Location(self._file, start), "".join([*pieces, line]).strip()
            pieces = []
        if last := "".join(pieces).strip():
            yield Location(self._file, start), last

    def documents(self, command: str) -> tuple[HereDocument, ...]:
        """Takes the here-documents that `command` opens."""
        documents = []
        if "<<" not in command:
            return ()
        for word in _SHELL_WORD.findall(command):
            opening = _OPENING.fullmatch(word)
            if not opening:
                continue
            name = _QUOTING.sub(lambda found: found[1] or found[2] or found[3] or "", opening["word"])
            if opening["space"] and self._last_position.get(name, -1) < self._next:
                continue  # a shift, as in $((1 << 4))
            strips_tabs = bool(opening["tabs"])
            expands = not any(quote in opening["word"] for quote in "'\"")
            documents.append(HereDocument(word, name, self._until(name, strips_tabs), strips_tabs, expands))
        return tuple(documents)

    def _until(self, end: str, strips_tabs: bool) -> str:
        for position in range(self._next, len(self._lines)):
            line = self._lines[position]
            if (line.lstrip("\t") if strips_tabs else line) == end:
                text = "".join(f"{line}\n" for line in self._lines[self._next : position])
                check_text(text)
                self._next = position + 1
                return text
        raise InvalidArgument(f"the here-document has no end; add a line with only {quoted(end)}, and no spaces")
