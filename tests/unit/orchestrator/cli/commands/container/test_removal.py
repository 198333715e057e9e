"""`swarmctl rm` of what does not exist."""

from unittest.mock import Mock

import pytest
import typer
from swarm.basics.errors import NoSuchContainer, NotFound

from orchestrator.cli.commands.container import lifecycle


def test_force_forgives_a_missing_container_but_not_a_missing_node(monkeypatch: pytest.MonkeyPatch) -> None:
    host = Mock()
    monkeypatch.setattr(lifecycle, "session", Mock())
    monkeypatch.setattr(lifecycle, "ContainerHost", Mock(return_value=host))
    host.containers.call.side_effect = NoSuchContainer("db is gone")
    lifecycle.rm(Mock(), ["db"], force=True)
    with pytest.raises(typer.Exit):
        lifecycle.rm(Mock(), ["db"])
    host.containers.call.side_effect = NotFound('node "w9" was not found')
    with pytest.raises(typer.Exit):
        lifecycle.rm(Mock(), ["db"], force=True, node="w9")
