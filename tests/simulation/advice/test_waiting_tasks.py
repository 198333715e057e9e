"""A waiting task stores only why it waits. Its advice comes from the current state, and names whose data is at risk."""

from pathlib import Path

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.progress import MAX_PROBLEM, TaskCounter
from orchestrator.core.store import SetTaskStatus, copy_of
from orchestrator.features.findings.storage.waits import advice_for_waiting_task
from tests.support.simulations.advice.cases import Advice, change, found, lose
from tests.support.simulations.advice.user import BACKUPS, User, user

__all__ = ["user"]

pytestmark = pytest.mark.slow

EMPTIED = (
    "shop_replica names shop_primary in its settings, "
    "so if shop_primary starts empty, it may replicate that and lose its own data"
)
FOLLOWS = {"command": ["--replicaof", "primary", "6379"]}


def on(node: str, **settings: object) -> dict:
    deploy = {"placement": {"constraints": [f"node.hostname == {node}"]}, "update_config": {"monitor": "1s"}}
    return {"image": "good", "deploy": deploy, **settings}


def lose_primary(user: User, replica: dict, **volume: object) -> types.Task:
    """Returns the task that waits."""
    Path("server.conf").write_text("replicaof primary 6379")
    services = {"primary": on("n2", volumes=["a:/data"]), "replica": on("n3", volumes=["b:/data"]) | replica}
    user.deploy({"services": services, "volumes": {"a": volume, "b": {}}, "configs": {"c": {"file": "server.conf"}}})
    lose(user.world, "n2")
    return waiting_task(user)


def waiting_task(user: User) -> types.Task:
    return user.world.tasks(user.world.service("primary").id)[-1]


def test_the_status_has_the_cause_and_commands_show_the_advice(user: User) -> None:
    status = lose_primary(user, {}).status
    assert (status.remedy.kind, status.remedy.data.name) == (types.Remedy.KIND_NODE_UNUSABLE, "shop_a")
    assert "promote" not in str(status)
    listed = user.says("service ps --no-trunc shop_primary")
    assert "its volume shop_a is on n2" in listed and "`swarmctl status`" in listed
    assert "volume promote --empty shop_a" in user.says("service explain shop_primary")


def test_the_status_of_the_previous_release_is_understood_until_the_scheduler_rewrites_it(user: User) -> None:
    old = copy_of(current := lose_primary(user, {}))
    old.status.message = "no suitable node: it waits; to continue elsewhere: do this"
    old.status.remedy.CopyFrom(types.Remedy(problem="it waits", advice="do this"))
    assert advice_for_waiting_task(user.world.snapshot, old) == "do this"

    user.world._api([SetTaskStatus(old.id, old.status)])
    change(user.world, user.world.snapshot.nodes["n3"], spec={"labels": {"wakes": "the scheduler"}})
    user.world.run(5)
    assert waiting_task(user).status.remedy == current.status.remedy


def test_a_list_shows_no_half_of_a_long_command(user: User) -> None:
    task = copy_of(lose_primary(user, {}))
    task.status.message = f"it waits; run this: {'x' * MAX_PROBLEM}"
    snapshot = user.world.snapshot.with_changes([SetTaskStatus(task.id, task.status)])
    assert TaskCounter(snapshot).problem(snapshot.services[task.service_id]) == "it waits"


@pytest.mark.parametrize(
    ("replica", "volume"),
    [
        (FOLLOWS, {}),
        (FOLLOWS, BACKUPS),
        ({"environment": {"SOURCE": "redis://shop_primary:6379"}}, {}),
        ({"configs": ["c"]}, {}),
    ],
)
def test_advice_to_start_empty_names_the_replica_before_any_command(user: User, replica: dict, volume: dict) -> None:
    lose_primary(user, replica, **volume)
    (waits,) = found(user.terminal, "service:waits-for-data")
    assert EMPTIED in waits.advice.partition("swarmctl")[0]
    assert all(EMPTIED in each.advice for each in user.terminal.findings() if "--empty" in each.advice)
    Advice(user.terminal, waits.advice).enter("promote --empty")
    user.world.run(60)
    assert len(user.hosts()) == 2


@pytest.mark.parametrize("replica", [FOLLOWS | {"volumes": []}, {"command": ["--primary-port", "6379"]}])
def test_a_service_without_data_or_without_the_name_is_not_named(user: User, replica: dict) -> None:
    task = lose_primary(user, replica)
    advice = advice_for_waiting_task(user.world.snapshot, task)
    assert "--empty" in advice and "shop_replica" not in advice


def test_the_question_before_an_empty_start_names_the_replica(user: User) -> None:
    lose_primary(user, FOLLOWS, **BACKUPS)
    user.says("service update --detach --constraint-rm 'node.hostname == n2' shop_primary")
    assert EMPTIED in user.says("volume promote --empty shop_a")
