from __future__ import annotations

from unittest.mock import Mock

import pytest
from swarm.rules.feature_levels import has_defaults

from orchestrator.cli.commands.swarm import recommended
from orchestrator.core.store import features
from tests.unit.orchestrator.cli.commands.stack.test_releases import Swarm, swarm

__all__ = ["swarm"]


def test_a_script_changes_nothing_without_yes(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recommended, "follow_change", awaited := Mock())  # no node here makes keys
    swarm.run("swarm update --defaults-level 7")
    printed = swarm.run("swarm recommended")
    assert "on   --safe-updates" in printed and "off  --defaults-level 10" in printed
    assert max(map(len, printed.splitlines())) <= 80
    assert not has_defaults(swarm.api.snapshot.cluster, 10)

    swarm.run("swarm recommended --yes")
    assert has_defaults(swarm.api.snapshot.cluster, 10) and awaited.called
    assert "All recommended settings are on" in swarm.run("swarm recommended")


def test_a_terminal_asks_for_each_setting(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.set_level(features.SUPPORTED)
    monkeypatch.setattr(recommended, "sys", Mock())
    monkeypatch.setattr("typer.confirm", lambda question, err: "--patch-layers" in question)
    assert "Turned on --patch-layers." in swarm.run("swarm recommended")
    spec = swarm.api.snapshot.cluster.spec
    assert spec.patch_layers and not spec.firewall


def test_an_unfinished_upgrade_and_an_unknown_level_are_refused(swarm: Swarm) -> None:
    assert "defaults_level" in swarm.run("swarm update --defaults-level 99", code=2)
    swarm.run("swarm update --defaults-level 7")
    swarm.set_level(7)
    assert "swarm upgrade --finish" in swarm.run("swarm recommended --yes", code=10)
    assert not swarm.api.snapshot.cluster.spec.patch_layers
    swarm.set_level(9)
    assert "swarm upgrade --finish" in swarm.run("swarm update --defaults-level 10", code=10)
