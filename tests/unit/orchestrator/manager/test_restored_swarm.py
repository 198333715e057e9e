"""A swarm that was restored on a new host leaves the original alone, and spoils no backup."""

import asyncio
from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1 import types_pb2 as types
from swarm.v1.site_certificates_pb2 import SiteCertificate

from orchestrator.api.images.saving import ImageArchive
from orchestrator.backups.scheduled import ScheduledBackups
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.objects.backups import request_backup
from orchestrator.core.queries.isolated_nodes import is_isolated_node
from orchestrator.core.queries.standby import may_belong_to_original_swarm
from orchestrator.core.store import Create, Snapshot, Update, copy_of, kinds
from orchestrator.core.volumes.backups.schedule import (
    backup_due_at,
    objects_with_backup_target,
    why_backup_cannot_start,
)
from orchestrator.features.findings.workloads.images import image_findings
from orchestrator.features.https import orders
from orchestrator.manager.offline import cut_changes
from tests.support.clock import ManualClock
from tests.support.managers.dispatcher_worlds import World
from tests.support.managers.offline import NOW, cut, manager

UNUSED: Any = None
PLAN = types.BackupPlan(target="/vault", secret="key", images=True)


def restored(node_id: str = "spare", address: int = 9) -> Snapshot:
    """The original has the manager m1 at address 1, which held the only image, and the worker w1."""
    worker = manager("w1", 2, types.NODE_ROLE_WORKER)
    worker.status.state = types.NODE_STATE_READY
    container = {"image": "web", "image_digest": "sha256:a", "image_in_swarm": True}
    spec = types.ServiceSpec(name="web", task={"container": container})
    objects: list[Any] = [
        types.Cluster(id="c1", epoch=1, feature_level=5, next_node_number=3, spec={"backups": PLAN}),
        manager("m1", 1),
        worker,
        types.Volume(id="v", spec={"name": "data", "backups": PLAN}, home={"node_id": "w1"}),
        types.Image(id="sha256:a", used=True, variants=[{"image_id": "sha256:a"}]),
        types.ServiceRevision(id="r1", service_id="web", spec=spec),
        types.Service(id="web", revision_id="r1", spec=spec),
        SiteCertificate(id="s", spec={"name": "shop.example"}, in_use=True, wanted_issuer="https://ca.example"),
    ]
    saved = Snapshot().with_changes([*map(Create, objects)])
    return saved.with_changes(cut_changes(saved, cut(node_id, address), NOW))


def test_it_makes_no_backups() -> None:
    snapshot = restored()
    assert [
        "swarm resume" in why_backup_cannot_start(snapshot, each) for each in objects_with_backup_target(snapshot)
    ] == [
        True,
        True,
    ]
    with pytest.raises(FailedPrecondition, match="swarm resume"):
        request_backup(snapshot, "data")


def test_it_orders_no_certificates_unless_its_host_was_a_manager_of_the_original() -> None:
    assert orders.due_domains(restored(), {}, (), NOW) == orders.DueDomains([], [])
    assert orders.due_domains(restored("m1", 1), {}, (), NOW).checks == ["shop.example"]


def test_nodes_that_cannot_find_it_are_down_at_once() -> None:
    assert restored().nodes["w1"].status.state == types.NODE_STATE_DOWN
    assert restored(address=1).nodes["w1"].status.state == types.NODE_STATE_READY


def test_only_a_new_host_at_a_new_address_is_isolated() -> None:
    def isolated(snapshot: Snapshot) -> list[str]:
        return [node.id for node in snapshot.nodes if is_isolated_node(snapshot, node.id)]

    assert (isolated(practised := restored()), isolated(restored(address=1))) == (["spare"], [])
    assert not isolated(restored("m1"))
    assert isolated(practised.with_changes(cut_changes(practised, cut("again", 9), NOW))) == ["again"]


def test_it_calls_a_node_only_after_that_has_connected() -> None:
    snapshot = restored(address=1)
    worker = copy_of(snapshot.nodes["w1"])
    assert may_belong_to_original_swarm(snapshot, worker)
    worker.status.epoch = require_cluster(snapshot).epoch
    assert not may_belong_to_original_swarm(snapshot, worker)


def test_its_first_backup_waits_a_while_for_the_images() -> None:
    snapshot = restored()
    assert NOW + 60 < backup_due_at(snapshot, require_cluster(snapshot)) < NOW + 3600
    node, image = copy_of(snapshot.nodes["spare"]), copy_of(snapshot.table(kinds.IMAGE)["sha256:a"])
    node.status.state, node.description.feature_level = types.NODE_STATE_READY, 5
    node.status.epoch = require_cluster(snapshot).epoch
    image.variants[0].holders.add(node_id="spare", confirmed=True)
    assert backup_due_at(snapshot.with_changes([Update(node), Update(image)]), require_cluster(snapshot)) == 0


@pytest.mark.virtual_time
async def test_backups_do_not_count_as_checked_while_no_node_is_ready() -> None:
    world = World()
    await world.commit(Create(types.Cluster(id="c1", epoch=9, restored_epoch=9, feature_level=5)))
    await world.commit(Create(types.Volume(id="v", spec={"name": "data", "backups": PLAN})))
    running = asyncio.create_task(
        ScheduledBackups(world.store, world.transactions, UNUSED, UNUSED, ManualClock()).run()
    )
    await asyncio.sleep(60)
    assert not running.done()
    await cancel_and_wait(running)
    assert not world.store.snapshot().table(kinds.VOLUME)["v"].backup.checked_epoch


@pytest.mark.parametrize("has_task", [False, True])
async def test_a_lost_image_is_no_problem_once_only_a_rollback_needs_it(has_task: bool) -> None:
    snapshot = restored()
    service = copy_of(snapshot.services["web"])
    service.spec.task.container.image_digest = "sha256:b"
    task = types.Task(id="t", service_id="web", revision_id="r1", slot=1, desired_state=types.TASK_STATE_RUNNING)
    snapshot = snapshot.with_changes([Update(service), *[Create(task)] * has_task])
    archive = ImageArchive(snapshot, UNUSED)
    assert not [chunk async for chunk in archive.chunks()]
    (found,) = image_findings(snapshot, NOW)
    assert (found.note, bool(archive.left_out)) == (not has_task, has_task)
