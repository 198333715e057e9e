"""A manager keeps running while pip or git replaces its files. It then still finds what it starts or imports by name."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from orchestrator.features.delivery.sources import repository, sandbox, workspace
from tests import ROOT
from tests.integration.orchestrator.test_polling import polled
from tests.support.gitea import gitea
from tests.support.releases import RELEASES, Program

# Loads a manager, replaces its files, and then runs the imports in the functions of the modules that it has loaded.
LATE_IMPORTS = """
import ast, importlib, sys
from pathlib import Path
import orchestrator.manager.process

loaded = [module for name, module in sys.modules.items() if name.startswith("orchestrator.") and module.__file__]
trees = [ast.parse(Path(module.__file__).read_text()) for module in loaded]
functions = [each for tree in trees for each in ast.walk(tree) if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
imports = {ast.unparse(each) for function in functions for each in ast.walk(function) if isinstance(each, ast.ImportFrom)}
for name in ("orchestrator", "proto"):
    Path(name).rename(f"{name}.old")
    Path(name).symlink_to(Path(sys.argv[1], name))
importlib.invalidate_caches()
for line in sorted(imports):
    try:
        exec(line)
    except Exception as error:
        print(f"{line}: {error!r}")
print(len(imports))
"""


@pytest.mark.root
@pytest.mark.slow
async def test_a_poll_works_by_the_old_names(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    old = ROOT / "orchestrator/sources"
    monkeypatch.setattr(repository, "__package__", "orchestrator.sources")
    monkeypatch.setattr(sandbox, "__file__", str(old / "sandbox.py"))
    monkeypatch.setattr(workspace, "_MOUNTING", old / "confined/mounting.py")
    with gitea("127.0.0.1") as server, closing(workspace.Workspace(tmp_path)) as kept:
        shop = server.repository("shop")
        shop.push({"compose.yaml": "services: {}"})
        result, files = await polled(shop, kept=kept)
    assert (result.error, files["compose.yaml"]) == ("", b"services: {}")


@pytest.mark.slow
def test_a_manager_of_the_last_release_finds_what_it_imports_late(tmp_path: Path) -> None:
    """Except for the page of its first scrape: the new page has figures that this manager does not compute."""
    *failures, count = Program.of(max(RELEASES), tmp_path).python(LATE_IMPORTS, str(ROOT)).splitlines()
    assert [each.partition(":")[0] for each in failures] == ["from orchestrator.web.metrics import manager_page"]
    assert int(count) > 1
