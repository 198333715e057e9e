"""Formats values as Go's package `fmt` does. Values have the types that `json.loads` returns.

The print functions yield pieces, so that the caller can stop before a result fills the memory. `printf` does not print
fractions in binary or hexadecimal.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

NO_VALUE = "<no value>"
MAX_WIDTH = 1_000_000  # as in Go
_DIRECTIVE = re.compile(r"%([-+# 0]*+)(\*|\d{0,7})(?:\.(\*|\d{0,7}))?(?:\[(\d{1,7})\])?(.?)|[^%]+", re.DOTALL)
_TYPES = ((type(None), "<nil>"), (bool, "bool"), (int, "int"), (float, "float64"), (str, "string"), (Mapping, "map"))
_USUAL_TYPES = {"list": "[]string", "map": "map[string]string"}
_PREFIXES = {"b": "0b", "o": "0", "x": "0x", "X": "0X"}
_SHORT_ESCAPES = dict(zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True))


class _Directive(NamedTuple):
    verb: str = "v"
    flags: str = ""
    width: int = 0
    precision: int | None = None


def type_of(value: Any) -> str:
    other = "list" if isinstance(value, list | tuple) else "object"
    return next((name for kind, name in _TYPES if isinstance(value, kind)), other)


def as_text(value: Any) -> str:
    """What an action prints for its value."""
    return NO_VALUE if value is None else _formatted(value, _Directive())


def as_bytes(text: str) -> bytes:
    """Encodes a text as Go holds it. Go's texts are bytes. Ours keep those that are not UTF-8 as surrogates."""
    return text.encode(errors="surrogateescape")


def from_bytes(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def valid_unicode(text: str) -> str:
    """Replaces the bytes that are not UTF-8, such as half a character."""
    return as_bytes(text).decode(errors="replace")


def quoted(text: str) -> str:
    """The text as a literal of Go."""
    return '"' + text.translate({ord(each): _escaped(each) for each in set(text)}) + '"'


def _escaped(character: str) -> str:
    if character in _SHORT_ESCAPES:
        return "\\" + _SHORT_ESCAPES[character]
    if character.isprintable():
        return character
    if len(data := as_bytes(character)) == 1:
        return f"\\x{data.hex()}"
    return f"\\u{ord(character):04x}" if ord(character) <= 0xFFFF else f"\\U{ord(character):08x}"


def sprint(*values: Any) -> Iterator[str]:
    """A space separates two values if neither is a text."""
    for number, value in enumerate(values):
        is_apart = number > 0 and not isinstance(value, str) and not isinstance(values[number - 1], str)
        yield (" " if is_apart else "") + _formatted(value, _Directive())


def sprintln(*values: Any) -> Iterator[str]:
    for number, value in enumerate(values):
        yield (" " if number else "") + _formatted(value, _Directive())
    yield "\n"


def sprintf(form: str, *values: Any) -> Iterator[str]:  # noqa: C901
    """Formats values as Go's `Sprintf` does. A mistake is shown in the result: `%!d(string=a)`."""
    if not isinstance(form, str):
        raise TypeError
    position, is_reordered = 0, False

    def size(written: str) -> int:
        nonlocal position
        number = values[position] if written == "*" else int(written or 0)
        position += written == "*"
        if type_of(number) != "int" or abs(number) > MAX_WIDTH:
            raise ValueError(f"a width must be a number up to {MAX_WIDTH}")
        return int(number)

    for found in _DIRECTIVE.finditer(form):
        flags, width, precision, index, verb = found.groups()
        if verb is None:
            yield found[0]
            continue
        columns, digits = size(width), -1 if precision is None else size(precision)
        if index and not 0 < int(index) <= len(values):
            is_reordered = True
            yield f"%!{verb}(BADINDEX)"
            continue
        if index:
            position, is_reordered = int(index) - 1, True
        if verb in ("%", ""):
            yield verb or "%!(NOVERB)"
        elif position >= len(values):
            yield f"%!{verb}(MISSING)"
        else:
            flags = flags.replace("+", "") if verb == "v" else flags  # `%+v` asks for the names of fields
            if columns < 0:
                flags += "-"
            directive = _Directive(verb, flags, abs(columns), None if digits < 0 else digits)
            yield from _pieces(values[position], directive)
            position += 1
    if values[position:] and not is_reordered:
        yield "%!(EXTRA "
        for number, value in enumerate(values[position:]):
            yield (", " if number else "") + _with_type(value, _Directive())
        yield ")"


def _formatted(value: Any, directive: _Directive) -> str:
    return "".join(_pieces(value, directive))


def _pieces(value: Any, directive: _Directive) -> Iterator[str]:
    """Formats a value, piece by piece. The directive applies to each element of a map or a list."""
    if isinstance(value, bytes):
        value = from_bytes(value) if directive.verb in "sqxX" else list(value)
    if isinstance(value, Mapping):
        yield "map["
        for number, key in enumerate(sorted(value)):
            yield (" " if number else "") + f"{_formatted(key, directive)}:{_formatted(value[key], directive)}"
        yield "]"
    elif isinstance(value, list | tuple):
        yield "["
        for number, each in enumerate(value):
            yield (" " if number else "") + _formatted(each, directive)
        yield "]"
    elif directive.verb == "T":
        yield _text(type_of(value), directive._replace(verb="s"))
    else:
        verbs, write = _WRITERS[type_of(value)]
        is_known = directive.verb in verbs
        yield write(value, directive) if is_known else f"%!{directive.verb}({_with_type(value, directive)})"


def _with_type(value: Any, directive: _Directive) -> str:
    if value is None:
        return "<nil>"
    kind = type_of(value)
    return f"{_USUAL_TYPES.get(kind, kind)}={_WRITERS[kind][1](value, directive._replace(verb='v'))}"


def _padded(text: str, directive: _Directive, sign: str = "") -> str:
    if "-" in directive.flags:
        return (sign + text).ljust(directive.width)
    if "0" in directive.flags:
        return sign + text.rjust(directive.width - len(sign), "0")
    return (sign + text).rjust(directive.width)


def _sign(is_negative: bool, directive: _Directive) -> str:
    if is_negative:
        return "-"
    return next((sign for sign in "+ " if sign in directive.flags), "")


def _text(value: Any, directive: _Directive) -> str:
    verb, flags, _, precision = directive
    if verb in "xX":
        data = as_bytes(str(value))[:precision]
        digits = data.hex(" ") if " " in flags else data.hex()
        return _padded(digits.upper() if verb == "X" else digits, directive)
    text = str(value)[:precision]
    return _padded(quoted(text) if verb == "q" or (verb == "v" and "#" in flags) else text, directive)


def _integer(value: int, directive: _Directive) -> str:
    verb, flags, _, precision = directive
    if verb == "v" and type(value) is not int:  # a type with a text of its own, such as a duration
        return _text(value, directive)
    if verb in "cq":
        character = chr(value) if 0 <= value < 0xD800 or 0xDFFF < value <= 0x10FFFF else "\ufffd"
        escaped = {"'": "\\'", '"': '"'}.get(character) or _escaped(character)
        return _padded(character if verb == "c" else f"'{escaped}'", directive)
    sign = _sign(value < 0, directive)
    digits = "" if precision == 0 == value else format(abs(value), verb.replace("v", "d"))
    if precision is None and "0" in flags and "-" not in flags:
        precision = directive.width - len(sign)
    digits = digits.zfill(precision or 0)
    prefix = _PREFIXES.get(verb, "") if "#" in flags and not (verb == "o" and digits.startswith("0")) else ""
    return _padded(digits and sign + prefix + digits, directive._replace(flags=flags.replace("0", "")))


def _shortest(value: float) -> str:
    """The fewest digits that identify the number. Go writes an exponent from a million on, and Python only from 10¹⁶ on."""
    if not 1e6 <= value < 1e16:
        return repr(value).removesuffix(".0")
    digits = repr(value).replace(".", "").rstrip("0")
    return f"{value:.{len(digits) - 1}e}"


def _float(value: float, directive: _Directive) -> str:
    verb, _, _, precision = directive
    if precision is None and verb in "vgG" and math.isfinite(value):
        digits = _shortest(abs(value))
    else:
        digits = format(abs(value), f".{6 if precision is None else precision}{verb.replace('v', 'g')}")
    return _padded(digits.upper() if verb == "G" else digits, directive, _sign(math.copysign(1, value) < 0, directive))


_WRITERS: Mapping[str, tuple[str, Callable[[Any, _Directive], str]]] = {  # for each type, its verbs and their function
    "<nil>": ("v", lambda _, directive: _padded("<nil>", directive)),
    "bool": ("vt", lambda value, directive: _padded(str(value).lower(), directive)),
    "int": ("vdboxXcq", _integer),
    "float64": ("veEfFgG", _float),
    "string": ("vsqxX", _text),
    "object": ("vsqxX", _text),
    "map": ("v", _formatted),
    "list": ("v", _formatted),
}
