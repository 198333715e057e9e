"""`stack config` on a machine that has only the Compose file, as in a CI job."""

import io
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from orchestrator.cli import main

WITH_SECRET = "services: {web: {image: x, secrets: [key]}}\nsecrets: {key: %s}"


class Result(NamedTuple):
    code: int
    model: Any
    errors: str


Config = Callable[..., Result]


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Config:
    def run(text: str, *words: str, directory: str = "shop") -> Result:
        (tmp_path / directory).mkdir()
        monkeypatch.chdir(tmp_path / directory)
        Path("empty").touch()
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        code = main.run(["stack", "config", "-c", "-", *words])
        printed = capsys.readouterr()
        return Result(code, yaml.safe_load(printed.out), printed.err)

    return run


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (WITH_SECRET % "{file: ./key.txt}", "key.txt cannot be read"),
        (WITH_SECRET % "{file: ./key.txt, x-sops: true}", "key.txt cannot be read"),
        (WITH_SECRET % "{file: ./empty}", "is empty"),
        (WITH_SECRET % "{environment: NEVER_SET}", "NEVER_SET is not set"),
        (WITH_SECRET.replace("secrets", "configs") % "{file: ./key.txt}", "key.txt cannot be read"),
        ("services: {web: {image: x, volumes: ['./site.conf:/etc/site.conf:ro']}}", "site.conf does not exist"),
        (
            "services: {web: {image: x, x-domains: ['a.test,basic-auth=key']}}\nsecrets: {key: {file: ./users}}",
            "users cannot be read",
        ),
        (
            "services: {web: {build: {context: ., secrets: [key]}}}\nsecrets: {key: {file: ./key.txt, x-sops: true}}",
            "key.txt cannot be read",
        ),
    ],
)
def test_what_this_machine_lacks_is_a_warning(config: Config, text: str, warning: str) -> None:
    code, model, errors = config(text)
    assert code == 0, errors
    assert list(model["services"]) == ["web"]
    assert errors.count(warning) == 1 and "Warning" in errors


def test_a_missing_file_hides_no_error(config: Config) -> None:
    code, model, errors = config(WITH_SECRET.replace("image: x", "image: x, cap_add: [NO]") % "{file: ./key.txt}")
    assert (code, model) == (2, None) and "not a capability" in errors


@pytest.mark.parametrize("directory", ["job-" + "0123456789" * 7, "магазин", "___", "shop_"])
def test_the_name_of_the_directory_is_no_error(config: Config, directory: str) -> None:
    code, model, errors = config("services: {web: {build: .}}", directory=directory)
    assert code == 0, errors
    assert "name" not in model and not errors


@pytest.mark.parametrize("service", ["web", "notification-worker"])
def test_the_name_of_the_directory_need_not_fit_the_services(config: Config, service: str) -> None:
    code, model, errors = config(f"services: {{{service}: {{image: x}}}}", directory="d" * 50)
    assert (code, list(model["services"])) == (0, [service]), errors


@pytest.mark.parametrize(("text", "words"), [("name: " + "x" * 70, ()), ("", ("x" * 70,))])
def test_a_name_that_the_user_gave_must_fit(config: Config, text: str, words: tuple[str, ...]) -> None:
    code, _, errors = config(f"{text}\nservices: {{web: {{image: x}}}}", *words)
    assert code == 2 and "shorten the name" in errors
