"""The nodes with copies that fail over hear of the images of the volume's tasks, and only they may fetch them."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any
from unittest.mock import AsyncMock

import pytest_asyncio
from swarm.basics.errors import PermissionDenied
from swarm.basics.names import STACK_LABEL
from swarm.basics.packing import unpacked
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import FailoverImages
from swarm.v1.image_peers_pb2 import AuthorizeTransferRequest, LocateImageRequest
from swarm.v1.teams_pb2 import Team

from orchestrator.api.images.tracker import TrackerService
from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.store import Change, Create, Kind, Snapshot, Update, copy_of, kinds
from tests.support.managers.dispatcher_worlds import ReferenceMirror, World, task

NODES = ("n1", "n2", "n3")


class Swarm:
    def __init__(self, world: World) -> None:
        self._world, self._mirrors = world, AssignmentTracker(world.store.snapshot())
        self._held = {node_id: ReferenceMirror() for node_id in NODES}
        self.tracker = TrackerService(world.store.snapshot, AsyncMock(), clock=world.clock)

    @property
    def snapshot(self) -> Snapshot:
        return self._mirrors.snapshot

    async def create(self, kind: Kind[Any], obj: Any) -> None:
        await self._commit(Create(obj), (kind, obj.id))

    async def change(self, kind: Kind[Any], id_: str, change: Callable[[Any], object]) -> None:
        obj = copy_of(self.snapshot.table(kind)[id_])
        change(obj)
        await self._commit(Update(obj), (kind, id_))

    async def _commit(self, change: Change, key: Any) -> None:
        diff = self._mirrors.apply(await self._world.commit(change), [key])
        assert diff is not None
        for node_id, mirror in self._held.items():
            mirror.take(
                wire.serialize_manager_messages(
                    diff.changes_for_node(node_id).values(), epoch=1, index=diff.index, complete=False
                )
            )
            whole = ReferenceMirror()
            whole.take(
                wire.serialize_manager_messages(
                    AssignmentTracker(self.snapshot).all_assignments_of(node_id), epoch=1, index=1, complete=True
                )
            )
            assert messages_in(mirror) == messages_in(whole)

    def of(self, node_id: str) -> dict[str, FailoverImages]:
        return messages_in(self._held[node_id])

    def digests(self) -> dict[str, set[str]]:
        """What each node must fetch, if it must fetch anything."""
        found = {id_: {image.digest for each in self.of(id_).values() for image in each.images} for id_ in NODES}
        return {node_id: digests for node_id, digests in found.items() if digests}

    async def may_fetch(self, node_id: str, digest: str) -> bool:
        with suppress(PermissionDenied):
            await self.tracker.AuthorizeTransfer(AuthorizeTransferRequest(receiver_id=node_id, digest=digest), None)
            return True
        return False


def messages_in(mirror: ReferenceMirror) -> dict[str, FailoverImages]:
    carriers = [each for each in mirror.objects.values() if each.other.Is(FailoverImages.DESCRIPTOR)]
    assert all(each.memory_only for each in carriers), "they have passwords"
    found: list[Any] = [unpacked(each.other) for each in carriers]
    return {each.id: each for each in found}


def service(name: str, digest: str, source: str = "") -> types.Service:
    spec = types.ServiceSpec(name=f"shop_{name}", labels={STACK_LABEL: "shop"})
    spec.mode.replicated.replicas = 1
    spec.task.container.image, spec.task.container.image_digest = name, digest
    if source:
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target="/data")
    return types.Service(id=name, spec=spec)


def volume(name: str, copy: str) -> types.Volume:
    made = types.Volume(id=name, spec={"name": name, "copies": {"count": 1}}, copies=[{"node_id": copy}])
    made.spec.copies.failover.seconds, made.home.node_id = 30, "n1"
    return made


@pytest_asyncio.fixture
async def swarm() -> Swarm:
    """The service `web` has its volume on n1, and a copy on n2."""
    await (world := World()).initialize()
    made = Swarm(world)
    await made.create(kinds.SERVICE, service("web", "one", "data"))
    await made.create(kinds.SERVICE, service("other", "foreign"))
    await made.create(kinds.VOLUME, volume("data", "n2"))
    return made


async def run_task(swarm: Swarm) -> None:
    spec = swarm.snapshot.services["web"].spec
    await swarm.create(kinds.REVISION, types.ServiceRevision(id="r1", service_id="web", number=1, spec=spec))
    await swarm.create(kinds.TASK, task("t1", "n1"))


async def test_the_images_follow_the_copies_that_fail_over(swarm: Swarm) -> None:
    assert swarm.digests() == {"n2": {"one"}}
    await swarm.change(kinds.VOLUME, "data", lambda volume: setattr(volume.copies[0], "node_id", "n3"))
    assert swarm.digests() == {"n3": {"one"}}
    asked = (("n3", "one"), ("n3", "foreign"), ("n2", "one"))
    assert [await swarm.may_fetch(*each) for each in asked] == [True, False, False]
    await swarm.change(kinds.VOLUME, "data", lambda volume: volume.spec.copies.ClearField("failover"))
    assert not swarm.digests() and not await swarm.may_fetch("n3", "one")


async def test_a_release_adds_its_images_and_the_old_ones_stay_while_tasks_have_them(swarm: Swarm) -> None:
    def release(web: types.Service) -> None:
        web.spec.task.container.image_digest = "two"
        web.spec.task.pre_start.add(image="tools", image_digest="step")

    await run_task(swarm)
    await swarm.change(kinds.SERVICE, "web", release)
    assert swarm.digests() == {"n2": {"one", "two", "step"}}
    await swarm.change(kinds.TASK, "t1", lambda old: setattr(old, "desired_state", types.TASK_STATE_SHUTDOWN))
    assert swarm.digests() == {"n2": {"two", "step"}}
    await swarm.change(kinds.SERVICE, "web", lambda web: setattr(web, "removing", True))
    assert not swarm.digests()


async def test_a_sidecar_counts_while_it_belongs_to_the_pod(swarm: Swarm) -> None:
    sidecar = service("exporter", "side")
    sidecar.spec.task.networks.add(container="shop_web")
    await swarm.create(kinds.SERVICE, sidecar)
    assert swarm.digests() == {"n2": {"one", "side"}} and await swarm.may_fetch("n2", "side")
    await swarm.change(kinds.SERVICE, "web", lambda web: setattr(web, "removing", True))
    assert not swarm.digests()


async def test_the_volume_of_a_slot_counts_once_the_slot_exists(swarm: Swarm) -> None:
    await swarm.create(kinds.VOLUME, volume("data-5", "n3"))
    mount = {"type": types.MOUNT_TYPE_VOLUME, "source": "data-{{.Task.Slot}}", "target": "/own"}
    await swarm.change(
        kinds.SERVICE, "web", lambda web: web.spec.task.container.mounts[0].CopyFrom(types.Mount(**mount))
    )
    assert not swarm.digests()
    await run_task(swarm)
    assert swarm.digests() == {"n3": {"one"}}


async def test_a_node_gets_the_logins_and_the_team_only_if_it_may_run_the_service(swarm: Swarm) -> None:
    await swarm.create(kinds.SERVICE_LOGINS, types.ServiceLogins(id="web", logins=[{"password": "sesame"}]))
    await swarm.create(kinds.TEAM, Team(id="team", spec={"name": "shop"}))
    assert (swarm.of("n2")["web"].logins[0].password, swarm.of("n2")["web"].team_id) == ("sesame", "team")
    await swarm.change(
        kinds.SERVICE, "web", lambda web: web.spec.task.placement.constraints.append("node.labels.db==1")
    )
    assert not swarm.digests() and not await swarm.may_fetch("n2", "one")
    await swarm.change(kinds.NODE, "n2", lambda node: node.spec.labels.update({"db": "1"}))
    assert swarm.digests() == {"n2": {"one"}}


async def test_the_node_with_the_copy_is_sent_to_the_node_that_runs_the_image(swarm: Swarm) -> None:
    await run_task(swarm)
    advice = await swarm.tracker.locate("n2", LocateImageRequest(digest="one"))
    assert advice.peer.node_id == "n1" and not advice.pull
