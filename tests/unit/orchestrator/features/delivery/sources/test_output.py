"""What `source sync` prints while the leader's record of a deployment grows."""

from unittest.mock import Mock

import pytest
from swarm.basics.errors import SwarmError
from swarm.v1.sources_pb2 import Source, SourceDeployment
from swarm.v1.types_pb2 import Cluster

from orchestrator.cli.commands.source import managing


@pytest.mark.parametrize(
    ("logged", "error", "printed"),
    [
        ("Error: 2 mistakes:\n  a (b)\n  c\n", "2 mistakes:\n  a (b)\n  c", ""),
        ("Warning: w\n", "data stays", "Warning: w\n"),
        ("Error: too long to store\n", "too long", "Error: too long to store\n"),
        ("Error: another\n", "it was killed", "Error: another\n"),
    ],
)
def test_the_log_leaves_out_only_the_error_that_ends_the_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], logged: str, error: str, printed: str
) -> None:
    def record(log: str, **fields: object) -> Source:
        deployment = SourceDeployment(id="d", commit="abc", subject="Two", **fields)
        return Source(status={"log": f"Building\n{log}", "deployments": [deployment]})

    records = [record("", state=SourceDeployment.BUILDING), record(logged, state=SourceDeployment.FAILED, error=error)]
    monkeypatch.setattr(managing, "SOURCES", Mock(get=Mock(side_effect=records)))
    monkeypatch.setattr(managing, "cluster_of", lambda _: Cluster())
    monkeypatch.setattr(managing, "POLL_PERIOD", 0)
    with pytest.raises(SwarmError) as raised:
        managing.show_deployment(Mock(), Source())
    assert error in str(raised.value)
    assert capsys.readouterr().out == f"Deploying commit abc: Two\nBuilding\n{printed}"
