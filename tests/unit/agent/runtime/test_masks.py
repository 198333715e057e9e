"""Which parts of secrets are hidden in the output that the agent quotes."""

from pathlib import Path

import pytest
from swarm.basics.errors import CommandNotFound

from agent.logs.last_line import MAX_LENGTH, last_line
from agent.runtime.masks import Masks, masked_errors
from agent.runtime.secret_variables import SecretVariables


@pytest.mark.parametrize(
    ("secret", "printed"),
    [
        (b"pw\n", b"pw"),
        (b"\xff\x00\xfe", b"\xff\x00\xfe"),
        (b"postgres://app:hunter2@db/shop\n", b"postgres://app:hunter2@db/shop"),
        (b"postgres://app:hunter2@db/shop", b"hunter2"),
        (b"host=db password=hunter2 port=5432", b"hunter2"),
        (b"USER=app\r\nPASSWORD=a@b; c=d\r\n", b"a@b; c=d"),
        (b'{"user":"app","password":"two words"}', b"two words"),
        (b"db:\n  password: 'hunter2'\n", b"hunter2"),
        (b"-----BEGIN KEY-----\nTUlJRXZn\n-----END KEY-----\n", b"TUlJRXZn"),
    ],
)
def test_a_secret_and_its_parts_are_hidden(tmp_path: Path, secret: bytes, printed: bytes) -> None:
    Masks.of([secret]).save(tmp_path)
    assert Masks.load(tmp_path).hide(b"bad <%s>" % printed) == b"bad <********>"


def test_empty_secrets_and_the_syntax_of_a_file_hide_nothing() -> None:
    masks = Masks.of([b"", b"\n", b'{\n  "tls": true,\n\n  "password": "hunter2"\n}\n'])
    assert masks.hide(b"wrong password: {true}") == b"wrong password: {true}"


def test_a_secret_that_contains_another_is_hidden_whole() -> None:
    assert Masks.of([b"app", b"app-sesame"]).hide(b"app-sesame") == b"********"


def test_the_rest_of_a_secret_is_hidden_at_the_beginning_of_cut_output() -> None:
    assert Masks.of([b"sesame"]).hide(b"same\nend", is_cut=True) == b"********\nend"


def test_a_container_without_saved_masks_has_those_of_its_files_and_variables(tmp_path: Path) -> None:
    SecretVariables(tmp_path).save({"KEY": "sesame"})
    (tmp_path / "0").write_text("hunter2")
    assert Masks.load(tmp_path).hide(b"sesame hunter2") == b"******** ********"
    assert Masks.load(tmp_path / "none") == Masks()


def test_an_error_keeps_its_kind(tmp_path: Path) -> None:
    Masks.of([b"sesame"]).save(tmp_path)
    with pytest.raises(CommandNotFound, match=r"^no \*{8}$"), masked_errors(tmp_path):
        raise CommandNotFound("no sesame")


@pytest.mark.parametrize("line", ["error: {filler}SESAME-SESAME", "SESAME-SESAME{filler}1234567"])
async def test_a_long_last_line_is_masked_before_it_is_cut(tmp_path: Path, line: str) -> None:
    text = line.format(filler="x" * (MAX_LENGTH - 15))
    (tmp_path / "log").write_text(f"2024-01-01T00:00:00.000000000+00:00 stderr F {text}\n")
    assert await last_line(tmp_path / "log", Masks.of([b"SESAME-SESAME"]).hide) == text.replace(
        "SESAME-SESAME", "********"
    )


@pytest.mark.parametrize(("secret", "printed"), [("ses-ame", "ses\x1b[1m-\x1b[0mame"), ("ses\x01ame", "ses\x01ame")])
async def test_a_last_line_is_masked_with_and_without_its_escapes(tmp_path: Path, secret: str, printed: str) -> None:
    (tmp_path / "log").write_text(f"2024-01-01T00:00:00.000000000+00:00 stderr F bad {printed}\n")
    assert await last_line(tmp_path / "log", Masks.of([secret.encode()]).hide) == "bad ********"
