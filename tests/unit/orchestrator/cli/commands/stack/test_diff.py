"""`stack diff` announces what `stack deploy` then does, against the real API."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from orchestrator.cli import main
from tests.support.managers.api import ServedApi

Run = Callable[..., list[str]]
COMPOSE = """\
services:
  web: {image: x, networks: {default: {aliases: [www]}}, configs: [site], deploy: {mode: replicated}}
volumes: {rows: {x-copies: 1}}
configs: {site: {content: text, labels: {team: a}}}
"""


@pytest.fixture
def stack(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Run]:
    """Runs `diff` or `deploy` on a text, after COMPOSE was deployed. Returns the lines of stdout and stderr."""
    with ServedApi(tmp_path / "control.sock") as managers:

        def run(command: str, text: str, *flags: str) -> list[str]:
            (tmp_path / "compose.yaml").write_text(text)
            flags += ("--detach",) if command == "deploy" else ()
            main.run(["--host", managers.host, "stack", command, *flags, "-c", str(tmp_path / "compose.yaml"), "s"])
            return "".join(capsys.readouterr()).splitlines()

        assert "Creating service s_web" in run("deploy", COMPOSE)
        yield run


@pytest.mark.parametrize(
    ("old", "new", "announced", "done"),
    [
        ("www", "shop", ["Changed service s_web", "  ~ task.networks"], "Updating service s_web"),
        ("x-copies: 1", "x-copies: 2", ["Changed volume s_rows", "  ~ copies.count"], "Updating volume s_rows"),
        ("{rows:", "{logs:", ["New volume s_logs"], "Creating volume s_logs"),
        ("team: a", "team: b", ["Changed config s_site", "  ~ labels"], "Updating config s_site"),
    ],
)
def test_diff_shows_each_change(stack: Run, old: str, new: str, announced: list[str], done: str) -> None:
    text = COMPOSE.replace(old, new)
    assert stack("diff", text) == announced
    assert done in stack("deploy", text)
    assert stack("diff", text) == ["No difference"]


def test_another_change_does_not_hide_those_of_aliases_and_steps(stack: Run) -> None:
    text = COMPOSE.replace("image: x", "image: x, pre_start: [{command: a, per_replica: true, environment: [A=www]}]")
    stack("deploy", text)
    text = text.replace("image: x", "image: y")
    image = stack("diff", text)
    assert set(stack("diff", text.replace("www", "shop"))) - set(image) == {"  ~ task.networks", "  ~ task.pre_start"}


def test_diff_says_that_it_does_not_compare_builds(stack: Run, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM scratch\n")
    (line,) = stack("diff", COMPOSE.replace("image: x", "image: x, build: ."))
    assert line.startswith("Not compared: the source files of x;")


@pytest.mark.parametrize(
    ("old", "new"), [("replicated", "global"), ("image: x", "image: x, cap_add: [FLY]")], ids=["plan", "managers"]
)
def test_diff_shows_what_deploy_refuses(stack: Run, old: str, new: str) -> None:
    reason, closing = stack("deploy", COMPOSE.replace(old, new))
    assert closing == "Nothing was deployed."
    assert stack("diff", COMPOSE.replace(old, new))[0] == reason.replace("Error: ", "Refused: ")


@pytest.mark.parametrize("resolve", ["always", "changed", "never"])
def test_deploying_the_same_files_changes_nothing(stack: Run, resolve: str) -> None:
    assert stack("deploy", COMPOSE, "--resolve-image", resolve) == ["Service s_web is up to date"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "line"),
    [
        ("env_file: .env", "~ Env: PW"),
        ('command: "serve -a ${PW}"', "~ Args: (hidden"),
        ('healthcheck: {test: "ping -p${PW}"}', "~ Health check: (hidden"),
        ('labels: {users: "ann:${PW}"}', "~ Labels: users"),
    ],
)
def test_diff_prints_no_passwords(stack: Run, tmp_path: Path, keys: str, line: str) -> None:
    text = COMPOSE.replace("image: x", f"image: x, {keys}")
    (tmp_path / ".env").write_text("PW=sesame1\nOTHER=sesame2")
    stack("deploy", text)
    assert "sesame" not in str(stack("diff", COMPOSE))
    (tmp_path / ".env").write_text("PW=sesame3\nOTHER=sesame2")
    _, shown = stack("diff", text)
    assert line in shown and "sesame" not in shown
    (tmp_path / ".env").write_text("PW='a'sesame")
    assert "sesame" not in str(stack("diff", text))


@pytest.mark.slow
def test_diff_follows_secret_variables_into_steps(stack: Run) -> None:
    text = COMPOSE.replace("image: x", "image: x, environment: [PW=secret://pw], pre_start: [command: migrate]")
    assert 'secret "pw" of the variable PW was not found' in str(stack("deploy", text))
    text += "secrets: {pw: {content: sesame}}"
    stack("deploy", text)
    assert stack("diff", text) == ["No difference"]
    assert stack("diff", text.replace("sesame", "barley")).count("  ~ Env: PW") == 2
