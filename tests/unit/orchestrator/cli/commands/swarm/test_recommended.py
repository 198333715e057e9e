from unittest.mock import Mock

import pytest

from orchestrator.cli.commands.swarm import recommended
from tests.support.cli.releases import Swarm, swarm

__all__ = ["swarm"]


def test_a_script_changes_nothing_without_yes(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recommended, "follow_change", awaited := Mock())  # no node here makes keys
    printed = swarm.run("swarm recommended")
    assert "on   --safe-updates" in printed and "off  --firewall" in printed
    assert max(map(len, printed.splitlines())) <= 80
    assert not swarm.api.snapshot.cluster.spec.firewall

    swarm.run("swarm recommended --yes")
    assert swarm.api.snapshot.cluster.spec.firewall and awaited.called
    assert "All recommended settings are on" in swarm.run("swarm recommended")


def test_a_terminal_asks_for_each_setting(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.run("swarm update --no-patch-layers")
    monkeypatch.setattr(recommended, "sys", Mock())
    monkeypatch.setattr("typer.confirm", lambda question, err: "--patch-layers" in question)
    assert "Turned on --patch-layers." in swarm.run("swarm recommended")
    spec = swarm.api.snapshot.cluster.spec
    assert spec.patch_layers and not spec.firewall
