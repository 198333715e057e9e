"""What a terminal would obey becomes visible, and the scripts of the world stay readable."""

import json

import pytest
from swarm.text.escaping import is_word, plain_line, visible, visible_in_json, visible_output

STEERING = ["\x00", "\x08", "\r", "\x1b[2J", "\x1b]0;t\x07", "\x7f", "\x85", "\x9b2J", "\u2028", "\ufeff", "\u200b"]
STEERING += [*"\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"]
READABLE = [
    "naïve",
    "e\u0301",
    "日本\u3000語",
    "שלום",
    "می\u200cخواهم",
    "👨\u200d👩\u200d👧 ❤\ufe0f 🏴\U000e0067\U000e007f",
    "10\u00a0%",
]


@pytest.mark.parametrize("text", STEERING)
def test_control_characters_are_written_out(text: str) -> None:
    assert visible(f"a{text}b").isprintable() and not is_word(text)
    document = visible_in_json(json.dumps({text: [text]}, ensure_ascii=False))
    assert document.isprintable() and json.loads(document) == {text: [text]}


@pytest.mark.parametrize("text", READABLE)
def test_all_scripts_stay_readable(text: str) -> None:
    assert visible(text) == text and is_word(text) and visible_output(text, colours=True) == text
    assert json.loads(visible_in_json(json.dumps(text, ensure_ascii=False))) == text


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (b"\x1b[01;31m\x1b[KERROR\x1b(B\x1b[m: full\r", "ERROR: full"),
        (b"\x1b]8;;http://a.test\x1b\\link\x1b]8;;\x07\x1b[?25l", "link"),
        (b"\x1b]0;no end \x00 \xff", "\\x1b]0;no end \\x00 \ufffd"),
    ],
)
def test_a_plain_line_has_no_escape_sequences(line: bytes, shown: str) -> None:
    assert plain_line(line) == shown


def test_output_keeps_its_colours_and_nothing_else() -> None:
    line = "\x1b[1;32mINFO\x1b[39m 50%\r100%\x1b[2K\r"
    assert visible_output(line, colours=True) == "\x1b[1;32mINFO\x1b[39m 50%\\r100%\\x1b[2K\x1b[0m"
    assert visible_output(line, colours=False) == "INFO 50%\\r100%\\x1b[2K"
