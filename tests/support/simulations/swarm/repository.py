"""A Git repository, and the leader's workers that poll it and deploy its files with the real `swarmctl`."""

import asyncio
import hashlib
import os
from dataclasses import dataclass, field

from swarm.basics.errors import InternalError
from swarm.basics.names import CLUSTER_PORT
from swarm.identity.peers import TlsMaterial

from orchestrator.client.target import Target
from orchestrator.features.delivery.sources import workers
from orchestrator.features.delivery.sources.repository import PollResult
from tests.support.simulations.swarm.commands import Command

URL = "https://git.test/shop"
FETCH_TIME = 0.5  # seconds
BUILD_TIME = (1.0, 15.0)  # seconds


@dataclass
class Repository:
    head: str = ""
    projects: dict = field(default_factory=dict)  # directories, by commit

    def push(self, project):
        self.head = _hash(f"{len(self.projects)} {project.name}")
        self.projects[self.head] = project
        return self.head


class Workers:
    """`confined` are the product's own, which would start sandboxes."""

    def __init__(self, host, confined):
        self._host, self._world, self._confined = host, host.world, confined

    async def poll(self, source, known_commit, workspace):
        await asyncio.sleep(FETCH_TIME)
        repository = self._world.repository
        if repository.head == known_commit or workspace is None:
            return PollResult(repository.head)
        os.pwrite(workspace.image, repository.head.encode(), 0)
        return PollResult(repository.head, _hash(repository.projects[repository.head].name))

    async def deploy(self, source, deployment_id, workspace, on_log):
        world, commit = self._world, os.pread(workspace.image, 100, 0).decode()
        world.on_build(commit)
        tls = TlsMaterial(
            *(pem.encode() for pem in await self._confined._issue_client_certificate(source, deployment_id))
        )
        await on_log("Building\n", 0)
        await asyncio.sleep(world.rng.uniform(*BUILD_TIME))
        group, verb, *rest = workers._deploy_arguments(source.spec)
        arguments = [group, verb, f"--compose-file={world.repository.projects[commit]}/compose.yaml", *rest]
        errors = []

        def fail(sentence, code):
            errors.append(sentence)
            return code

        command = Command(arguments, Target(f"{self._host.address}:{CLUSTER_PORT}", unattended=tls), fail=fail)
        ended = await command.exit_on(world, self._host.name)
        await on_log(ended.output, 0)
        if ended.code == InternalError.exit_code:
            world.fail("exceptions", f"the deployment of a push crashed: {errors}")
        return ended.code, "".join(errors)


def _hash(text):
    return hashlib.sha256(text.encode()).hexdigest()[:40]
