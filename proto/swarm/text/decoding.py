"""Turns what users save into text: UTF-8 whatever the locale says, or UTF-16 with a byte order mark, as PowerShell writes it.

Two kinds of bytes are not read here. Paths use `os.fsdecode`. Output that is only displayed uses `errors="replace"`.
"""

import re
from typing import Literal

import webencodings

from swarm.basics.errors import InvalidArgument


def decoded(data: bytes, name: str, errors: Literal["strict", "surrogateescape", "replace"] = "strict") -> str:
    """The text, without its byte order mark. Raises InvalidArgument, which names the source and shows none of its content."""
    try:
        text: str = webencodings.decode(data, "utf-8", errors)[0]
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        raise InvalidArgument(f"{name}: line {line} is not valid {error.encoding.upper()}; save it as UTF-8") from None
    return text


def is_text(data: bytes) -> bool:
    """Whether `decoded` accepts these bytes."""
    try:
        decoded(data, "")
    except InvalidArgument:
        return False
    return True


def unix_lines(text: str) -> str:
    """Ends each line with \\n, and drops its byte order marks."""
    return without_marks(re.sub(r"\r\n?", "\n", text))


def without_marks(text: str) -> str:
    """Drops the byte order marks that joining several files leaves at the start of lines."""
    return re.sub(r"(?m)^\ufeff+", "", text)


def unwanted_character(text: str, character: str, file: str) -> InvalidArgument:
    """The error for a character that the file must not have. It names the first line with it."""
    line = text.partition(character)[0].count("\n") + 1
    name = "a NUL character" if character == "\0" else f"the character U+{ord(character):04X}, which is not text"
    return InvalidArgument(f"{file}:{line}: found {name}; write the line again, and save the whole file as UTF-8")


def has_invalid_bytes(text: str) -> bool:
    """Whether `surrogateescape` has kept a byte in this text."""
    return any("\ud800" <= letter <= "\udfff" for letter in text)
