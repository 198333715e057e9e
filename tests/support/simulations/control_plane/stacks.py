"""A world whose leader carries out releases with the product's own loop. Most tests have the one stack `shop`."""

from typing import Any

from swarm.basics.names import STACK_LABEL
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import DeployStackRequest

from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.history import Commits
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import merged
from orchestrator.stacks.states import is_finished
from tests.support.simulations.control_plane.leader import Leader
from tests.support.simulations.control_plane.releases import ReleaseWorld

OWN = {STACK_LABEL: "shop"}
FAULTS = [
    {"web": "crashing"},
    {"web": "broken"},
    {"web": "bad"},
    {"worker": "crashing"},
    {"migrate": "bad"},
    {"extra": "bad"},
]


def shop(version: str, **images: str) -> Stack:
    """A migration, and services that wait for it. Each has the version in a variable, a config and a secret."""
    stack = Stack("shop", networks=[types.NetworkSpec(name="shop_default", labels=OWN)])
    stack.configs.append(types.FileSpec(name="shop_site", labels=OWN, data=version.encode()))
    stack.secrets.append(types.FileSpec(name="shop_key", labels=OWN, data=version.encode()))
    for name, image in (dict.fromkeys(("migrate", "web", "worker"), "good") | images).items():
        spec = types.ServiceSpec(name=f"shop_{name}", labels=OWN)
        spec.task.networks.add(network="shop_default")
        container = spec.task.container
        container.image, container.env[:] = image, [f"VERSION={version}"]
        container.configs.add(name="shop_site")
        container.secrets.add(name="shop_key")
        if name == "migrate":
            spec.mode.replicated_job.total_completions = 1
        else:
            spec.mode.replicated.replicas = 2 if name == "web" else 1
            spec.depends_on.add(service="shop_migrate", condition=types.DEPENDENCY_CONDITION_COMPLETED)
        if name == "web":
            spec.routes.add(domain="shop.test", port=80)
        stack.services.append(spec)
    return stack


class StackWorld(ReleaseWorld):
    """No client watches a release: each is gone once it has submitted one."""

    def __init__(self, seed: int, *, safe_updates: bool = True, **options: Any) -> None:
        super().__init__(seed, **options)
        self.job_seconds = (0.5, 3.0)
        self.loss_rate = 0.0  # of the leader, before each transaction of a release
        cluster = copy_of(self.snapshot.cluster)
        cluster.spec.safe_updates = safe_updates
        self._api([Update(cluster)])
        self.leader = Leader(self)

    def new_leader(self, behind: float = 0.0) -> None:
        super().new_leader(behind)
        self.leader.restart()

    @property
    def releases(self) -> list[stacks.Release]:
        return self.snapshot.releases.of_stack("shop")

    def service(self, name: str) -> types.Service:
        return self.snapshot.services.by_name(f"shop_{name}")

    def deploy(self, stack: Stack, *, prune: bool = True) -> stacks.Release:
        for spec in stack.services:
            if stored := service_named(self.snapshot, spec.name):
                spec.CopyFrom(merged(spec, stored.spec))
        options = ReleaseOptions(pruning=stacks.PRUNING_WHEN_SERVED if prune else None)
        submitted = beginning.deploy(self.snapshot, stack, options, self.now, ids=self.new_id)
        self._write(submitted.commits)
        return submitted.release

    def request_release(self, stack: Stack) -> None:
        """Deploys with a recorded request, by which a rollback knows that it follows the caller's own failure."""
        options, request = ReleaseOptions(), DeployStackRequest(name=stack.name)
        self._write(deploying.deploy(self.snapshot, stack, options, self.now, request=request, ids=self.new_id).commits)
        self.finish()

    def roll_back_stack(self, number: int = 0) -> None:
        self._write(
            roll_back(self.snapshot, "shop", number, self.now, ids=self.new_id, options=ReleaseOptions()).commits
        )

    def finish(self) -> None:
        for _ in range(600):
            self.run(1.0)
            if all(map(is_finished, self.snapshot.releases)):
                return
        raise AssertionError(
            f"a release does not finish: {[each for each in self.snapshot.releases if not is_finished(each)]}"
        )

    def release(self, version: str, **images: str) -> None:
        self.deploy(shop(version, **images))
        self.finish()

    def task_ids(self, name: str) -> set[str]:
        return {task.id for task in self.serving(self.service(name).id)}

    def versions(self) -> set[str]:
        """Of all specs and serving tasks, and of their files."""
        specs = [service.spec for service in self.snapshot.services]
        specs += [
            self.snapshot.revisions[task.revision_id].spec
            for id_ in self.snapshot.services.ids()
            for task in self.serving(id_)
        ]
        files = (self.snapshot.get(*key) for spec in specs for key in kinds.keys_used_by_task(spec.task))
        return {*map(version_of, specs), *(file.spec.data.decode() for file in files)}

    def _write(self, commits: Commits) -> None:
        for changes in commits:
            if self.rng.random() < self.loss_rate:
                self.new_leader()
                return
            self._api(changes)
            self.deliver()


def version_of(spec: types.ServiceSpec) -> str:
    return spec.task.container.env[0].removeprefix("VERSION=")
