"""Reads files with lines KEY=VALUE. Pure.

Docker has two formats. `entries` reads that of `.env`, with quotes, comments after a value, and `export`. `raw_lines` reads
that of `--env-file`, in which a value is the rest of its line. Secrets with settings have the first format.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.text.decoding import unix_lines, unwanted_character

_KEY = re.compile(r"\s*(?:export\s+)?([^\s=:#'\"]+)\s*([=:])?")
_OPENING_QUOTE = re.compile(r"[^\S\n]*(['\"])")
_QUOTED = {  # the value, and the rest of its last line
    "'": re.compile(r"((?:\\'(?![ \t]*[#\n])|[^'])*)'([^\n]*)"),  # a final backslash escapes nothing: 'C:\'
    '"': re.compile(r'((?:\\.|[^"\\])*)"([^\n]*)', re.DOTALL),
}
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", '"': '"', "\\": "\\"}
_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1f\x7f]")


class Value(NamedTuple):
    text: str  # without its quotes and its comment
    template: str  # the same for interpolation: `$$` is a dollar sign that begins no variable
    written: str  # all that follows the `=`


class EnvEntry(NamedTuple):
    line: int
    key: str
    value: Value | None  # None for a key alone


def _is_skipped(line: str) -> bool:
    return line.lstrip()[:1] in ("", "#")


def _checked(text: str, file: str) -> str:
    """The text with Unix lines. Raises InvalidArgument for a NUL character, which no variable can have."""
    text = unix_lines(text)
    if "\0" in text:
        raise unwanted_character(text, "\0", file)
    return text


def _check_lone_name(name: str, where: str) -> None:
    """A name alone takes its value from the environment, or is dropped. So a garbled line must not pass for one."""
    if not name.isascii():
        raise InvalidArgument(f"{where}: this line is not NAME=VALUE; write it again, and save the whole file as UTF-8")


def raw_lines(text: str, file: str) -> list[str]:
    """The lines that are neither empty nor comments. Raises InvalidArgument, which shows no value."""
    lines = enumerate(_checked(text, file).split("\n"), 1)
    kept = {number: line.lstrip() for number, line in lines if not _is_skipped(line)}
    for number, line in kept.items():
        if not re.fullmatch(r"\S+", line.partition("=")[0]):
            raise InvalidArgument(f"{file}:{number}: this line needs a name without spaces; write NAME=VALUE")
        if "=" not in line:
            _check_lone_name(line, f"{file}:{number}")
    return list(kept.values())


def entries(text: str, file: str) -> Iterator[EnvEntry]:
    """The entries of a `.env` file. A quoted value may span lines. Raises InvalidArgument, which shows no value."""
    text = _checked(text, file) + "\n"
    position, number = 0, 1
    while position < len(text):
        end = text.index("\n", position)
        line = text[position:end].strip()
        if (key := _KEY.match(text, position, end)) and key[2]:
            if key[1].startswith("$"):  # as in PowerShell's `$env:TAG="v1"`
                raise InvalidArgument(f"{file}:{number}: a name cannot begin with $; write NAME=VALUE")
            try:
                value = _value(text, key.end())
            except InvalidArgument as error:
                raise InvalidArgument(f"{file}:{number}: {key[1]}: {error}") from None
            end = key.end() + len(value.written)
            yield EnvEntry(number, key[1], value)
        elif key and _is_skipped(text[key.end() : end]):
            _check_lone_name(key[1], f"{file}:{number}")
            yield EnvEntry(number, key[1], None)
        elif not _is_skipped(line):
            raise InvalidArgument(f"{file}:{number}: this line is not NAME=VALUE")
        position, number = end + 1, number + 1 + text.count("\n", position, end)


def secret_entries(text: str) -> Iterator[tuple[int, str, Value]]:
    """The number, the key and the value of each line of a secret. Raises InvalidArgument, which shows none of the content.

    A generated password can begin with a quote, so a value that is not properly quoted counts as it is written."""
    for number, line in enumerate(map(str.strip, unix_lines(text).split("\n")), 1):
        if _is_skipped(line):
            continue
        if _CONTROL.search(line):
            raise InvalidArgument(f"line {number} has a control character; save the file as text in UTF-8")
        if not ((key := _KEY.match(line)) and key[2]):
            raise InvalidArgument(f"line {number} is not KEY=VALUE")
        try:
            value = _value(f"{line}\n", key.end())
        except InvalidArgument:
            value = _unquoted(line[key.end() :])
        yield number, key[1], value


def _value(text: str, start: int) -> Value:
    opening = _OPENING_QUOTE.match(text, start)
    if opening is None:
        return _unquoted(text[start : text.index("\n", start)])
    quoted = _QUOTED[opening[1]].match(text, opening.end())
    if quoted is None:
        raise InvalidArgument(f"the quote {opening[1]} is not closed")
    inner, rest = quoted.groups()
    if not _is_skipped(rest):
        raise InvalidArgument("text follows the closing quote")
    written = text[start : quoted.end()]
    if opening[1] == "'":
        inner = inner.replace("\\'", "'")
        return Value(inner, inner.replace("$", "$$"), written)
    return Value(_unescaped(inner, dollar="$"), _unescaped(inner, dollar="$$"), written)


def _unquoted(written: str) -> Value:
    text = re.split(r"\s#", written, maxsplit=1)[0].strip()
    return Value(text, text, written)


def _unescaped(text: str, *, dollar: str) -> str:
    escapes = {**_ESCAPES, "$": dollar}
    return re.sub(r"\\(.)", lambda escape: escapes.get(escape[1], escape[0]), text)
