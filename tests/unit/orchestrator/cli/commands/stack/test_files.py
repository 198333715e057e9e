"""Which stack and which swarm the user's files mean."""

from pathlib import Path

import pytest

from orchestrator.cli.main import run
from orchestrator.client import contexts
from tests.support.managers.api import ServedApi

WEB = "services: {web: {image: x}}\n"


@pytest.mark.parametrize(
    ("top", "words", "code", "said"),
    [
        ("name: shop", "diff", 0, "New service shop_web"),
        ("name: shop", "diff other", 0, "New service other_web"),
        ("", "deploy", 2, "the stack needs a name"),
        ("x-context: staging", "diff s", 0, "New service s_web"),
        ("x-context: [live, staging]", "diff s", 0, "New service s_web"),
        ("x-context: live", "deploy s", 2, "talks to the context staging; run it with `swarmctl --context live`"),
        ("x-context: live", "diff s", 2, "compose.yaml:2: x-context: the stack belongs in the context live"),
        ("x-context: ${UNSET_CONTEXT}", "deploy s", 2, "is empty"),
        ("x-context: &build {context: .}", "diff s", 0, "New service s_web"),
        ("x-context: live, staging", "deploy s", 2, "write the name of a context, or a list"),
    ],
)
def test_the_files_name_the_stack_and_its_context(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    top: str,
    words: str,
    code: int,
    said: str,
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text(WEB + top)
    with ServedApi(tmp_path / "s") as api:
        contexts.write("staging", contexts.Context(host=api.host))
        assert run(["--context", "staging", "stack", *words.split()]) == code
    assert said in " ".join("".join(capsys.readouterr()).split())
