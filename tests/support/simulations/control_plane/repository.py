"""A Git repository for the leader's real `SourceFollower`. It takes the place of the processes that poll and deploy."""

import asyncio
import hashlib
from copy import deepcopy
from typing import Any

from swarm.basics.clock import duration
from swarm.basics.errors import SwarmError
from swarm.identity.peers import Peer, Role
from swarm.v1.audit_pb2 import Actor
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.sources_pb2 import Source, SourceDeployment, SourceSpec
from swarm.v1.stacks_pb2 import ReleasePolicy, StackRequest

from orchestrator.core.store import Create, kinds
from orchestrator.core.teams.sources import check_and_fill_git_deploy_request, user_name_of_source
from orchestrator.features.delivery.clones.settings import check_and_isolate_stack
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.sources.repository import PollResult
from orchestrator.features.delivery.sources.workers import OnLog
from orchestrator.features.delivery.sources.workspace import SourceWorkspace
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import merged


class Repository:
    """The stack `shop` of the world follows it. `settings` are those of its `SourceSpec`."""

    def __init__(self, world: Any, **settings: Any) -> None:
        self.world, self.commits = world, dict[str, Stack]()
        self.build_time, self.builds = 1.0, 0
        self.build_error: SwarmError | None = None
        spec = SourceSpec(name="shop", url="https://git.test/shop", **{"interval": duration(2), **settings})
        spec.allowed.append("image=docker.io/library/bad")  # that name could be the beginning of an id
        world._api([Create(Source(id="source", spec=spec))])
        world.leader.workers = self
        world.leader.restart()

    @property
    def source(self) -> Source:
        return self.world.snapshot.table(kinds.SOURCE)["source"]

    @property
    def newest(self) -> SourceDeployment:
        return next(iter(self.source.status.deployments), SourceDeployment())

    def push(self, stack: Stack) -> str:
        """`stack.policy` is its `x-release`. Returns the commit."""
        self.commits[commit := _hash(len(self.commits))] = deepcopy(stack)
        return commit

    async def poll(self, source: Source, known_commit: str, workspace: SourceWorkspace | None) -> PollResult:
        if not self.commits:
            return PollResult(error="the repository is empty")
        head = next(reversed(self.commits))
        return PollResult(head, "" if head == known_commit else _hash(self.commits[head]))

    async def deploy(
        self, source: Source, deployment_id: str, workspace: SourceWorkspace, on_log: OnLog
    ) -> tuple[int, str]:
        stack = deepcopy(self.commits[self.newest.commit])
        self.builds += 1
        await on_log("Building\n", 0)
        await asyncio.sleep(self.build_time)
        try:
            if self.build_error:
                raise self.build_error
            await self._submit(source, deployment_id, stack)
        except SwarmError as error:
            return error.exit_code, str(error)
        return 0, ""

    async def _submit(self, source: Source, deployment_id: str, stack: Stack) -> None:
        """As `DeployStack` does."""
        world, snapshot = self.world, self.world.snapshot
        request = DeployStackRequest(name=stack.name, policy=stack.policy or ReleasePolicy())
        check_and_fill_git_deploy_request(
            snapshot, Peer(user_name_of_source(source), Role.USER, "c", session=deployment_id), request
        )
        stack, _ = check_and_isolate_stack(snapshot, request, stack)
        for spec in stack.services:
            if stored := service_named(snapshot, spec.name):
                spec.CopyFrom(merged(spec, stored.spec))
        options = ReleaseOptions(
            commit=request.commit, pruning=request.pruning, actor=Actor(user=user_name_of_source(source))
        )
        made = deploying.deploy(
            snapshot, stack, options, world.now, request=request, ids=world.new_id, trigger=StackRequest.TRIGGER_PUSH
        )
        for changes in made.commits:
            await world.leader.commit(changes)


def _hash(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:40]
