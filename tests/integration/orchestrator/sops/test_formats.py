"""We decrypt what the real `sops` has encrypted, and get what it gets."""

import json
import random
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml
from swarm.basics.errors import InvalidArgument
from swarm.text.decoding import decoded, unix_lines

from orchestrator.cli.commands.stack.age_keys import DataKeys
from orchestrator.stacks.sops import formats
from orchestrator.stacks.sops.decryption import decrypted_values, with_values
from tests.support.sops import encrypt, new_age_key, sops

pytestmark = pytest.mark.slow
WORDS = (
    "", "on", "y", "null", "~", "true", "1e3", "0o17", "007", "1:30", "1_000", "2001-01-01", "-", "a: b", " #c", "$X", "\\n",
    "'", '"', "\n", "\t", "\r", " ", "é", "\x85", "\u2028", "😀", "{{", "=", "<<",
)  # fmt: skip
IN_A_LINE = [word for word in WORDS if word not in ("\n", "\x85", "\u2028")]
MODES = ((), ("--encrypted-regex", "^[a-m]"), ("--encrypted-regex", "^[a-m]", "--mac-only-encrypted"))
SAVED: dict[str, Callable[[str], bytes]] = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "other spelling of the time": lambda text: re.sub(
        r"(lastmodified\W+[-\d]+)T([:\d]+)Z", r"\1 \2+00:00", text
    ).encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "no last line break": lambda text: text.rstrip("\n").encode(),
    "empty lines at the end": lambda text: f"{text}\n\n".encode(),
}
SAMPLES = {
    "a.yaml": "# note\nuser: ann\nlist:\n  # note\n  - 1\n  - two\nopen_unencrypted: 1.5\n---\nat: 2001-02-03T04:05:06Z\n",
    "a.json": '{"user": "ann", "list": [1, "two"], "open_unencrypted": 1.5}',
    "a.env": "# note\nuser=ann\nopen_unencrypted=1.5\n",
    "a.bin": "ann",
}


@dataclass
class Key:
    file: Path
    public: str


@pytest.fixture
def key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Key:
    monkeypatch.setenv("SOPS_AGE_KEY_FILE", str(file := tmp_path / "keys.txt"))
    return Key(file, new_age_key(file))


def decrypt(path: Path) -> bytes:
    (file,) = formats.read(unix_lines(decoded(path.read_bytes(), path.name)), path.name)
    data_key = DataKeys(Mock(side_effect=InvalidArgument("no key of the user fits")), "shop")(file, with_own_keys=True)
    assert data_key
    return formats.written(file, with_values(file.documents, decrypted_values(file, data_key)))


def text(rng: random.Random, words: Sequence[str] = WORDS) -> str:
    return "".join(rng.choices(words, k=rng.choice((1, 1, 2, 6))))


def value(rng: random.Random, depth: int, words: Sequence[str]) -> Any:
    if depth and rng.random() < 0.6:
        items = [value(rng, depth - 1, words) for _ in range(rng.randrange(6))]
        return (
            items
            if rng.random() < 0.3
            else {rng.choice(("a", "z", "on", "k:")) + text(rng, IN_A_LINE): each for each in items}
        )
    number = rng.choice((rng.randrange(-(2**62), 2**62), rng.random() * 10.0 ** rng.randrange(-9, 30), 0, 1e6))
    return rng.choice((*[text(rng, words)] * 3, number, True, False, None))


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("format_", ["json", "yaml"])
def test_documents_keep_their_values_and_types(tmp_path: Path, key: Key, format_: str, seed: int) -> None:
    rng = random.Random(seed)
    for mode in MODES:
        words = IN_A_LINE if mode else WORDS  # sops cannot read some of the line breaks that it leaves unencrypted
        document = json.dumps({f"{letter}{number}": value(rng, 3, words) for letter in "az" for number in range(15)})
        options = ("--input-type", "json", "--output-type", format_, *mode)
        path = encrypt(tmp_path / f"a.{format_}", document, key.public, *options)
        expected, found = sops("decrypt", path, key_file=key.file), decrypt(path)
        if format_ == "yaml":  # PyYAML cannot read all that Go writes, so sops reads our text too
            expected = sops("decrypt", "--output-type", "json", path, key_file=key.file)
            found = sops("decrypt", "--output-type", "json", encrypt(path, found, key.public), key_file=key.file)
        assert repr(json.loads(found)) == repr(json.loads(expected))  # 1 == 1.0


def test_yaml_keeps_its_merges_and_numbers(tmp_path: Path, key: Key) -> None:
    document = "base: &b {n: [5, 1.0, -0.5, 0.0, 1e6, 1234567.5, 0.00001, .inf], s: ':a'}\nlive: {<<: *b, port: 1}\n"
    path = encrypt(tmp_path / "a.yaml", document, key.public)
    assert repr(yaml.safe_load(decrypt(path))) == repr(yaml.safe_load(sops("decrypt", path, key_file=key.file)))


@pytest.mark.parametrize("end", ["\r\n", ""])
def test_a_partly_encrypted_dotenv_file_may_have_crlf(tmp_path: Path, key: Key, end: str) -> None:
    path = encrypt(tmp_path / "a.env", f"A=1\r\nB=2\r\nC=3{end}", key.public, "--encrypted-regex", "B")
    assert decrypt(path).splitlines() == [b"A=1", b"B=2", b"C=3"]


@pytest.mark.parametrize("seed", range(6))
def test_binary_and_dotenv_files_keep_their_bytes(tmp_path: Path, key: Key, seed: int) -> None:
    rng = random.Random(seed)
    data = rng.randbytes(rng.randrange(1, 5000))
    assert decrypt(encrypt(tmp_path / "a.bin", data, key.public)) == data
    lines = "".join(f"V{number}={text(rng).replace(chr(10), '')}\n" for number in range(100))
    assert decrypt(encrypt(tmp_path / "a.env", lines, key.public)) == lines.encode()


@pytest.mark.parametrize("name", SAMPLES)
def test_other_systems_may_save_the_encrypted_file(tmp_path: Path, key: Key, name: str) -> None:
    path = encrypt(tmp_path / name, SAMPLES[name], key.public)
    encrypted, plain = path.read_text(), decrypt(path)
    if name == "a.yaml":
        assert list(yaml.safe_load_all(plain)) == list(yaml.safe_load_all(SAMPLES[name]))
    for how, saved in SAVED.items():
        path.write_bytes(saved(encrypted))
        assert decrypt(path) == plain, how


@pytest.mark.parametrize("name", ["a.yaml", "a.json", "a.env"])
def test_a_changed_file_is_refused(tmp_path: Path, key: Key, name: str) -> None:
    path = encrypt(tmp_path / name, SAMPLES[name], key.public)
    encrypted = path.read_text()
    for pattern, replacement in {
        r"1\.5": "2.5",
        r".*user\W.*\n": "",
        r"user(?=\W)": "root",
        r"(user\W+)ENC\[.*?\]": r"\1root",
        r"(lastmodified\W+)2": r"\g<1>1",
    }.items():
        path.write_text(re.sub(pattern, replacement, encrypted))
        with pytest.raises(InvalidArgument, match="MAC does not match"):
            decrypt(path)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("name", SAMPLES)
def test_a_damaged_file_gets_an_error_without_its_values(tmp_path: Path, key: Key, name: str, seed: int) -> None:
    rng, path = random.Random(seed), encrypt(tmp_path / name, SAMPLES[name].replace("ann", "se-same"), key.public)
    encrypted, errors = path.read_text(), []
    for _ in range(150):
        start = rng.randrange(len(encrypted))
        damaged = encrypted[:start] + text(rng) + encrypted[start + rng.choice((0, 1, 5, 80)) :]
        path.write_text(damaged)
        try:
            if [bool(file.recipients) for file in formats.read(unix_lines(damaged), name)] == [True]:
                decrypt(path)
        except InvalidArgument as error:
            errors.append(str(error))
    assert errors
    assert "se-same" not in "".join(errors)
