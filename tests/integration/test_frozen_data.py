"""Today's code opens what each release has stored. What it must find there was recorded by that release."""

from pathlib import Path
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict, ParseDict
from swarm.basics.ids import id_source
from swarm.host.restic import Restic
from swarm.identity.peers import Role, TlsFiles
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import BackupRepository

from agent.host.layout import Directories
from agent.network.bridge.store import NetworkStore
from agent.node.record import NodeFile
from agent.session.mirror_file import MirrorFile
from agent.standalone.records import Records
from agent.tasks.records import TaskRecords
from agent.volumes.store import VolumeStore
from orchestrator.core.store import Snapshot, kinds
from orchestrator.manager import offline
from orchestrator.manager.options import ManagerPaths, OfflineOptions
from tests.frozen.data import BACKUP_SECRET, HOSTS, LEVELS, ROWS, SECRET, Frozen, replay, store_of
from tests.support.clock import ManualClock

YEAR = 365 * 24 * 3600
# The kinds that each command lists.
LISTED = {
    "node ls": kinds.NODE,
    "network ls": kinds.NETWORK,
    "service ls": kinds.SERVICE,
    "service ps": kinds.TASK,
    "secret ls": kinds.SECRET,
    "config ls": kinds.CONFIG,
    "team ls": kinds.TEAM,
    "user ls": kinds.USER,
    "provider ls": kinds.PROVIDER,
    "trust ls": kinds.TRUST_RULE,
    "plugin ls": kinds.PLUGIN,
    "source ls": kinds.SOURCE,
}
since_level_4 = pytest.mark.parametrize("frozen", [level for level in LEVELS if level >= 4], indirect=True)


@pytest.fixture(params=LEVELS)
def frozen(request: pytest.FixtureRequest, tmp_path: Path) -> Frozen:
    return Frozen.unpack(request.param, tmp_path / "frozen")


def as_json(message: Any) -> dict[str, Any]:
    return MessageToDict(message, preserving_proto_field_name=True)


def objects_in(snapshot: Snapshot) -> dict[str, dict[str, Any]]:
    """In the form of `Frozen.objects`."""
    tables = {name: snapshot.table(kind) for name, kind in kinds.KINDS.items()}
    return {name: {each.id: as_json(each) for each in table} for name, table in tables.items() if len(table)}


def restored(snapshot: Path, state: Path) -> Snapshot:
    """What a new host finds in its log after `swarm snapshot restore`, a year after the snapshot was saved."""
    paths, clock = ManagerPaths(state, state / "run"), ManualClock(snapshot.stat().st_mtime + YEAR)
    paths.run.mkdir(parents=True)
    offline.restore(OfflineOptions("restore", paths, "192.0.2.1", "new", 2378, False, snapshot), clock, id_source())
    return replay(state).snapshot()


def node_of(frozen: Frozen, host: str) -> dict[str, Any]:
    return next(node for node in frozen.listed["node ls"] if node["description"]["hostname"] == host)


def tasks_on(frozen: Frozen, host: str) -> dict[str, dict[str, Any]]:
    node_id = node_of(frozen, host)["id"]
    return {id_: task for id_, task in frozen.objects["task"].items() if task.get("node_id") == node_id}


def directories_of(frozen: Frozen, host: str) -> Directories:
    return Directories(frozen.directory / host, frozen.directory / "run")


def repository(frozen: Frozen, volume: str = "") -> Restic:
    """That of a volume, or of the swarm's state."""
    plan = types.BackupPlan(target=str(frozen.directory / "backups"), secret="vault")
    return Restic(BackupRepository(plan=plan, secret=BACKUP_SECRET.encode(), volume=volume))


def test_the_log_is_replayed_to_the_objects_that_the_release_had(frozen: Frozen) -> None:
    snapshot = replay(frozen.directory / "m1").snapshot()
    assert objects_in(snapshot) == frozen.objects
    assert (snapshot.cluster.feature_level or 1) == frozen.level
    if frozen.level >= 3:
        assert {each.spec.data.decode() for each in snapshot.table(kinds.SECRET)} <= {SECRET, BACKUP_SECRET}


def test_the_store_has_what_the_client_of_the_release_listed(frozen: Frozen) -> None:
    snapshot = replay(frozen.directory / "m1").snapshot()
    for command, kind in LISTED.items():
        listed = [each.get("service", each) for each in frozen.listed.get(command, ())]
        versions = {each["id"]: each["meta"]["version"] for each in listed}
        assert {each.id: each.meta.version for each in snapshot.table(kind)} == versions, command


def test_a_new_host_restores_the_snapshot(frozen: Frozen, tmp_path: Path) -> None:
    assert objects_in(restored(frozen.directory / "snapshot", tmp_path / "new")) == frozen.objects


def test_the_last_release_has_stored_each_of_its_kinds() -> None:
    level = max(LEVELS)
    assert set(objects_in(store_of(level).snapshot())) == {
        name for name, kind in kinds.KINDS.items() if kind.since <= level
    }


def test_each_host_knows_its_membership(frozen: Frozen) -> None:
    (cluster_id,) = frozen.objects["cluster"]
    for host, role in zip(HOSTS, (Role.MANAGER, Role.WORKER), strict=True):
        node, record = node_of(frozen, host), NodeFile(frozen.directory / host).load()
        assert record is not None
        assert (record.cluster_id, record.node_id, record.number) == (cluster_id, node["id"], node["number"])
        assert record.address == node["description"]["address"]
        assert record.managers == (node_of(frozen, "m1")["manager"]["address"],)
        peer = TlsFiles(frozen.directory / host / "certificates").read().peer
        assert (peer.cluster_id, peer.name, peer.role) == (cluster_id, node["id"], role)


def test_each_host_knows_its_assignments(frozen: Frozen) -> None:
    objects = frozen.objects
    for host in HOSTS:
        mirror, tasks = MirrorFile(frozen.directory / host / "assignments").load(), tasks_on(frozen, host)
        assert mirror is not None
        assert set(mirror.tasks) == set(tasks)
        for task in mirror.tasks.values():
            assert types.TaskState.Name(task.desired_state) == tasks[task.id]["desired_state"]
            revision = ParseDict(objects["revision"][task.revision_id], types.ServiceRevision())
            assert mirror.spec_of(task) == revision.spec
        assert mirror.networks
        for network in mirror.networks.values():
            assert as_json(network) == objects["network"][network.id]


def test_each_host_knows_what_became_of_its_tasks(frozen: Frozen) -> None:
    for host in HOSTS:
        records = TaskRecords(frozen.directory / host / "tasks").load()
        tasks = tasks_on(frozen, host)
        assert set(records) == set(tasks)
        for id_, record in records.items():
            found, reported = record.status, ParseDict(tasks[id_]["status"], types.TaskStatus())
            assert (found.state, found.error, found.container) == (reported.state, reported.error, reported.container)


async def test_a_worker_has_its_volume(frozen: Frozen) -> None:
    store = VolumeStore(directories_of(frozen, "w1"))
    volumes = {each.spec.name: each.spec for each in await store.listed(sizes=False)}
    assert (store.local_directory("data") / "rows").read_text() == ROWS
    assert volumes["data"].labels == ({"a": "b"} if frozen.level >= 3 else {})
    assert not store.lost_volumes()


@since_level_4
def test_a_copy_belongs_to_the_volume_on_the_primary_node(frozen: Frozen) -> None:
    primary, other = (VolumeStore(directories_of(frozen, host)) for host in HOSTS)
    (id_,) = (id_ for id_, volume in frozen.objects["volume"].items() if volume["spec"]["name"] == "orders")
    assert (
        (primary.local_directory("orders") / "rows").read_text()
        == (other.copies.complete_directory("orders") / "rows").read_text()
        == ROWS
    )
    for abouts in (primary.metadata_of_own_volumes(), other.copies.all_metadata()):
        assert [(about.volume, about.volume_id) for about in abouts if about.volume == "orders"] == [("orders", id_)]


@since_level_4
def test_a_worker_has_its_standalone_containers(frozen: Frozen) -> None:
    directories = directories_of(frozen, "w1")
    containers = {each.name: each for each in Records(directories).load()}
    listed = {each["Names"][0].removeprefix("/"): each["Id"] for each in frozen.listed["--node w1 ps --all"]}
    assert {name: each.id for name, each in containers.items()} == listed
    alone = containers["alone"].spec.task.container
    assert "V=1" in alone.env
    assert [(mount.source, mount.target) for mount in alone.mounts] == [("notes", "/notes")]
    networks = NetworkStore(directories.local_networks)
    networks.load()
    assert {each.spec.name for each in networks} == {"bridge", "host", "none"}


@pytest.mark.slow
@pytest.mark.essential
@since_level_4
async def test_the_backup_of_a_volume_is_restored(frozen: Frozen, tmp_path: Path) -> None:
    restic = repository(frozen, "orders")
    backups = await restic.backups()
    assert {each.id for each in backups} == {each["id"] for each in frozen.listed["volume backups orders"]}
    await restic.restore(backups[-1].id, tmp_path / "restored")
    assert (tmp_path / "restored/content/rows").read_text() == ROWS


@pytest.mark.slow
@pytest.mark.essential
@since_level_4
async def test_a_new_host_restores_the_backup_of_the_state(frozen: Frozen, tmp_path: Path) -> None:
    restic = repository(frozen)
    await restic.restore((await restic.backups())[-1].id, tmp_path / "fetched")
    found = objects_in(restored(tmp_path / "fetched/snapshot", tmp_path / "new"))
    # After the backup, the release has recorded its result.
    for objects in (found, expected := frozen.objects):
        for cluster in objects["cluster"].values():
            cluster.pop("backup", None)
            del cluster["meta"]
    assert found == expected
