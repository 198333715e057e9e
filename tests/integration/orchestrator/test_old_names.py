"""A manager keeps running while pip or git replaces its files. It then still finds what it starts or imports by name."""

from __future__ import annotations

from contextlib import closing
from importlib import import_module
from pathlib import Path

import pytest

from orchestrator.delivery.sources import repository, sandbox, workspace
from orchestrator.prometheus.metrics import manager_page
from tests import ROOT
from tests.integration.orchestrator.test_polling import polled
from tests.support.gitea import gitea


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


def test_the_metrics_page_has_its_old_name() -> None:
    assert import_module("orchestrator.web.metrics").manager_page is manager_page
