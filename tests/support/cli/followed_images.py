"""Lets the swarm of `releases` follow the tag of an image."""

import asyncio
from collections.abc import Iterator

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.source import managing
from orchestrator.core.store import SetTaskStatus
from orchestrator.stacks.states import is_finished
from tests.support.cli.releases import COMPOSE, Swarm
from tests.support.supervision import StrictSupervisor
from tests.support.waiting import eventually

NEW, NEWER, BAD = (f"sha256:{digit * 64}" for digit in "123")


@pytest.fixture(autouse=True)
def following(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The node rejects the digest BAD."""
    reports = swarm._reports

    def rejecting() -> Iterator[SetTaskStatus]:
        snapshot = swarm.api.snapshot
        for report in reports():
            container = snapshot.revisions[snapshot.tasks[report.task_id].revision_id].spec.task.container
            if container.image_digest == BAD and report.status.state == types.TASK_STATE_RUNNING:
                report.status.MergeFrom(types.TaskStatus(state=types.TASK_STATE_REJECTED, error="it is bad"))
            yield report

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(swarm.api.service.follow_images(StrictSupervisor()))

    monkeypatch.setattr(swarm, "_reports", rejecting)
    monkeypatch.setattr(managing, "POLL_PERIOD", 0.01)
    swarm.deploy(COMPOSE)
    loop = swarm.served.run(start())
    yield
    assert not loop.done()
    swarm.served.run(cancel_and_wait(loop))


def digests(swarm: Swarm) -> list[str]:
    """Of web and worker, when no release runs."""
    eventually(lambda: all(map(is_finished, swarm.api.snapshot.releases)))
    services = sorted(swarm.api.snapshot.services, key=lambda service: service.spec.name)
    return [service.spec.task.container.image_digest for service in services]
