"""Queued deployments from Git keep their files within the budget of the leader's disk."""

import asyncio
import os
from collections import Counter

import pytest
from swarm.basics.clock import duration
from swarm.v1.sources_pb2 import Source

from orchestrator.core.store import Create, kinds
from orchestrator.features.delivery.sources import budget
from orchestrator.features.delivery.sources.repository import PollResult
from orchestrator.features.delivery.sources.workers import OnLog
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from tests.support.simulations.control_plane.requests import RequestWorld

SIZE, NAMES = 64 << 10, "abcdef"


class Repositories:
    """Each source has one of its own. A workspace repeats the commit's only character."""

    def __init__(self) -> None:
        self.heads = dict.fromkeys(NAMES, "1")
        self.waiting: dict[str, SourceWorkspace] = {}
        self.deployed: list[tuple[str, bytes]] = []
        self.fetches: Counter[str] = Counter()
        self.most_bytes = 0

    async def poll(self, source: Source, known_commit: str, workspace: SourceWorkspace) -> PollResult:
        if (head := self.heads[source.id]) == known_commit:
            return PollResult(head)
        os.pwrite(workspace.image, head.encode() * SIZE, 0)
        self.waiting[source.id] = workspace
        self.fetches[source.id] += 1
        return PollResult(head, head)

    async def deploy(
        self, source: Source, deployment_id: str, workspace: SourceWorkspace, on_log: OnLog
    ) -> tuple[int, str]:
        await asyncio.sleep(5)
        self.most_bytes = max(self.most_bytes, sum(each.bytes_on_disk for each in self.waiting.values()))
        self.deployed.append((source.id, os.pread(self.waiting.pop(source.id).image, 2 * SIZE, 0)))
        return 0, ""


@pytest.mark.parametrize("is_pushed_meanwhile", [False, True])
def test_files_without_room_are_fetched_again(monkeypatch: pytest.MonkeyPatch, is_pushed_meanwhile: bool) -> None:
    monkeypatch.setattr(budget, "MAX_BYTES", 3 * SIZE)
    world, repositories = RequestWorld(1), Repositories()
    specs = ({"name": name, "url": f"https://git.test/{name}", "interval": duration(2)} for name in NAMES)
    world._api([Create(Source(id=spec["name"], spec=spec)) for spec in specs])
    world.leader.workers = repositories
    world.leader.restart()
    world.run(1)
    last = list(repositories.waiting)[-1]
    if is_pushed_meanwhile:
        repositories.heads[last] = "2"
    world.run(60)
    assert sorted(repositories.deployed) == [(name, head.encode() * SIZE) for name, head in repositories.heads.items()]
    assert repositories.most_bytes <= 3 * SIZE and repositories.fetches[last] > 1
    newest = world.snapshot.table(kinds.SOURCE)[last].status.deployments[0]
    assert newest.commit == repositories.heads[last]
