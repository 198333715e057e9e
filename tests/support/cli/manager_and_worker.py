"""Runs commands against a real manager, in a swarm that also has a worker."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.core.store import Create, Update, copy_of
from tests.support.managers.api import ServedApi
from tests.support.managers.api_objects import service, task, worker

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as made:
        node = copy_of(made.api.snapshot.nodes["m1"])
        node.status.CopyFrom(types.NodeStatus(state=types.NODE_STATE_READY))
        made.commit([Update(node)])
        yield made


@pytest.fixture
def run(managers: ServedApi, capsys: pytest.CaptureFixture[str]) -> Run:
    def run(*words: str) -> tuple[int, str]:
        capsys.readouterr()
        return main.run(["--host", managers.host, *words]), capsys.readouterr().out

    return run


@pytest.fixture
def uploads(managers: ServedApi) -> None:
    """The service `web` has its only task and its volume on w1."""
    node, running = worker("w1", 2), task(1, types.TASK_STATE_RUNNING, "id-w1")
    node.spec.labels["zone"] = "a"
    running.status.running_since.FromSeconds(1)
    _, changes = service(managers.api, replicas=1)
    for change in changes:
        change.object.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="uploads", target="/u")
    managers.commit([Create(node), *changes, Create(running)])
