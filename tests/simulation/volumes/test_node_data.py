"""What exists only on a node: the forecast names it, and the node does not go without it."""

import asyncio
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import FRESH_LABEL, superseded_volume
from swarm.identity.peers import Peer, Role
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import PromoteVolumeRequest
from swarm.v1.overview_pb2 import ForecastRequest, ForecastResponse
from swarm.v1.teams_pb2 import Team

from orchestrator.api.forecasts import Forecasts
from orchestrator.api.nodes.changes import remove_node
from orchestrator.api.nodes.losses import only_here, removal_warnings
from orchestrator.api.volumes.promotion import promote
from orchestrator.cli.formatting.forecasts import forecast_lines
from orchestrator.core.dispatcher.leader.nodes import NodeDown, PendingNodeChanges
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.core.volumes.refusals import why_node_cannot_be_replaced, why_node_cannot_leave
from orchestrator.features.findings.teams import caller_in_team
from tests.support.simulations.advice.cases import change
from tests.support.simulations.control_plane.actions import drain
from tests.support.simulations.control_plane.forecasts import managers, predicted
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.world import World, service_spec
from tests.support.simulations.volumes.anonymous_world import AnonymousWorld
from tests.support.simulations.volumes.world import VolumeWorld


def holding(*volumes: dict) -> World:
    world = World(1, nodes=3)
    change(world, world.snapshot.nodes["n3"], description={"used_volumes": volumes}, given={})
    node = copy_of(world.snapshot.nodes["n3"])
    node.ClearField("given")
    world.commit("api", [Update(node)])
    return world


def refusal(world: World, node_id: str = "n3") -> str:
    return why_node_cannot_leave(world.snapshot, world.snapshot.nodes[node_id])


def remove(world: World, node_id: str = "n3", *, force: bool = False) -> None:
    world.commit("api", remove_node(world.snapshot, world.snapshot.nodes[node_id], managers(), world.now, force=force))


def ask(world: World, caller: Peer | None = None, **request: object) -> ForecastResponse:
    caller = caller or Peer("m", Role.MANAGER, "c")
    return asyncio.run(Forecasts().get(world.snapshot, ForecastRequest(**request), managers(), caller, world.now))


def idle(*features: str) -> VolumeWorld:
    world = VolumeWorld(1, {"data": set(features)}, first="n3")
    world.run(130)
    world.remove_service(world.db.id)
    world.run(130)
    return world


def test_an_idle_volume_keeps_its_node_until_a_drain_has_moved_it() -> None:
    world = idle()
    assert refusal(world) == 'only node "n3" has the volume data; move its volumes with `swarmctl node drain n3`'
    assert predicted(world, without=["n3"])["data"].outcome == "needs-person"
    assert ask(world, brief=True).summary == "without n3, the volume data would not return by itself"
    assert not why_node_cannot_be_replaced(world.snapshot, world.snapshot.nodes["n3"]), "it drains the node"
    drain(world, "n3")
    world.run(130)
    assert not refusal(world) and "data" not in predicted(world, without=["n3"])
    world.crash("n3")
    world.run(30)
    remove(world)


def test_a_dead_node_with_the_only_contents_goes_only_by_force() -> None:
    world = idle()
    world.crash("n3")
    world.run(30)
    node = world.snapshot.nodes["n3"]
    with pytest.raises(FailedPrecondition, match=r"has the volume data; bring it back.*--force"):
        remove(world)
    assert "the volume data" in (why := why_node_cannot_be_replaced(world.snapshot, node)) and "--force" not in why
    (dry_run,) = ask(world, remove="n3").forecasts
    assert "--force" in dry_run.refusal and [each.name for each in dry_run.effects] == ["data"]
    assert dry_run.effects[0].outcome == "needs-person"
    (down,) = (each for each in findings_of(world) if each.kind == "down")
    assert down.advice.endswith("only that host has in data: swarmctl node rm --force n3")
    assert list(removal_warnings(world.snapshot, node)) == [
        'only node "n3" had the volume data, which no service uses now'
    ]
    remove(world, force=True)


def test_a_volume_that_continues_from_its_copy_is_not_said_to_be_lost_with_its_former_node() -> None:
    world = VolumeWorld(1, {"data": {"copies"}}, first="n3")
    world.run(130)
    world.crash("n3")
    world.run(30)
    world.commit(
        "operator", promote(world.snapshot, PromoteVolumeRequest(reference="data"), world.now, ids=world.new_id)
    )
    world.run(30)
    assert list(removal_warnings(world.snapshot, world.snapshot.nodes["n3"])) == [
        'only node "n3" had the replaced contents of the volume data'
    ]
    assert not refusal(world)


def test_the_files_from_before_a_promotion_are_a_note_with_the_way_to_remove_them() -> None:
    world = VolumeWorld(1, {"data": {"copies"}}, first="n3")
    world.run(130)
    world.crash("n3")
    world.run(30)
    world.commit(
        "operator", promote(world.snapshot, PromoteVolumeRequest(reference="data"), world.now, ids=world.new_id)
    )
    world.run(30)
    (note,) = (each for each in findings_of(world) if each.kind == "other-contents")
    assert "volume rm" not in note.advice
    world.heal("n3")
    world.run(130)
    (note,) = (each for each in findings_of(world) if each.kind == "other-contents")
    assert note.advice.endswith("> FILE; then, if you no longer need them: swarmctl volume rm --node n3 data")
    (forecast,) = ask(world, without=["n3"]).forecasts
    assert next(forecast_lines(forecast, 200)) == (
        "- volume data would keep serving: only its earlier files on n3 would be lost, which are no longer in use"
    )
    assert {each.outcome for each in forecast.effects} == {"unaffected"}
    assert "n3" not in ask(world, brief=True).summary
    assert only_here(world.snapshot, world.snapshot.nodes["n3"]) == "the volume data"
    world.remove_service(world.db.id)
    world.run(130)
    both = ["n3", stored_volume_or_placeholder(world.snapshot, "data").home.node_id]
    assert predicted(world, without=both)["data"].outcome == "needs-person"


def test_an_idle_volume_with_a_copy_is_in_the_forecast_and_its_last_copy_keeps_its_node() -> None:
    world = idle("copies")
    assert not refusal(world) and predicted(world, without=["n3"])["data"].HasField("data_since")
    holder = stored_volume_or_placeholder(world.snapshot, "data").copies[0].node_id
    assert not refusal(world, holder)
    world.crash("n3")
    world.run(30)
    remove(world)
    assert "has the volume data" in refusal(world, holder)


@pytest.mark.parametrize(("target", "is_refused"), [("/backups", True), ("s3:https://s3.test/b", False)])
def test_a_backup_counts_unless_it_is_on_the_same_host(target: str, is_refused: bool) -> None:
    world = idle("backups")
    backup = {"stored_in": target, "node_id": "n3", "node_name": "n3"}
    change(
        world, stored_volume_or_placeholder(world.snapshot, "data"), spec={"backups": {"target": target}}, backup=backup
    )
    assert bool(refusal(world)) == is_refused
    assert predicted(world, without=["n3"])["data"].HasField("data_since") != is_refused


@pytest.mark.parametrize(
    ("volume", "is_named"),
    [
        ({"name": "data", "empty": True}, False),
        ({"name": "data", "by_hand": True}, True),
        ({"name": superseded_volume("data", 0)}, True),
    ],
)
def test_what_a_drain_is_meant_to_leave_causes_no_refusal(volume: dict, is_named: bool) -> None:
    world = holding(volume)
    assert not refusal(world) and not ask(world, brief=True).summary
    assert (volume["name"] in predicted(world, without=["n3"])) == is_named


@pytest.mark.parametrize("kind", ["global", "cache", "options", "empty"])
def test_some_volumes_of_running_tasks_cause_no_refusal(kind: str) -> None:
    world, spec = holding({"name": "data"}), service_spec(1)
    mount = spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    spec.task.placement.constraints.append("node.id==n3")
    if kind == "global":
        getattr(spec.mode, "global").SetInParent()
    mount.volume.spec.labels.update({FRESH_LABEL: "true"} if kind == "cache" else {})
    mount.volume.spec.options.update({"type": "nfs", "device": ":/x"} if kind == "options" else {})
    world.create_service("db", spec)
    world.run(30)
    assert bool(refusal(world)) == (kind == "empty")
    assert not why_node_cannot_leave(world.snapshot, world.snapshot.nodes["n3"], ["data"])


def test_a_directory_that_binds_a_slot_keeps_its_node_from_being_replaced() -> None:
    world, spec = World(1, nodes=3), service_spec(1)
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv/db", target="/data")
    db = world.create_service("db", spec)
    world.run(30)
    (task,) = world.tasks(db)
    assert not refusal(world, task.node_id)
    change(world, task, status={"changed_directories": ["/srv/db"]})
    why = why_node_cannot_be_replaced(world.snapshot, world.snapshot.nodes[task.node_id])
    assert "`swarmctl volume promote --empty db:/srv/db`" in why and "--label-add swarm.fresh=true db`" in why
    assert why == refusal(world, task.node_id) and why.index("node drain") < why.index("promote")
    effects = predicted(world, without=[task.node_id])
    assert (effects["db"].outcome, effects["db"].reason) == ("needs-person", "it needs the directory db:/srv/db")
    world.update_service(db, lambda spec: spec.labels.update({FRESH_LABEL: "true"}))
    assert not refusal(world, task.node_id)


def test_an_image_with_a_name_is_in_the_forecast_but_not_in_its_summary() -> None:
    world, digest = holding({"name": "data"}), f"sha256:{9:064}"
    world.rules = Mock()  # they know no images
    variant = {"image_id": digest, "holders": [{"node_id": "n2", "confirmed": True}]}
    world.commit("api", [Create(types.Image(id=digest, names=[{"name": "course:1"}], variants=[variant]))])
    found = ask(world, without=["n2"])
    assert [(each.type, each.name) for each in found.forecasts[0].effects] == [("image", "course:1")]
    assert not found.summary and not refusal(world, "n2")
    shown = [only_here(world.snapshot, node) for node in sorted(world.snapshot.nodes, key=lambda each: each.id)]
    assert shown == ["", "the image course:1", "the volume data"]


def test_the_forecast_stays_short_with_a_hundred_volumes() -> None:
    world = holding(*({"name": f"user-{number:02}"} for number in range(100)))
    (found,) = ask(world, without=["n3"]).forecasts
    lines = list(forecast_lines(found, 100))
    assert len(found.effects) == 100 and len(lines) < 20 and "and 85 more" in " ".join(lines)
    assert "and 90 more" in refusal(world)


def test_members_and_stacks_do_not_get_the_idle_volumes_of_others() -> None:
    world = holding({"name": "red_data"}, {"name": "secret"})
    world.commit("api", [Create(Team(id="t", spec={"name": "red"}))])
    (found,) = ask(world, caller_in_team("red"), remove="n3").forecasts
    assert [each.name for each in found.effects] == ["red_data"] and "secret" not in str(found)
    assert not ask(world, brief=True, stack="shop").summary


def test_a_written_anonymous_volume_keeps_its_node_although_its_task_would_not_wait() -> None:
    world = AnonymousWorld()
    node_id = world.task().node_id
    assert not refusal(world, node_id)
    world.write("row")
    assert "has the volume cache.1.anonymous-" in refusal(world, node_id)
    effect = predicted(world, without=[node_id])["cache"]
    assert (effect.outcome, effect.ready_after) == ("loses-data", 1) and effect.seconds >= 60
    (warning,) = removal_warnings(world.snapshot, world.snapshot.nodes[node_id])
    assert warning.startswith('service "cache" continues without its volume')


def test_the_last_report_of_a_node_that_leaves_counts() -> None:
    world, intents = holding({"name": "data"}), PendingNodeChanges()
    intents.put("n3", NodeDown("left", types.NODE_CAUSE_LEFT))
    world.commit("dispatcher", intents.changes(world.snapshot, world.now))
    (left,) = (each for each in findings_of(world) if each.kind == "left")
    assert left.problem.endswith("only its host has the volume data") and "node rm --force" in left.advice
    intents.put("n3", NodeDown("left", types.NODE_CAUSE_LEFT, [types.UsedVolume(name="data", empty=True)]))
    world.commit("dispatcher", intents.changes(world.snapshot, world.now))
    remove(world)


def test_an_unfinished_move_does_not_let_its_node_go() -> None:
    world = VolumeWorld(1, {"data": set()}, first="n3")
    world.run(30)
    world.set_availability("n3", types.AVAILABILITY_DRAIN)
    world.run(6)
    world.crash("n3")
    world.run(10)
    assert any("data" in host.disk.copies for host in world.hosts.values())
    with pytest.raises(FailedPrecondition, match="has the volume data"):
        remove(world)
