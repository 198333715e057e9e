"""`swarmctl run` and `create`: their exit codes, and when they pull."""

from inspect import signature
from unittest.mock import Mock

import pytest
from swarm.basics.errors import CommandNotExecutable, CommandNotFound, FailedPrecondition, NotFound
from swarm.v1.containers_pb2 import CreateContainerResponse, LocalContainerSpec

from orchestrator.cli.commands.container import run
from orchestrator.cli.commands.container.run import exit_code


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (CommandNotFound("x"), 127),
        (CommandNotExecutable("x"), 126),
        (FailedPrecondition("a mount failed: no such file or directory"), 125),
    ],
)
def test_a_failed_start_has_dockers_exit_code(error, code) -> None:
    assert exit_code(error) == code


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """A node that has the image whenever the client inspects it."""
    host = Mock()
    monkeypatch.setattr(run, "session", Mock())
    monkeypatch.setattr(run, "new_container", Mock(return_value=LocalContainerSpec()))
    monkeypatch.setattr(run, "ContainerHost", Mock(return_value=host))
    return host


def create() -> None:
    run.create(context=Mock(), image="web", **dict.fromkeys(list(signature(run.create).parameters)[2:]))


def test_an_image_that_another_pull_has_just_brought_is_used(host: Mock, capsys: pytest.CaptureFixture[str]) -> None:
    host.containers.call.side_effect = [NotFound("image web is not on this node"), CreateContainerResponse(id="c1")]
    create()
    assert capsys.readouterr().out == "c1\n"
    host.images.stream.assert_not_called()


def test_something_else_that_is_missing_is_reported_without_a_pull(host: Mock) -> None:
    host.containers.call.side_effect = NotFound("network back was not found")
    with pytest.raises(NotFound, match="network back"):
        create()
    host.images.stream.assert_not_called()
