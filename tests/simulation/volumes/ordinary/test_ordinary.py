"""Random histories of ordinary commands. Planted defects show that the ledger notices a loss on each kind of storage."""

import re

import pytest
from swarm.basics.errors import SwarmError

from tests.support.simulations.volumes.ordinary.defects import DEFECTS, planted
from tests.support.simulations.volumes.ordinary.history import play
from tests.support.simulations.volumes.ordinary.programs import STACKS

SEARCHED_SEEDS = 100  # for each defect


@pytest.mark.parametrize("seed", range(6 * len(STACKS)))
def test_no_ordinary_command_loses_data(seed: int) -> None:
    assert play(seed).start_count


@pytest.mark.slow
def test_a_history_of_each_main_kind_of_storage_loses_nothing() -> None:
    assert all(
        play(1, stack).start_count
        for stack in ("anonymous", "directory", "uploads", "nfs-volume", "failover", "no-data")
    )


@pytest.mark.slow
def test_the_last_replica_of_a_database_finds_the_volume_that_no_other_replica_has_taken() -> None:
    story = "\n".join(play(13500134).story)
    assert "scale to 1 s_mongo3" in story and "mongo:4) starts on n4" in story


@pytest.mark.slow
def test_what_an_unfinished_move_has_sent_does_not_let_the_last_node_with_a_volume_go() -> None:
    assert re.search(r"node rm n3\n.*refused: .*s_notebook-home", "\n".join(play(13600117).story))


@pytest.mark.slow
def test_a_successor_that_never_took_over_does_not_move_its_slot_by_a_late_write() -> None:
    assert re.search(
        r"node drain n2\n.*wiki.1 .* starts on n4\n.*wiki.1 .* ends on n4", "\n".join(play(13600242).story)
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", [13600379, 13800050])
def test_a_renamed_database_stops_first_whatever_its_directory_is_called(seed: int) -> None:
    assert re.search(r"s_maria\.\d .* starts(.|\n)*s_maria\d\.1 .* starts", "\n".join(play(seed).story))


@pytest.mark.slow
def test_a_drain_ends_if_a_host_has_joined_again_with_the_volume_of_a_removed_service() -> None:
    assert re.search(r"n2 joins again(.|\n)*node drain n6\n", "\n".join(play(13700007).story))


@pytest.mark.slow
def test_a_database_that_is_scaled_up_again_waits_for_its_stopping_task() -> None:
    assert re.search(
        r"scale to 0(.|\n)*s_maria.1 .* ends on n2 *\n.*s_maria.1 .* starts", "\n".join(play(13700015).story)
    )


@pytest.mark.slow
def test_a_drain_ends_while_the_tasks_of_a_removed_service_still_stop() -> None:
    assert re.search(r"service rm s_redis\n.*node drain n4\n", "\n".join(play(13900001).story))


@pytest.mark.slow
def test_a_replica_of_a_database_prefers_a_volume_with_files_to_an_empty_one() -> None:
    assert re.search(
        r"create --replicas 2 s_gallery(.|\n)*s_gallery.2 .* starts on n3", "\n".join(play(13900246).story)
    )


@pytest.mark.slow
def test_a_seed_replays() -> None:
    assert play(3).story == play(3).story


@pytest.mark.slow
@pytest.mark.parametrize("defect", DEFECTS)
def test_the_simulation_notices_a_planted_defect(defect: str) -> None:
    """A defect may also show in other ways, and each change of the product gives a seed another history."""
    _, stack, noticed = DEFECTS[defect]
    with planted(defect):
        assert any(re.search(noticed, failure_of(seed, stack)) for seed in range(SEARCHED_SEEDS))


def failure_of(seed: int, stack: str) -> str:
    try:
        play(seed, stack)
    except (AssertionError, SwarmError) as error:
        return str(error)
    return ""
