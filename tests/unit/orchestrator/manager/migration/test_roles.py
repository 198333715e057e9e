"""The migration records a guess of the previous release only where today's rules differ, and only once."""

from typing import Any

import pytest
from swarm.basics.names import CLONE_LABEL, DATABASE_LABEL, STACK_LABEL
from swarm.rules.feature_levels import OLDEST, SUPPORTED
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.replica_volumes import VolumeSharing, volume_sharing_of
from orchestrator.core.queries.roles import is_cache_volume, role_of
from orchestrator.core.services.changes import update_service
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.manager.migration.roles import migrate_roles
from tests.support.managers.earlier_store import stored

DATABASE, APPLICATION, UNDECLARED = types.DATA_ROLE_DATABASE, types.DATA_ROLE_APPLICATION, types.DATA_ROLE_UNDECLARED
DOMAIN = [{"domain": "example.com", "port": 80}]


def service(
    replicas: int = 3, *, name: str = "s_web", target: str = "/data", port: int = 0, hostname: str = "", **spec: Any
) -> types.Service:
    made = types.Service(id=name, created_by_level=OLDEST, spec={"name": name, **spec})
    made.spec.labels.setdefault(STACK_LABEL, "s")
    made.spec.mode.replicated.replicas, made.spec.task.container.hostname = replicas, hostname
    made.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="files", target=target)
    if port:
        made.spec.ports.add(target_port=port)
    return made


def running(*ports: int) -> types.Task:
    return types.Task(id="t", service_id="s_web", slot=1, status={"open_ports": ports, "running_since": {"seconds": 1}})


def migrated(*objects: Any) -> Snapshot:
    before = Snapshot().with_changes(map(Create, objects))
    after = before.with_changes(migrate_roles(before))
    assert [each.spec for each in after.services] == [each.spec for each in before.services]
    assert not migrate_roles(after)
    return after


@pytest.mark.parametrize(
    ("objects", "role", "sharing"),
    [
        ([service(port=8086)], DATABASE, VolumeSharing.SEPARATE),
        ([service(port=8080)], DATABASE, VolumeSharing.SHARED),
        ([service(1, port=8086)], DATABASE, VolumeSharing.UNDECLARED),
        ([service(port=9000), service(1, name="s_front", routes=DOMAIN)], DATABASE, VolumeSharing.SHARED),
        ([service(), running(80)], APPLICATION, VolumeSharing.SHARED),
        ([service(hostname="web-{{.Task.Slot}}"), running(80)], APPLICATION, VolumeSharing.SEPARATE),
        ([service(depends_on=[{"service": "s_db"}]), running()], APPLICATION, VolumeSharing.SHARED),
        ([service(depends_on=[{"service": "s_db"}], port=9000)], APPLICATION, VolumeSharing.SHARED),
        ([service(), running(), service(1, name="s_site", routes=DOMAIN)], APPLICATION, VolumeSharing.SHARED),
    ],
)
def test_a_guess_is_kept(objects: list[Any], role: int, sharing: VolumeSharing) -> None:
    after = migrated(*objects)
    web = after.services["s_web"]
    assert (role_of(after, web).kind, role_of(after, web).is_recorded, volume_sharing_of(after, web)) == (
        role,
        True,
        sharing,
    )


@pytest.mark.parametrize("declared", [{"routes": DOMAIN}, {"labels": {DATABASE_LABEL: "false"}}])
def test_an_application_keeps_its_separate_volumes_and_its_cache(declared: dict[str, Any]) -> None:
    after = migrated(service(hostname="web-{{.Task.Slot}}", target="/var/cache/web", **declared))
    assert volume_sharing_of(after, after.services["s_web"]) is VolumeSharing.SEPARATE and not is_cache_volume(
        after, "files"
    )


@pytest.mark.parametrize(
    "objects",
    [
        [service(routes=DOMAIN)],
        [service(labels={DATABASE_LABEL: "true"}, target="/cache")],
        [service(labels={DATABASE_LABEL: "false"})],
        [service(), running(5432, 8008)],
        [service(routes=DOMAIN, target="/cache"), types.Volume(id="v", spec={"name": "files", "copies": {"count": 1}})],
        [service(labels={CLONE_LABEL: "live"}), service(name="live_web", port=5432)],
    ],
)
def test_nothing_is_recorded_if_the_rules_agree(objects: list[Any]) -> None:
    record = copy_of(migrated(*objects).services["s_web"]).earlier_role
    record.ClearField("examined_spec")
    assert record == types.EarlierRole()


def test_nothing_is_recorded_for_a_service_of_this_release() -> None:
    new = service()
    new.created_by_level = SUPPORTED
    assert not migrated(new).services["s_web"].HasField("earlier_role")


@pytest.mark.parametrize(("by_this_release", "role"), [(True, UNDECLARED), (False, DATABASE)])
def test_only_a_change_by_the_previous_release_is_examined_again(by_this_release: bool, role: int) -> None:
    state = migrated(service(1, routes=DOMAIN))
    changed = copy_of(state.services["s_web"])
    del changed.spec.routes[:]
    changes = [Update(changed)]
    if by_this_release:
        changes = update_service(state, state.services["s_web"], changed.spec, 0, ids=lambda: "r").changes
    state = state.with_changes(changes)
    state = state.with_changes(migrate_roles(state))
    assert role_of(state, state.services["s_web"]).kind == role


async def test_a_manager_that_leads_again_records_what_the_previous_release_has_created_meanwhile() -> None:
    swarm = await stored(level=OLDEST)
    migration = swarm.migration()
    await migration.run()
    await swarm.commit(Create(service()))
    await migration.run()
    assert swarm.store.snapshot().services["s_web"].earlier_role.role == DATABASE
