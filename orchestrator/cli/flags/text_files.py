"""Reads the files that users name. Text is UTF-8 whatever the locale says, or UTF-16 with a byte order mark."""

from __future__ import annotations

import sys
from pathlib import Path

from swarm.basics.errors import InvalidArgument, MissingInput
from swarm.specs.syntax.env_files import decoded

MAX_BYTES = 1 << 20  # more than the managers accept
MAX_TEXT = 4 << 20  # bytes; the maximum size of a message to the managers


def read_text(path: str) -> str:
    """The text of a file, which may also be a pipe; `-` is the standard input. Raises InvalidArgument."""
    name = "standard input" if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(MAX_TEXT + 1)
        else:
            with Path(path).open("rb") as file:
                data = file.read(MAX_TEXT + 1)
    except OSError as error:
        raise InvalidArgument(f"{name} cannot be read: {(error.strerror or str(error)).lower()}") from error
    if len(data) > MAX_TEXT:
        raise InvalidArgument(f"{name} is longer than {MAX_TEXT >> 20} MiB, the most that one file may have")
    try:
        return decoded(data)
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"{name} is not a text file in UTF-8") from error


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
