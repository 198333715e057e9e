"""The filters `before` and `since` of `swarmctl ps`."""

from unittest.mock import Mock

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import NoSuchContainer
from swarm.v1 import containers_pb2 as containers

from orchestrator.cli import main
from orchestrator.cli.commands.container import listing

RUNNING, EXITED = containers.LOCAL_CONTAINER_STATE_RUNNING, containers.LOCAL_CONTAINER_STATE_EXITED
FOUND = [
    containers.LocalContainer(id=str(number) * 64, name=name, state=state, created_at=timestamp(number))
    for number, (name, state) in enumerate((("first", RUNNING), ("second", EXITED), ("third", RUNNING)), 1)
]


class Client:
    """A session on a host, or one that reaches only the managers."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], place: str) -> None:
        self.session, self._capsys = Mock(has_daemon=place == "host", is_remote=place != "host"), capsys
        self.session.managers().call.return_value = containers.ListContainersResponse(containers=FOUND)
        monkeypatch.setattr(listing, "session", lambda _: self.session)
        monkeypatch.setattr(listing.ContainerHost, "containers", self.session.managers())

    def ps(self, wanted: str, code: int = 0) -> list[str]:
        assert main.run(["ps", "--format", "{{.Names}}", "--filter", wanted]) == code
        return self._capsys.readouterr().out.split()


@pytest.fixture(params=["host", "laptop"])
def client(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Client:
    return Client(monkeypatch, capsys, request.param)


def test_they_have_dockers_meaning(client: Client) -> None:
    assert (client.ps("since=first"), client.ps("before=third")) == (["third"], ["first"])
    assert (
        client.ps("before=gone", NoSuchContainer.exit_code) == client.ps("since=fir", NoSuchContainer.exit_code) == []
    )


def test_other_filters_cost_no_further_call(client: Client) -> None:
    assert client.ps("name=i") == ["third", "first"]
    assert not (client.session.daemon.called or client.session.control.called)
