"""A world with previews and rehearsals of a shop that has a database."""

import asyncio
from collections.abc import Callable
from typing import Any

from swarm.basics.clock import timestamp
from swarm.basics.errors import SwarmError, Unavailable
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.audit_pb2 import Actor
from swarm.v1.control_pb2 import Backup, BackupRepository, DeployStackRequest
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse

from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.features.delivery.clones import settings
from orchestrator.features.delivery.clones.keeping import ChooseImages, OnProgress
from orchestrator.features.delivery.releases.contents import current_objects, service_named
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests import deploying
from orchestrator.stacks.model import KINDS, Stack
from orchestrator.stacks.plan import merged
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.pods import PodWorld
from tests.support.simulations.control_plane.stacks import OWN, shop, version_of

REHEARSE = stacks.RehearsalSpec(check_service="web", check_command=["check"])


def with_database(version: str, **images: str) -> Stack:
    stack = shop(version, **images)
    stack.services[0].task.restart.max_attempts = 1
    database = types.ServiceSpec(name="shop_db", labels=OWN)
    database.mode.replicated.replicas = 1
    database.task.networks.add(network="shop_default")
    database.task.container.image = "good"
    database.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shop_data", target="/data")
    stack.services.append(database)
    return stack


class CloneWorld(PodWorld):
    """Also the leader's `Nodes`. A route fails if its version is in `broken` and the new migration has run."""

    def __init__(self, seed: int, **images: str) -> None:
        super().__init__(seed)
        self.user = self.team = ""  # who deploys
        self.broken: set[str] = set()
        self.clone_error: SwarmError | None = None
        self.backups: dict[str, list[Backup]] = {}  # by volume
        self.fetched: dict[str, str] = {}  # the ids of backups, by volume
        self.leader.nodes = self
        self.leader.restart()
        self.deploy(with_database("A", **images))
        self.finish()
        (task,) = self.serving(self.service("db").id)
        self.home = task.node_id
        self._report(self.home, {"shop_data"})

    def submit(self, stack: Stack, name: str = "shop", **options: Any) -> stacks.Release:
        request, stack.name = DeployStackRequest(name=name, **options), name
        stack, _ = settings.check_and_isolate_stack(self.snapshot, request, stack)
        for spec in stack.services:
            if stored := service_named(self.snapshot, spec.name):
                spec.CopyFrom(merged(spec, stored.spec))  # as the API does
        caller = ReleaseOptions(team=self.team, actor=Actor(user=self.user))
        made = deploying.deploy(self.snapshot, stack, caller, self.now, request=request, ids=self.new_id)
        for changes in made.commits:
            self._api(changes)
            self.deliver()
        return made.release

    def rehearse(self, stack: Stack, spec: stacks.RehearsalSpec = REHEARSE) -> stacks.Release:
        begun = self.submit(stack, rehearse=spec)
        self.until_alone()
        return self.snapshot.releases[begun.id]

    def until_alone(self) -> None:
        for _ in range(900):
            self.run(1.0)
            if len(self.snapshot.table(kinds.STACK)) == 1:
                break
        self.finish()
        present = current_objects(self.snapshot)
        names = [each.spec.name for kind in KINDS for each in present.objects(kind)]
        names += [name for node in self.snapshot.nodes for name in self._volumes(node.id)]
        names += [f"{each.stack}_" for each in self.snapshot.releases]
        assert {name for name in names if not name.startswith("shop_")} <= {"default", "ingress", "restic"}

    def production(self) -> set[str]:
        return {version_of(self.service(name).spec) for name in ("migrate", "web", "worker")}

    async def clone(
        self, node: types.Node, request: CloneVolumesRequest, on_progress: OnProgress
    ) -> CloneVolumesResponse:
        await self._reach(node)
        self.fetched |= {each.source: each.backup_id for each in request.volumes}
        await on_progress(CloneVolumesResponse(copied_bytes=120 << 20, size_bytes=1 << 30))
        if self.clone_error:
            raise self.clone_error
        is_running = any(each.spec.name.startswith(f"{request.stack}_") for each in self.snapshot.services)
        assert request.are_snapshots or not is_running
        self._report(node.id, self._volumes(node.id) | {each.name for each in request.volumes})
        await self._reach(node)
        return CloneVolumesResponse()

    async def list_backups(self, node: types.Node, repository: BackupRepository) -> list[Backup]:
        await self._reach(node)
        return self.backups.get(repository.volume, [])

    async def ask_route(self, node: types.Node, task_id: str, check: types.RouteCheck) -> int:
        await self._reach(node)
        task = self.snapshot.tasks[task_id]
        is_migrated = len(self.snapshot.releases.named(task.service_name.removesuffix("_web"))) > 1
        return 500 if is_migrated and version_of(self.snapshot.revisions[task.revision_id].spec) in self.broken else 200

    async def remove_volumes(self, node: types.Node, is_wanted: Callable[[types.VolumeSpec], bool]) -> None:
        await self._reach(node)
        self._report(node.id, {name for name in self._volumes(node.id) if not is_wanted(types.VolumeSpec(name=name))})

    async def remove_images(self, node: types.Node, choose: ChooseImages) -> None:
        await self._reach(node)

    async def _reach(self, node: types.Node) -> None:
        await asyncio.sleep(self.rng.uniform(0, 1))
        if self.snapshot.nodes[node.id].status.state != types.NODE_STATE_READY:
            raise Unavailable("the node does not answer")

    def _volumes(self, node_id: str) -> set[str]:
        return {each.name for each in self.snapshot.nodes[node_id].description.used_volumes}

    def _report(self, node_id: str, names: set[str]) -> None:
        node = copy_of(self.snapshot.nodes[node_id])
        del node.description.used_volumes[:]
        for name in sorted(names):
            node.description.used_volumes.add(name=name, used_at=timestamp(self.now))
        self._api([Update(node)])
        self.after(0.0, self.deliver)


def release(world: CloneWorld, stack: Stack) -> None:
    world.submit(stack)
    world.run(60)
    assert has_served(world.releases[-1]), world.releases[-1]


def preview(world: CloneWorld, stack: Stack, name: str = "pr") -> None:
    world.submit(stack, name, copy=stacks.StackCopy(source="shop"))
    world.run(30)


def serving(world: CloneWorld, *names: str) -> list[int]:
    return [len(world.serving(world.snapshot.services.by_name(name).id)) for name in names]
