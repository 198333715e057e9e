"""Reads the files that users name, and standard input. Each read has a limit, because a pipe or a device may never end."""

import sys
from pathlib import Path

from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.text.decoding import decoded, unix_lines

MAX_BYTES = 1 << 20  # more than the managers accept
MAX_TEXT = 4 << 20  # bytes; the maximum size of a message to the managers
_STDIN = "standard input"


def read_text(path: str) -> str:
    """The text of a file, which may also be a pipe; `-` is the standard input. Raises InvalidArgument."""
    name = _STDIN if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(MAX_TEXT + 1)
        else:
            with Path(path).open("rb") as file:
                data = file.read(MAX_TEXT + 1)
    except OSError as error:
        raise InvalidArgument(f"{name} cannot be read: {(error.strerror or str(error)).lower()}") from error
    return unix_lines(_text(data, name))


def read_password() -> str:
    """All of standard input, without its last line break. Raises InvalidArgument."""
    return _text(sys.stdin.buffer.read(MAX_TEXT + 1), _STDIN).removesuffix("\n").removesuffix("\r")


def read_line() -> str:
    """The next line of standard input, which may stay open. Raises InvalidArgument."""
    return _text(sys.stdin.buffer.readline(MAX_TEXT + 1), _STDIN)


def _text(data: bytes, name: str) -> str:
    if len(data) > MAX_TEXT:
        raise InvalidArgument(f"{name} is longer than {MAX_TEXT >> 20} MiB, the most that one file may have")
    return decoded(data, name)


def read_text_if_there(path: str) -> str | None:
    """Like `read_text`, but None if there is no such file."""
    return read_text(path) if path == "-" or Path(path).exists() else None


def list_directory(path: str) -> list[str] | None:
    """The names in a directory. None if the path is no directory. Raises InvalidArgument."""
    try:
        return [each.name for each in Path(path).iterdir()] if Path(path).is_dir() else None
    except OSError as error:
        raise InvalidArgument(f"{path} cannot be read: {(error.strerror or str(error)).lower()}") from error


def read_content(file: str) -> bytes:
    """The content of a file, or of standard input for `-`. Raises InvalidArgument."""
    try:
        with sys.stdin.buffer if file == "-" else Path(file).open("rb") as stream:
            data = stream.read(MAX_BYTES + 1)
    except OSError as error:
        raise MissingInput(f"{file} cannot be read: {(error.strerror or str(error)).lower()}") from error
    if len(data) > MAX_BYTES:
        raise InvalidArgument(f"{file} is larger than 1 MiB, which is more than a secret or config can hold")
    return data
