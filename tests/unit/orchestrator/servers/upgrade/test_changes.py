"""The plan of an upgrade names what changes for this swarm, and nothing else."""

from typing import Any

import pytest
from swarm.basics.names import CLONE_LABEL
from swarm.rules.feature_levels import CLEANUP_LABEL
from swarm.v1.types_pb2 import TASK_STATE_FAILED, TASK_STATE_RUNNING, ClusterSpec, Node, Service, Task

from orchestrator.servers.upgrade.changes import Inventory, coming_changes

MIB = 1 << 20
CLONE = Service(
    id="clone", spec={"labels": {CLONE_LABEL: "shop"}, "task": {"reservations": {"memory_bytes": 900 * MIB}}}
)


def spec(defaults: int, **fields: Any) -> ClusterSpec:
    """The user has chosen the three settings."""
    return ClusterSpec(defaults_level=defaults, safe_updates=False, patch_layers=True, team_limits=False, **fields)


def about(word: str, swarm: Inventory) -> str:
    return "\n".join(change for change in coming_changes(swarm) if word in change)


def test_only_the_rules_for_data_change_in_a_swarm_that_the_previous_release_created() -> None:
    assert coming_changes(Inventory(spec(10))) == []
    (change,) = coming_changes(Inventory(spec(10), has_teams=True, services=[CLONE], backed_up={"db": 1}))
    assert "anonymous volume" in change and "Steps for your data" in change


def test_the_replicas_that_a_directory_may_bind() -> None:
    def service(name: str, mode: str = "replicated", labels: dict[str, str] | None = None, **mount: Any) -> Service:
        mounts = [{"type": "MOUNT_TYPE_BIND", "source": "/srv/x", "target": "/data", **mount}]
        return Service(
            spec={"name": name, "labels": labels, "mode": {mode: {}}, "task": {"container": {"mounts": mounts}}}
        )

    services = [
        service("wiki"),
        service("reader", read_only=True),
        service("logger", target="/var/log/app"),
        service("agent", "global"),
        service("cache", labels={"swarm.fresh": "true"}),
    ]
    assert about("local disk", Inventory(spec(10), services=services)).startswith("A replica of wiki that has")


def test_the_drained_nodes_whose_volumes_will_move() -> None:
    nodes = [
        Node(
            description={"hostname": name},
            spec={"availability": f"AVAILABILITY_{use}"},
            status={"state": f"NODE_STATE_{state}"},
        )
        for name, use, state in (("w1", "DRAIN", "READY"), ("w2", "DRAIN", "DOWN"), ("w3", "ACTIVE", "READY"))
    ]
    assert "To keep them on w1, first" in about("drained", Inventory(spec(10), nodes=nodes))


@pytest.mark.parametrize(("defaults", "levels"), [(0, "levels 8 to 10"), (8, "levels 9 to 10"), (9, "level 10")])
def test_the_missing_defaults(defaults: int, levels: str) -> None:
    assert f"the defaults of feature {levels}." in about("CHANGELOG.md", Inventory(spec(defaults)))


def test_removals_begin_after_a_week() -> None:
    assert about("old images", Inventory(spec(8))).startswith("After 7 days")
    assert about("a clone", Inventory(spec(0), services=[CLONE])).startswith("After 7 days")
    assert not about("a clone", Inventory(spec(0))) and not about("a clone", Inventory(spec(8), services=[CLONE]))
    assert not about("removed", Inventory(spec(9), services=[CLONE]))
    begun = Inventory(spec(0, labels={CLEANUP_LABEL: "2027-01-11T00:00:00Z"}))
    assert about("old images", begun).startswith("From 2027-01-11T00:00:00Z on")


def test_only_overbooked_nodes_are_named() -> None:
    nodes = [Node(id=name, description={"hostname": name, "resources": {"memory_bytes": 2048 * MIB}}) for name in "ab"]
    db = Service(id="db", spec={"task": {"reservations": {"memory_bytes": 800 * MIB}}})  # two fit exactly

    def task(service: str, node: str, state: int = TASK_STATE_RUNNING) -> Task:
        return Task(service_id=service, node_id=node, desired_state=TASK_STATE_RUNNING, status={"state": state})

    tasks = [*[task("db", "a")] * 2, task("clone", "a"), task("db", "a", TASK_STATE_FAILED), *[task("db", "b")] * 3]
    named = about("memory", Inventory(spec(8), nodes=nodes, services=[db, CLONE], tasks=tasks))
    assert " on b (2.52GB of 1.68GB). " in named
    assert not about("memory", Inventory(spec(9), nodes=nodes, services=[db, CLONE], tasks=tasks))


def test_the_traffic_of_the_read_back() -> None:
    said = about("backups", Inventory(spec(9), backed_up={"db": 30 * 10**9, "files": 2 * 10**9, "far": None}))
    assert "about 32GB of traffic a month" in said and "leaves out far," in said and "--backup-read-back 0" in said
    assert "of the swarm's state are" in about("backups", Inventory(spec(9, backups={"target": "s3:x"})))
    assert not about("backups", Inventory(spec(9)))
    assert not about("backups", Inventory(spec(9, backup_read_back={}), backed_up={"db": 1}))


@pytest.mark.parametrize(("has_teams", "limits"), [(False, "come on"), (True, "stay off")])
def test_unset_settings_come_on_unless_teams_would_suffer(has_teams: bool, limits: str) -> None:
    safe, patches, teams = coming_changes(Inventory(ClusterSpec(defaults_level=10), has_teams))
    assert safe.startswith("Safe updates come on") and patches.startswith("Patch layers come on")
    assert teams.startswith(f"The limits of teams {limits}")


@pytest.mark.parametrize(
    ("said", "is_named"), [({}, True), ({"images": True}, False), ({"without_images": True}, False)]
)
def test_backups_gain_images_unless_their_plan_says(said: dict[str, bool], is_named: bool) -> None:
    assert bool(about("--no-backup-images", Inventory(spec(10, backups={"target": "/b", **said})))) == is_named
