"""Escapes control characters in text, so that it cannot manipulate a terminal.

Names, labels, errors and output come from hosts and containers, which may have been compromised. In a terminal, escape
sequences and other control characters move the cursor, hide or replace lines, and some even type commands. Bidirectional
controls show text in another order. Everything that `swarmctl` prints goes through this module
(`orchestrator.cli.formatting.output`).

Letters of all scripts stay, and so do the invisible joiners that emoji and some scripts need.
"""

import re

MAX_QUOTED = 80  # characters
# In this order: C0 (without tab and line feed) and C1, marks and line separators that are invisible, bidirectional
# controls, and lone surrogates, which cannot be written.
_CONTROL_CHARACTERS = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f"
    r"\xad\u180e\u200b\u2028\u2029\u2060-\u2064\ufeff\ufff9-\ufffb"
    r"\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069"
    r"\ud800-\udfff]"
)
_COLOUR = re.compile(r"(\x1b\[[0-9;:]*m)")  # also bold, underlined and the like
# ECMA-48: control sequences, strings such as titles and links, and the choice of a character set or of another mode.
_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]+[0-~]|[78=>DEMc])")
_PLAIN = "\x1b[0m"


def visible(text: str) -> str:
    """Replaces control characters by escapes, as in `\\x1b[2J`. Tabs and line feeds stay."""
    if text.isprintable():  # this is quick, and most text is
        return text
    return _CONTROL_CHARACTERS.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def as_text(name: str) -> str:
    """A file name as valid Unicode, which protobuf requires. Bytes that are not UTF-8 become escapes, as in `caf\\xe9`."""
    return name.encode(errors="surrogateescape").decode(errors="backslashreplace")


def visible_in_json(document: str) -> str:
    """Escapes the control characters of a JSON document with JSON's own escapes, so that its values stay the same."""
    return _CONTROL_CHARACTERS.sub(lambda found: f"\\u{ord(found[0]):04x}", document)


def visible_output(text: str, *, colours: bool) -> str:
    """As `visible`, for what a process printed for a terminal. Its colours either stay, up to the end of the text, or are left
    out."""
    parts = _COLOUR.split(text.replace("\r\n", "\n").removesuffix("\r"))
    if not colours:
        return "".join(map(visible, parts[::2]))
    shown = "".join(part if number % 2 else visible(part) for number, part in enumerate(parts))
    return f"{shown}{_PLAIN}" if len(parts) > 1 else shown


def plain_line(line: bytes) -> str:
    """A line that a process printed, without its escape sequences. Other control characters become visible."""
    text = line.decode("utf-8", "replace")
    return text if text.isprintable() else visible(_SEQUENCE.sub("", text).removesuffix("\r"))


def is_word(text: str) -> bool:
    """Whether the text is one line without control characters."""
    return "\n" not in text and "\t" not in text and _CONTROL_CHARACTERS.search(text) is None


def quoted(text: str) -> str:
    """A user's text for a message: short, and without control characters."""
    return repr(text if len(text) <= MAX_QUOTED else text[:MAX_QUOTED] + "…")


def one_line(text: str) -> str:
    """The text with escapes such as \\n or \\x1b in place of line breaks and other control characters."""
    return visible(text).replace("\n", "\\n")
