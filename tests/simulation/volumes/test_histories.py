"""Long histories of failures, and the short ones that once lost data. Planted defects show that the model sees them."""

import importlib

import pytest
from swarm.rules import volume_versions
from swarm.rules import volume_versions as versions
from swarm.v1.types_pb2 import Term

from orchestrator.core.volumes import contents as known_contents
from orchestrator.core.volumes.removal import volumes_protected_from_removal
from orchestrator.core.volumes.writers import StoppingWriters
from tests.support.simulations.volumes.histories import Operator, live
from tests.support.simulations.volumes.world import VolumeWorld


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(32), 80, 406, 1050])
def test_no_history_loses_a_write_silently(seed: int) -> None:
    assert live(seed).start_count


def running_on(node_id: str, **volumes: set[str]) -> tuple[VolumeWorld, Operator]:
    """The service has written on n1 and then on another node."""
    world = VolumeWorld(1, volumes)
    operator = Operator(world)
    world.run(30)
    operator.move(node_id)
    world.run(90)
    assert set(world.containers().values()) == {node_id}
    return world, operator


def waits(world: VolumeWorld) -> str:
    """What `status` says about the service that does not run."""
    world.run(120)
    assert not world.containers()
    return " ".join(f"{each.problem} → {each.advice}" for each in world.findings() if each.severity == "critical")


def test_the_backup_of_another_swarm_raises_an_alarm_and_stops_no_task() -> None:
    world, _ = running_on("n3", data={"backups"})
    running, (about, _) = world.containers(), world.latest["data"]
    foreign = versions.in_term(about.version, Term(series=7, number=1), [about.version.term])
    about.version.CopyFrom(versions.advanced(foreign, new_branch=7))
    world.run(120)
    assert world.containers() == running
    (found,) = [each for each in world.findings() if each.severity == "critical"]
    assert "another swarm" in found.advice
    assert found.advice.index("volume promote --node n3") < found.advice.index("volume restore")


def restore_after_a_move(*, is_down: bool = False) -> None:
    world = VolumeWorld(1, {"data": set()})
    operator = Operator(world)
    world.run(30)
    saved = world.save()
    operator.move("n3")
    world.run(90)
    if is_down:
        world.crash("n3")
    world.restore(saved)
    said = waits(world)
    assert (
        "is outdated: n3 became its primary node" in said
        if is_down
        else "swarmctl volume promote --node n3 data" in said
    )
    operator.recover()
    assert set(world.containers().values()) == {"n3"}


def older_disk() -> None:
    world, operator = running_on("n3", data={"copies"})
    image = world.hosts["n3"].take_image()
    world.run(60)
    world.crash("n3")
    world.hosts["n3"].boot_from(image)
    world.heal("n3")
    assert "on n3 lacks writes of the copy of" in waits(world)
    operator.recover()
    assert not world.given_up["data"] & world.files(*world.containers().values(), "data")


def node_removed_after_a_move() -> None:
    world, operator = running_on("n3", data={"backups"})
    world.crash("n3")
    world.run(10)
    operator.remove_node()
    said = waits(world)
    assert "volume restore --at latest" in said and "volume promote --node n1 data" in said
    operator.recover()


def manager_removed_by_a_restore() -> None:
    world = VolumeWorld(1, {"data": set()}, first="n2")
    world.run(30)
    world.restore(world.save())
    assert "is on n2, which is gone" in waits(world)
    world.join("n2")
    world.run(30)
    assert [world.hosts[node_id].name for node_id in world.containers().values()] == ["n2"]


def partition_heals() -> None:
    """The lease has expired, so the task is replaced although its node returns before the failover."""
    world, _ = running_on("n3", data={"copies", "failover"})
    world.cut("n3")
    world.run(22)
    world.heal("n3")
    world.run(60)
    assert set(world.containers().values()) == {"n3"}


def redeploy_at_once() -> None:
    """The task of the removed service is still stopping when the new service wants its volume."""
    world, _ = running_on("n3", data=set())
    world.remove_service(world.db.id)
    world.deploy()
    world.run(60)
    assert set(world.containers().values()) == {"n3"}


def redeploy_after_a_failover() -> None:
    world = VolumeWorld(1, {"data": {"copies", "failover"}, "logs": set()}, first="n3")
    world.run(60)
    world.crash("n3")
    world.run(120)
    Operator(world).redeploy()
    assert "its volume logs is on n3" in waits(world)


def test_a_choice_also_gives_up_the_contents_of_a_node_that_is_down() -> None:
    world = VolumeWorld(1, {"data": set()})
    operator = Operator(world)
    world.run(30)
    saved = world.save()
    operator.move("n3")
    world.run(90)
    world.restore(world.save())  # the newer contents get another term
    world.run(30)
    world.crash("n3")
    world.restore(saved)
    assert "is outdated" in waits(world) and operator.follow_advice(first=True)
    world.heal("n3")
    world.run(60)
    assert set(world.containers().values()) == {"n1"}


def test_dockers_clients_may_remove_the_leftover_of_a_move_but_not_the_newest_contents() -> None:
    world, _ = running_on("n3", data=set())
    world.remove_service(world.db.id)
    world.run(30)
    assert [
        list(volumes_protected_from_removal(world.snapshot, node_id, ["data"]).newest) for node_id in ("n1", "n3")
    ] == [[], ["data"]]


def test_a_restore_after_a_move_waits_also_if_the_newer_node_is_down() -> None:
    restore_after_a_move(is_down=True)


@pytest.mark.parametrize(
    "story",
    [
        restore_after_a_move,
        redeploy_after_a_failover,
        older_disk,
        node_removed_after_a_move,
        manager_removed_by_a_restore,
        partition_heals,
        redeploy_at_once,
    ],
)
def test_a_second_failure_loses_nothing(story) -> None:
    story()


DEFECTS = {
    "no admission": (
        importlib.import_module("orchestrator.core.scheduler.group"),
        "why_node_lacks_task_data",
        lambda *_: None,
    ),
    "no versions": (volume_versions, "compare", lambda *_: volume_versions.Relation.OLDER),
    "no conflicts": (known_contents, "may_have_conflicting_contents", lambda *_: False),
    "no wait": (StoppingWriters, "why_task_must_wait", lambda *_: ""),
}


@pytest.mark.parametrize(
    ("story", "defect", "noticed"),
    [
        (restore_after_a_move, "no conflicts", "data lacks .* known writes"),
        (redeploy_after_a_failover, "no admission", "logs lacks .* known writes"),
        (older_disk, "no versions", "data lacks .* known writes"),
        (redeploy_at_once, "no wait", "two containers write"),
    ],
)
def test_the_model_notices_a_planted_defect(story, defect, noticed, monkeypatch) -> None:
    monkeypatch.setattr(*DEFECTS[defect])
    with pytest.raises(AssertionError, match=noticed):
        story()
