"""`swarmctl stats` and `swarmctl top` while a node does not answer."""

from unittest.mock import Mock

import pytest
from swarm.v1 import inside_pb2 as inside

from orchestrator.cli import main
from orchestrator.cli.commands.container import stats
from orchestrator.cli.formatting import output

NOTICE = 'node "w2" does not answer: it is down'


@pytest.mark.parametrize(
    ("command", "order"), [("stats --no-stream", ["table", "note"]), ("top web", ["note", "table"])]
)
def test_a_missing_node_is_named_once(monkeypatch: pytest.MonkeyPatch, command: str, order: list[str]) -> None:
    client, printed = Mock(has_daemon=False), Mock()
    client.inside().call.return_value = inside.LookResponse(notices=[NOTICE])
    monkeypatch.setattr(stats, "session", Mock(return_value=client))
    monkeypatch.setattr(stats, "container_named", Mock(return_value=None))
    monkeypatch.setattr(stats, "ContainerHost", Mock())
    monkeypatch.setattr(stats, "PERIOD", 0)
    monkeypatch.setattr(output, "table", printed.table)
    monkeypatch.setattr(output, "note", printed.note)
    assert main.run(command.split()) == 0
    assert [name for name, _, _ in printed.mock_calls] == order
    printed.note.assert_called_once_with(NOTICE)
