"""Runs the simulation of the whole swarm. It gets a process of its own, because it replaces the clock and the sockets."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.simulations.swarm.defects import DEFECTS
from tests.support.simulations.swarm.overlaps.kept_seeds import KEPT_SEEDS

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SEARCHED_SEEDS = 100  # for each defect
MAX_LOSSES = 1000  # more than twice the commits of a release


def simulation(*arguments):
    command = [sys.executable, "-m", "tests.simulation.swarm", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def assert_passes(*arguments):
    done = simulation(*arguments)
    assert done.returncode == 0, done.stdout


@pytest.mark.essential
@pytest.mark.parametrize("seed", range(10))
def test_a_random_history_keeps_the_rules(seed):
    assert_passes(seed)


@pytest.mark.parametrize("play", ["good-release", "bad-release"])
def test_a_release_ends_the_same_wherever_the_leader_is_lost(play):
    assert_passes("--play", play, "--exit-first", 0, MAX_LOSSES)


def test_a_restore_ends_the_same_wherever_the_leader_is_lost():
    assert_passes("--play", "restore", "--exit-first", 0, MAX_LOSSES)


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.essential), *range(1, 10)])
def test_rows_keep_their_files_through_faults_in_backups_and_restores(seed):
    assert_passes("--play", "data", seed)


def test_a_failed_restore_changes_nothing_or_says_how_to_finish_it():
    assert_passes("--play", "failing-restores", 0)


def test_a_complete_set_follows_each_partial_one():
    assert_passes("--play", "partial-sets", 0)


def test_a_move_loses_no_upload_wherever_the_leader_is_lost():
    assert_passes("--play", "move", "--exit-first", 0, MAX_LOSSES)


@pytest.mark.parametrize("first_seed", [8, 17])  # when this was written, these had failovers, advice and a split set
def test_a_copy_set_keeps_rows_and_files_together_through_moves_and_failovers(first_seed):
    assert_passes("--play", "failover", first_seed, 4)


def test_short_gaps_cost_no_more_than_they_last():
    assert_passes("--play", "short-gaps", 0, 4)


def test_two_holders_of_a_lease_never_overlap_in_gaps_and_elections():
    assert_passes("--play", "any-gaps", 0, 4)


@pytest.mark.parametrize("seed", range(8))
def test_a_clock_step_costs_no_more_than_without_it(seed):
    assert_passes("--play", "clocks", seed)


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.essential), *range(1, 10), *KEPT_SEEDS])
def test_exit_codes_and_status_are_true_while_two_operators_overlap(seed):
    assert_passes("--play", "operators", seed)


def test_nothing_grows_in_a_long_run():
    assert_passes("--play", "long", 0)


@pytest.mark.parametrize("name", DEFECTS)
def test_random_histories_find_a_fault_that_is_put_back(name):
    defect = DEFECTS[name]
    found = simulation("--defect", name, "--exit-first", defect.first_seed, SEARCHED_SEEDS)
    assert f"failed: {defect.rule}: " in found.stdout, found.stdout


def test_the_printed_command_replays_a_failure():
    name = "secret-of-update-is-removed"
    found = simulation("--defect", name, "--exit-first", DEFECTS[name].first_seed - 1, SEARCHED_SEEDS).stdout
    arguments = shlex.split(re.search(r"To replay it: \S+ -m \S+ (.*)", found)[1])
    story = re.compile(r"^ *\d+:\d\d\.\d .*", re.MULTILINE)
    assert story.findall(found)
    assert story.findall(simulation(*arguments).stdout) == story.findall(found)
