"""Each check of the soak passes what the manual allows, and fails the rest."""

from dataclasses import replace

import pytest

from tests.soak import judging
from tests.soak.facts import Ack, Container, Exit, Migration, Problem, Process, Release, Usage, View
from tests.soak.plan import Change, Operation

WEB, WORKER, WRITER = Container("web", "v1", "m1"), Container("worker", "v1", "m2"), Container("writer", "v2", "w1")
ALBUM = Container("album", "v1", "w2")
CONVERGED = View(
    [], [Release("blog", 1, "current")], ["ledger_books"], [ALBUM, WEB, WEB, WORKER, WRITER], [], frozenset({7})
)


def assert_finds(violations, words):
    """Exactly one violation with these words; without words, none."""
    found = list(violations)
    assert [words in each for each in found] == ([True] if words else []), found


@pytest.mark.parametrize(
    ("number", "outcome", "words"),
    [
        (1, "current", ""),
        (1, "served", ""),
        (1, "rolled back", "good release 1 of blog did not serve"),
        (1, "failed", "good release 1 of blog did not serve"),
        (1, "superseded", "good release 1 of blog did not serve"),
        (2, "rolled back", ""),
        (2, "current", "bad release 2 of blog was not rolled back"),
        (2, "failed", "bad release 2 of blog was not rolled back"),
        (3, "superseded", ""),
        (3, "rolled back", "good release 3 of blog did not serve"),
    ],
)
def test_good_releases_serve_and_bad_ones_are_rolled_back(number, outcome, words):
    found = judging.releases([Release("blog", number, outcome)], {("blog", 2), ("ledger", 1)}, {("blog", 3)})
    assert_finds(found, words)


def test_no_bad_version_answers():
    assert_finds(judging.responses({"v1", "v3"}, {"v2"}), "")
    assert_finds(judging.responses({"v1", "v2"}, {"v2"}), "bad version v2")


@pytest.mark.parametrize(
    ("change", "ended", "words"),
    [
        (Change.GOOD, Exit(0), ""),
        (Change.GOOD, Exit(5, "Error: no manager is reachable"), ""),
        (Change.CRASH, Exit(7), ""),
        (Change.CRASH, Exit(0), "exited with 0"),
        (Change.GOOD, Exit(None), "did not end"),
        (Change.GOOD, Exit(1, "Traceback (most recent call last):"), "traceback"),
    ],
)
def test_clients_end_and_do_not_praise_a_bad_release(change, ended, words):
    assert_finds(judging.client(Operation("blog", change), ended), words)


@pytest.mark.parametrize(
    ("difference", "words"),
    [
        ({}, ""),
        ({"unready": ["w2"]}, "w2 is not ready"),
        ({"releases": [Release("blog", 2, "updating")]}, "release 2 of blog is updating"),
        ({"releases": [Release("blog", 2, "pending")]}, "release 2 of blog is pending"),
        ({"clones": ["rehearsal 3"]}, "rehearsal 3 is still there"),
        ({"silent": ["blog at m2"]}, "no response from blog at m2"),
        ({"containers": [WEB, WORKER, WRITER]}, "these containers run"),
        ({"containers": [WEB, WEB, WEB, WORKER, WRITER]}, "these containers run"),
        ({"services": ["ledger_books", "ledger_journal"]}, "the services of ledger"),
        ({"copied": frozenset({6})}, "no recent copy"),
        ({"copied": frozenset()}, "no recent copy"),
    ],
)
def test_what_has_not_converged(difference, words):
    assert_finds(judging.unsettled(replace(CONVERGED, **difference), recent_write=7), words)


def test_writers_may_only_follow_each_other():
    successor = Container("writer", "v3", "w2")
    assert_finds(judging.writers([(WEB, WEB, WRITER), (), (successor,)]), "")
    assert_finds(judging.writers([(WRITER, successor)]), "writer v2 on w1, writer v3 on w2")
    assert_finds(judging.writers([(WRITER, WRITER)]), "two writers")


@pytest.mark.parametrize(
    ("stored", "copied", "outages", "words"),
    [
        ({1, 2, 3, 4, 5}, {1}, {}, ""),  # a write may be stored without its acknowledgement
        ({1, 4}, {1}, {"w1": 40}, ""),
        ({1, 4}, {1}, {}, "without a failover"),
        ({1, 4}, {1}, {"w1": 10, "w2": 40}, "without a failover"),
        ({1, 2, 3}, {1}, {"w1": 40, "w2": 40}, "without a failover"),
        ({1, 3, 4}, {1}, {"w1": 40}, "later ones are stored"),
        ({1, 4}, {1, 2}, {"w1": 40}, "a copy had"),
    ],
)
def test_only_a_failover_loses_writes_and_only_those_after_the_copy(stored, copied, outages, words):
    acks = [Ack(1, "w1"), Ack(2, "w1"), Ack(3, "w1"), Ack(4, "w2")]
    assert_finds(judging.writes(acks, stored, copied, outages, primary="w2"), words)


def test_a_failover_counts_before_the_new_writer_has_acknowledged_anything():
    assert_finds(judging.writes([Ack(1, "w1"), Ack(2, "w1")], {1}, {1}, {"w1": 40}, primary="w2"), "")


def test_a_migration_ends_unless_its_node_is_hit():
    began = Migration("v1", "w1", has_ended=False)
    assert_finds(judging.migrations([began, Migration("v1", "w1", has_ended=True)], hit=[]), "")
    assert_finds(judging.migrations([began], hit=["w1"]), "")
    assert_finds(judging.migrations([began, Migration("v2", "w1", has_ended=True)], hit=["w2"]), "stopped halfway")


def test_status_must_name_the_service_that_clients_cannot_reach():
    problems = [Problem("node", "w1", "down"), Problem("service", "blog_worker", "down")]
    assert_finds(judging.unreported([], []), "")
    assert_finds(judging.unreported(["blog"], problems), "cannot reach blog_web")
    assert_finds(judging.unreported(["ledger"], [Problem("volume", "ledger_data", "lost")]), "cannot reach ledger")
    assert_finds(judging.unreported(["ledger"], [Problem("service", "ledger_journal", "waits-for-data")]), "")


def test_only_failovers_leave_earlier_volumes():
    kept = {"w1": ["data.before-1"], "w2": []}
    assert_finds(judging.duplicates(kept, {"w1": 1}), "")
    assert_finds(judging.duplicates(kept, {"w2": 1}), "w1 keeps more earlier volumes")


def sample(*, pid=1, memory=60, descriptors=30, disk=5, images=3, builds=0):
    process = Process("swarmd of m1", pid)
    return Usage({process: memory}, {process: descriptors}, {"m1": disk}, {"m1": images}, builds)


@pytest.mark.parametrize(
    ("later", "words"),
    [
        ([], ""),
        ([sample(memory=110)] * 3, "swarmd of m1 (pid 1) has grown"),
        ([sample(memory=110), sample(), sample(memory=110)], ""),
        ([sample(pid=2, memory=110)] * 6, ""),
        ([sample(descriptors=80)] * 3, "descriptors"),
        ([sample(disk=40)] * 3, "the disk of m1"),
        ([sample(images=40, builds=100)], ""),
        ([sample(images=40, builds=10)], "the images of m1"),
    ],
)
def test_lasting_growth_of_one_process_or_disk_counts(later, words):
    assert_finds(judging.growth([sample()] * 3 + later), words)


def test_most_faults_must_hit_a_running_operation():
    assert_finds(judging.overlap(5, 10), "")
    assert_finds(judging.overlap(4, 10), "only 4 of 10")
