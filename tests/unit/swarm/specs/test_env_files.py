"""Files with lines KEY=VALUE, as people type them and as their editors save them."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.specs.containers.settings import file_variables
from swarm.specs.storage.backups import credentials
from swarm.specs.syntax.env_files import entries, raw_lines
from swarm.specs.syntax.setting import SettingContext
from swarm.v1.acme_pb2 import AcmeJob
from swarm.v1.types_pb2 import BackupPlan

from orchestrator.cli.flags.text_files import read_text
from orchestrator.features.https.client import dns_provider
from orchestrator.stacks.compose.interpolation import environment_file
from orchestrator.stacks.compose.nodes import Problems, parse

PLAN = BackupPlan(target="/b", secret="vault")
AWKWARD = st.text("an #'\"\\$=:é", max_size=12)


@pytest.mark.parametrize(
    ("line", "encoding", "value"),
    [
        ('KEY="a b"', "utf-8", "a b"),
        ("KEY='a # $b' # note", "utf-8", "a # $b"),
        ("KEY=a#b\t# note", "utf-8", "a#b"),
        ("KEY=#a", "utf-8", "#a"),
        (r"KEY='it\'s'", "utf-8", "it's"),
        (r"KEY='C:\'", "utf-8", "C:\\"),
        (r'KEY="a\"\$b"', "utf-8", 'a"$b'),
        ("  export KEY = a ", "utf-8", "a"),
        ("KEY=é\r", "utf-8-sig", "é"),
        ("KEY=é\r", "utf-16", "é"),
    ],
)
def test_secrets_and_env_files_are_read_alike(line: str, encoding: str, value: str, tmp_path: Path) -> None:
    def saved(key: str, more: str = "") -> bytes:
        return f"{line.replace('KEY', key)}\n\n# note\n{more}".encode(encoding)

    assert credentials(PLAN, saved("RESTIC_PASSWORD")).variables == {"RESTIC_PASSWORD": value}
    job = AcmeJob(dns_settings=saved("auth_token", "provider=cloudflare"))
    assert dns_provider._provider_settings(job)["auth_token"] == value  # its public functions ask name servers
    (tmp_path / ".env").write_bytes(saved("A"))
    assert environment_file(read_text(str(tmp_path / ".env")), ".env", {}, Problems()) == {"A": value}


def test_a_secret_has_no_variables() -> None:
    assert credentials(PLAN, b"RESTIC_PASSWORD=a$$b${c}").passwords == ("a$$b${c}",)


@given(AWKWARD.filter(str.strip))
def test_each_password_is_also_known_as_it_is_written(written: str) -> None:
    assert written.rstrip() in credentials(PLAN, f"RESTIC_PASSWORD={written}\n".encode()).passwords


@given(st.lists(AWKWARD).map("\n".join))
def test_any_text_can_be_quoted_and_none_crashes_the_reader(text: str) -> None:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("$", "\\$")
    assert environment_file(f'A="{escaped}" # note\nB', "f", {}, Problems()) == {"A": text, "B": None}
    with suppress(InvalidArgument):
        list(entries(text, "f"))


def test_a_raw_value_is_the_rest_of_its_line() -> None:
    assert raw_lines('\ufeff A="a\u2028b" # c \r\n # note\nB', "f") == ['A="a\u2028b" # c ', "B"]


@pytest.mark.parametrize("line", ["sesame", "sesame=1", "RESTIC_PASSWORD=sesame\0", "RESTIC_PASSWORD=a\xa0sesame"])
def test_an_error_in_a_secret_names_only_the_line(line: str) -> None:
    key = "-----BEGIN PRIVATE KEY-----\nsesame\n-----END PRIVATE KEY-----"
    with pytest.raises(InvalidArgument, match='secret "vault": line 4 ') as refused:
        credentials(PLAN, f"{key}\n{line}".encode())
    assert "sesame" not in str(refused.value)


def test_env_file_warns_of_the_quotes_that_it_keeps() -> None:
    warnings: list[str] = []
    context = SettingContext(read_text=lambda _: "A='b c'\nB=it's", warn=warnings.append)
    assert file_variables([".env"], context) == ["A='b c'", "B=it's"]
    assert warnings == [".env: unlike Compose, --env-file keeps the quotes in the value of A"]


def test_only_the_comments_of_a_dns_secret_may_have_invalid_bytes() -> None:
    assert dns_provider._provider_settings(AcmeJob(dns_settings=b"# B\xfcro\nprovider=ovh")) == {"provider": "ovh"}
    with pytest.raises(dns_provider.DomainProblem, match="not valid UTF-8"):
        dns_provider._provider_settings(AcmeJob(dns_settings=b"provider=ovh\nauth_password=gr\xfcn"))


@pytest.mark.parametrize("read", [entries, raw_lines])
@pytest.mark.parametrize(
    ("saved", "line"),
    [
        (b"CITY=Berlin\r\n" + "TAG=sesame\r\n".encode("utf-16-le"), 2),
        ("TAG=sesame\n".encode("utf-32"), 1),
        (b"A=1\n\n# a\0\n", 3),
        (b"A=1\nB=sesame\0\n", 2),
    ],
)
def test_a_nul_character_is_refused_with_its_line(read, saved: bytes, line: int, tmp_path: Path) -> None:
    (tmp_path / ".env").write_bytes(saved)
    with pytest.raises(InvalidArgument, match=rf"^\.env:{line}: found a NUL character; .* UTF-8$"):
        list(read(read_text(str(tmp_path / ".env")), ".env"))


@pytest.mark.parametrize("read", [entries, raw_lines])
def test_a_line_that_bash_appended_to_a_file_of_powershell_is_refused(read, tmp_path: Path) -> None:
    (tmp_path / ".env").write_bytes("CITY=Köln\r\n".encode("utf-16") + b"TAG=v12\n")
    with pytest.raises(InvalidArgument, match=r"^\.env:2: this line is not NAME=VALUE; .* UTF-8$"):
        list(read(read_text(str(tmp_path / ".env")), ".env"))


@pytest.mark.parametrize("line", ['$env:TAG="v1"', "$TAG=v1"])
def test_an_assignment_of_powershell_is_refused(line: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^\.env:2: a name cannot begin with \$; write NAME=VALUE$"):
        list(entries(f"A=1\n{line}\n", ".env"))


@pytest.mark.parametrize("line", ["=sesame", "export A=sesame", "A =sesame"])
def test_a_bad_raw_line_is_named_but_not_shown(line: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^f:3: this line needs a name without spaces; write NAME=VALUE$"):
        raw_lines(f"# note\nA=1\n{line}", "f")


@pytest.mark.parametrize(("end", "name"), [("x\0:\0", "a NUL character"), ("\x1a", r"the character U\+001A")])
def test_a_control_character_in_a_compose_file_is_refused_with_its_line(end: str, name: str) -> None:
    with pytest.raises(InvalidArgument, match=rf"^compose\.yaml:3: found {name}.* UTF-8$"):
        parse(f"# Grüße aus Köln\nservices: {{}}\n{end}", "compose.yaml", Problems())
