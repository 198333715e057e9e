"""Single decisions that protect data in updates and rollbacks. tests/simulation has whole releases."""

from typing import Any

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import DATABASE_LABEL, STACK_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.core.services.databases import (
    last_writing_revision,
    may_have_changed_data,
    runs_other_version_on_same_data,
)
from orchestrator.core.store import Create, Snapshot, copy_of
from orchestrator.core.volumes.single_writers import check_rollback_adds_no_second_writer
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from orchestrator.stacks.model import Stack
from tests.support.snapshots.volumes import service, world

READY = {"state": types.TASK_STATE_SHUTDOWN, "running_since": {"seconds": 1}}
CRASHED = {"state": types.TASK_STATE_FAILED}
STARTING = {"state": types.TASK_STATE_STARTING}
REJECTED = {"state": types.TASK_STATE_REJECTED}


def version(image: str, *args: str) -> types.ServiceSpec:
    spec = service().spec
    spec.task.container.image = image
    spec.task.container.args.extend(args)
    return spec


def test_another_image_or_command_is_another_version() -> None:
    assert not runs_other_version_on_same_data(version("db:1"), version("db:1"))
    assert runs_other_version_on_same_data(version("db:1"), version("db:2"))
    assert runs_other_version_on_same_data(version("db:1"), version("db:1", "--convert"))


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"state": types.TASK_STATE_PREPARING}, False),
        ({"state": types.TASK_STATE_READY}, True),  # its next report may be late
        (REJECTED, False),
        ({**REJECTED, "cause": types.TASK_CAUSE_STEP_FAILED}, True),
        ({"state": types.TASK_STATE_SHUTDOWN}, False),
        ({"state": types.TASK_STATE_SHUTDOWN, "cause": types.TASK_CAUSE_HOST_RESTARTED}, True),
    ],
)
def test_whether_a_task_that_never_reported_running_may_have_written(status: dict[str, Any], expected: bool) -> None:
    assert may_have_changed_data(types.Task(desired_state=types.TASK_STATE_RUNNING, status=status)) == expected


@pytest.mark.parametrize(
    ("image", "status", "opened"),
    [
        ("db:2", REJECTED, "r1"),
        ("db:2", CRASHED, "r2"),
        ("db:1", CRASHED, "r1"),
        ("db:1", STARTING, "r1"),
        ("db:1", READY, "r2"),
    ],
)
def test_which_revision_has_opened_the_data(image: str, status: dict[str, Any], opened: str) -> None:
    """The first revision ran with db:1. The second has `image`, and its task has `status`."""
    db = types.Service(id="db", revision_id="r2", spec=version(image))
    snapshot = Snapshot().with_changes([Create(db)])
    for number, (spec, reported) in enumerate(((version("db:1"), READY), (db.spec, status)), 1):
        revision = types.ServiceRevision(id=f"r{number}", service_id="db", number=number, spec=spec)
        task = types.Task(id=f"t{number}", service_id="db", revision_id=revision.id, slot=1, status=reported)
        task.meta.created_index = number
        snapshot = snapshot.with_changes([Create(revision), Create(task)])
    assert last_writing_revision(snapshot, db).id == opened


@pytest.mark.parametrize("options", [{}, {"type": "nfs", "device": ":/uploads"}], ids=["local", "NFS"])
def test_an_application_leaves_data_if_no_service_mounts_its_volume_any_more(options: dict[str, str]) -> None:
    web = service("shop_web", "shop_uploads")
    web.spec.labels.update({STACK_LABEL: "shop", DATABASE_LABEL: "false"})
    web.spec.task.container.mounts[0].volume.spec.options.update(options)
    stack = Stack("shop", services=[service("shop_web", "").spec])
    (said,) = describe_data_left_behind(world(web), stack, prune=True)
    assert said == "shop_web has data in shop_uploads, and would start without that data at /data"


def test_a_job_that_uses_the_volume_prevents_no_rollback() -> None:
    db, other = service(volume=""), service("export")
    with pytest.raises(FailedPrecondition, match="would write to the volume"):
        check_rollback_adds_no_second_writer(world(db, copy_of(other)), db, service().spec)
    other.spec.mode.replicated_job.SetInParent()
    check_rollback_adds_no_second_writer(world(db, other), db, service().spec)
