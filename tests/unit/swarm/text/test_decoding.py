"""Text as editors and shells save it."""

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.text.decoding import decoded, unix_lines


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_byte_order_mark_chooses_the_encoding(encoding: str) -> None:
    assert decoded("\ufeffA=grün 🌲\n".encode(encoding), ".env") == "A=grün 🌲\n"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\xef\xbb\xbfA=1\r\nB=gr\xfcn", ".env: line 2 is not valid UTF-8; save it as UTF-8"),
        ("\ufeffA=1\n\n".encode("utf-16-le") + b"\n", ".env: line 3 is not valid UTF-16-LE; save it as UTF-8"),
    ],
)
def test_invalid_text_is_refused_with_its_line_and_without_its_content(data: bytes, message: str) -> None:
    with pytest.raises(InvalidArgument) as raised:
        decoded(data, ".env")
    assert str(raised.value) == message


def test_joined_files_have_unix_lines() -> None:
    assert unix_lines("a\r\n\ufeffb\rc\ufeff\n") == "a\nb\nc\ufeff\n"
