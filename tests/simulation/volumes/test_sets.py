"""A stack with rows in one volume and files in another: both go back to one moment, or the swarm says that they do not."""

import random

import pytest
from swarm.basics.clock import duration, seconds_of
from swarm.specs.scheduling.schedules import show_time
from swarm.v1.control_pb2 import MoveServiceRequest, PromoteVolumeRequest
from swarm.v1.overview_pb2 import ForecastRequest
from swarm.v1.types_pb2 import VolumeCopy

from orchestrator.api.forecasts import scenarios
from orchestrator.api.volumes import moves, promotion
from orchestrator.core.store import Update
from orchestrator.features.findings.storage.volumes import MENTIONED_FOR
from orchestrator.features.forecast.report import forecast, summarize_forecasts
from tests.support.simulations.control_plane.forecasts import managers, predicted
from tests.support.simulations.volumes.shop import PROTECTED, USERS, Shop


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_no_row_lacks_its_file_after_a_failover(seed: int) -> None:
    world, rng = Shop(seed), random.Random(seed)
    world.set_copies(rng.choice(sorted(USERS)), count=rng.randint(1, 3), failover=duration(rng.choice((30, 50))))
    for _ in range(2):
        world.run(rng.uniform(35, 50))
        lost = world.in_use()["rows"]
        assert "remain" not in str(predicted(world, without=[lost]))
        world.crash(lost)
        world.run(70)
        assert world.in_use()["rows"] == world.in_use()["files"] != lost
        assert not world.rows_without_file() and not world.ahead()
        world.heal(lost)


def test_the_copies_of_an_upgraded_swarm_come_together_and_none_is_dropped_before() -> None:
    world = Shop()
    (holder,) = world.holders("rows")
    copies = {name: world.hosts[holder].disk.copies.pop(name) for name in USERS}
    world.report_volumes(holder)
    for name, node_id in (("files", "n4"), ("rows", "n5")):
        volume = world.volume(name)
        volume.ClearField("copy_set")
        del volume.copies[:]
        volume.copies.append(VolumeCopy(node_id=node_id))
        world._api([Update(volume)])
        world.hosts[node_id].disk.copies[name] = copies[name]
        world.report_volumes(node_id)
    assert world.holders("files") != world.holders("rows")
    for _ in range(40):
        world.run(1)
        assert all(any(name in world.hosts[id_].disk.copies for id_ in world.holders(name)) for name in USERS)
    assert world.holders("files") == world.holders("rows") in ({"n4"}, {"n5"})


@pytest.mark.parametrize("first", USERS)
def test_the_volumes_of_a_new_stack_leave_no_unused_copy(first: str) -> None:
    ever_chosen = set()

    class Watched(Shop):
        def run(self, *arguments, **options):
            super().run(*arguments, **options)
            ever_chosen.update(*map(self.holders, USERS))

    assert Watched(first=first).holders("rows") == ever_chosen


@pytest.mark.parametrize(("old", "new"), [("rows", "files"), ("files", "rows")])
def test_a_volume_that_joins_a_set_follows_the_existing_copies(old: str, new: str) -> None:
    world = Shop(**{new: {"backups"}})
    holders = world.holders(old)
    world.set_copies(new, count=1)
    world.run(40)
    assert world.holders(old) == world.holders(new) == holders


def test_services_without_a_stack_or_a_common_volume_have_no_set() -> None:
    world = Shop(stack="")
    world.crash("n3")
    world.run(60)
    assert not world.volume("rows").copy_set and not world.ahead()


def test_a_set_waits_for_its_longest_failover_time() -> None:
    world = Shop()
    world.set_copies("files", failover=duration(120))
    world.crash("n3")
    world.run(60)
    world.heal("n3")
    world.run(30)
    assert world.in_use()["rows"] == "n3"
    assert not world.ahead()


@pytest.mark.parametrize(("files", "are_promoted"), [(PROTECTED, True), ({"copies"}, False)])
def test_a_promotion_takes_the_set_along_unless_the_lost_node_may_still_write(
    files: set[str], are_promoted: bool
) -> None:
    world = Shop(files=files)
    world.set_copies("rows", failover=duration(600))
    world.crash("n3")
    world.run(10)
    request = PromoteVolumeRequest(reference="rows")
    world.commit("operator", promotion.promote(world.snapshot, request, world.now, ids=world.new_id))
    world.run(40)
    assert world.in_use().keys() == ({"files", "rows"} if are_promoted else {"rows"})
    assert list(world.ahead()) == ([] if are_promoted else ["rows"])


def test_status_names_the_volume_that_is_ahead_with_both_times_for_a_day() -> None:
    world = Shop(rows_on="n4")
    assert "later writes would remain in rows" in predicted(world, without=["n3"])["files"].reason
    each = scenarios(world.snapshot, ForecastRequest(without=["n3"]), managers(), world.now)
    found = [forecast(world.snapshot, one, list(world.snapshot.services), world.now) for one in each]
    expected = "without n3, app would lose about 60 s of writes, and files would have older data than rows"
    assert summarize_forecasts(found) == summarize_forecasts(found, is_note=True) == expected
    world.run(7)
    world.crash("n3")
    world.run(60)
    home = world.volume("files").home
    to, at = (show_time(seconds_of(each), "", seconds=True) for each in (home.contents_at, home.since))
    said = {"files": f"went back to {to}, but later writes remain in rows (up to {at})"}
    assert world.ahead() == said
    request = MoveServiceRequest(reference="app", node="n4")
    world.commit("api", moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])
    world.run(40)
    assert world.in_use()["files"] == "n4" and world.ahead() == said
    assert not world.ahead(later=MENTIONED_FOR)


def test_status_names_the_volume_that_is_ahead_of_what_a_move_left_behind() -> None:
    world = Shop(files={"copies"})
    move = MoveServiceRequest(reference="app", node="n4")
    world.commit("api", moves.move(world.snapshot, move, world.now, ids=world.new_id)[0])
    world.run(60)
    world.crash("n4")
    world.run(20)
    promote = PromoteVolumeRequest(reference="files", node="n3", own=True)
    world.commit("operator", promotion.promote(world.snapshot, promote, world.now, ids=world.new_id))
    world.run(20)
    assert world.rows_without_file()
    assert "later writes remain in rows" in world.ahead()["files"]


def test_the_advice_of_the_forecast_brings_the_volumes_into_one_set() -> None:
    world = Shop(rows_on="n4", rows={"copies"})

    def advice() -> str:
        world.run(50)
        return predicted(world, without=["n3"])["files"].advice

    assert advice().endswith("swarmctl service move db n3")
    request = MoveServiceRequest(reference="db", node="n3")
    world.commit("api", moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])
    assert advice() == "swarmctl volume update --copies 1 --failover 30s rows"
    world.set_copies("rows", failover=duration(30))
    assert not advice()
