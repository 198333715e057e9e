"""Each of the judge's rules can hold, can fail, and knows when it was not tried."""

import math
import re

import pytest

from tests.soak import advice, promises, rules
from tests.soak.facts import Advised, Effect, Exit, Probe, Problem, Push, Reading, Span, Write
from tests.soak.limits import Limits
from tests.soak.promises import Promise, Trial
from tests.support.releases import ROOT

HELD, UNTRIED = "", None
DOWN, UNSTABLE = Problem("node", "w1", "down"), Problem("node", "w1", "unstable")
NO_RESPONSE = Problem("command", "status", "no-response")


def probes(failed=0, then=10):
    """One a second. The failures begin at second 10."""
    errors = [""] * 10 + ["status 503"] * failed + [""] * then
    return [Probe(second, second + 1, error) for second, error in enumerate(errors)]


def assert_verdict(trials, words):
    found = [each.violation for each in trials]
    if words:
        assert len(found) == 1 and words in found[0], found
    else:
        assert found == ([] if words is UNTRIED else [HELD])


@pytest.mark.parametrize(
    ("stored", "announced", "words"),
    [
        ("abcd", None, HELD),
        ("ac", None, "1 confirmed orders are lost"),
        ("ac", Span(15, 25), HELD),
        ("c", Span(15, 25), "(a to a)"),
        ("a", Span(15, 25), "(c to c)"),
    ],
)
def test_1_only_announced_writes_may_be_missing(stored, announced, words):
    confirmed = [Write("a", Span(10, 11)), Write("b", Span(20, 21)), Write("c", Span(30, 31))]
    assert_verdict(rules.writes(Promise.WRITES, "orders", confirmed, set(stored), announced), words)


def test_1_is_not_tried_without_writes():
    assert_verdict(rules.writes(Promise.WRITES, "orders", [], set(), None), UNTRIED)


@pytest.mark.parametrize(("stored", "words"), [("a", HELD), ("", "have []"), ("ab", "not only a")])
def test_1_a_restore_brings_the_moment_of_the_backup(stored, words):
    assert_verdict(rules.restored("orders", set(stored), "a", "b"), words)


@pytest.mark.parametrize(
    ("lacking", "was_replaced", "words"),
    [([], True, HELD), ([], False, UNTRIED), (["cover-7"], False, "such as cover-7")],
)
def test_1_each_row_has_its_file(lacking, was_replaced, words):
    assert_verdict(rules.together(lacking, was_replaced=was_replaced), words)


@pytest.mark.parametrize(("serving", "words"), [("1", HELD), ("2", "on 2 instead"), ("12", "on 1, 2"), ("", "nothing")])
def test_2_only_the_newest_good_request_serves(serving, words):
    assert_verdict(rules.settled("shop", "1", set(serving)), words)


@pytest.mark.parametrize(
    ("failed", "said", "words"),
    [
        (60, {20: [], 50: [DOWN], 75: []}, HELD),
        (60, {20: [DOWN], 50: []}, "failed for 40 s"),
        (60, {50: [UNSTABLE]}, "failed for 40 s"),
        (60, {45: [NO_RESPONSE], 50: [], 55: [DOWN]}, "failed for 40 s"),
        (60, {}, UNTRIED),
        (20, {20: [], 50: []}, UNTRIED),
    ],
)
def test_3_status_is_not_healthy_after_30_s_of_failures(failed, said, words):
    readings = [Reading(Span(second, second + 1), problems) for second, problems in said.items()]
    assert_verdict(rules.noticed({"pages": probes(failed)}, readings), words)


def test_3_status_may_be_healthy_while_the_last_request_of_an_outage_times_out():
    own = [*probes(60, then=0), Probe(70, 75, "timed out"), Probe(75, 76, "")]
    readings = [Reading(Span(50, 51), [DOWN]), Reading(Span(72, 73), [])]
    assert_verdict(rules.noticed({"pages": own}, readings), HELD)


@pytest.mark.parametrize(
    ("problem", "words"),
    [
        (UNSTABLE, HELD),
        (DOWN, "node w1"),
        (Problem("service", "blog_web", "rolled-back"), HELD),
        (Problem("service", "blog_web", "down"), "service blog_web"),
        (Problem("service", "ledger_books", "rolled-back"), "service ledger_books"),
    ],
)
def test_3_status_keeps_no_problem_that_has_ended(problem, words):
    assert_verdict(rules.forgotten(rules.ended([problem], rolled_back=["blog"])), words)


@pytest.mark.parametrize(
    ("push", "words"),
    [
        (Push("served", was_rehearsed=True, was_released=True), HELD),
        (Push("served", was_released=True), "without a rehearsal"),
        (Push("failed", "no space", was_rehearsed=True), "was stopped: no space"),
        (Push("failed", was_rehearsed=True, flaw="lose-page"), HELD),
        (Push("rolled-back", was_rehearsed=True, was_released=True, flaw="lose-page"), "reached production"),
        (Push("failed", was_rehearsed=True, flaw="lose-page", was_disturbed=True), UNTRIED),
        (Push("failed", "the build failed", flaw="lose-page"), UNTRIED),
    ],
)
def test_4_a_rehearsal_stops_exactly_the_bad_releases(push, words):
    assert_verdict(rules.rehearsed(push), words)


@pytest.mark.parametrize(
    ("own", "task", "words"),
    [
        (probes(), "a", HELD),
        (probes(1), "a", "1 requests for pages"),
        (probes(), "b", "the task a"),
        ([], "a", UNTRIED),
    ],
)
def test_5_a_clone_costs_neither_a_request_nor_a_task(own, task, words):
    assert_verdict(rules.unharmed({"pages": own}, {"a"}, {task}), words)


@pytest.mark.parametrize(("own", "words"), [(probes(), HELD), (probes(2), "failed 2 requests"), ([], UNTRIED)])
def test_6_a_release_fails_no_request(own, words):
    assert_verdict(rules.seamless({"pages": own}), words)


@pytest.mark.parametrize(
    ("own", "limit", "words"),
    [
        (probes(60), 60, HELD),
        (probes(61), 60, "orders failed for 61 s"),
        (probes(61), math.inf, HELD),
        (probes(20, then=1), math.inf, "orders did not return"),
    ],
)
def test_6_an_outage_ends_by_itself_and_in_time(own, limit, words):
    assert_verdict(rules.survived(Promise.STATEFUL, "cut m1", {"pages": probes(), "orders": own}, limit), words)


@pytest.mark.parametrize(
    ("outcome", "own", "words"),
    [
        ("unaffected", probes(5), HELD),
        ("unaffected", probes(40), "failed for 40 s"),
        ("loses-data", probes(40), HELD),
        ("returns", probes(90), "failed for 90 s"),
        ("returns", probes(0), "failed for 0 s"),
        ("returns", probes(40, then=0), "did not return"),
        ("needs-person", probes(40, then=0), HELD),
        ("needs-person", probes(40), "failed for 40 s"),
        ("unknown", probes(40), UNTRIED),
    ],
)
def test_6_an_outage_is_as_forecast(outcome, own, words):
    assert_verdict(rules.foreseen(Effect("shop.test", outcome, 30), own, margin=15), words)


@pytest.mark.parametrize(
    ("code", "remains", "failed", "words"),
    [
        (0, False, 1, HELD),
        (4, True, 0, "ended with 4"),
        (0, True, 0, "did not end"),
        (0, False, 59, "interrupted orders"),
    ],
)
def test_7_advice_helps_and_does_no_harm(code, remains, failed, words):
    advised = Advised(DOWN, "swarmctl node rm w1", Exit(code), remains)
    assert_verdict(rules.helped(advised, {"orders": probes(failed)}), words)


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("start swarmd there. If the host is lost: swarmctl node rm --force w1", "node rm --force w1"),
        ("read `swarmctl service logs a`, or roll back: swarmctl service rollback a. Then wait", "service rollback a"),
        ("swarmctl service move a.1 NODE (takes the volume along)", "service move a.1 m3"),
        ("swarmctl volume restore data < ARCHIVE", ""),
        ("correct it with `swarmctl service update`", ""),
        ("swarmctl login docker.io", ""),
        ("wait. To accept the downtime: swarmctl service update --force a", ""),
    ],
)
def test_7_the_first_complete_command_of_the_advice_is_run(text, command):
    assert advice.command_in(text, "m3") == command


def test_7_a_lost_host_is_replaced_if_there_is_a_spare_one():
    text = "If the host is lost: swarmctl node replace w1 HOST; or: swarmctl node rm --force w1"
    assert advice.command_in(text, "m3", "w6") == "node replace w1 w6 --yes"
    assert advice.command_in(text, "m3") == "node rm --force w1"


def test_the_table_has_the_worst_figure_and_passes_nothing_untried():
    promised = [Promise.NEWEST, Promise.STATEFUL, Promise.ADVICE]
    trials = [Trial(Promise.NEWEST), Trial(Promise.STATEFUL, "too long", 71.2), Trial(Promise.STATEFUL, "", 40)]
    assert list(promises.table(promised, trials)) == [
        "RULE  PROMISE                                 TRIED  WORST       RESULT",
        "2     The newest good version serves          1      -           held",
        "6     A site with data survives a host        2      71 s        1 FAILED",
        "7     The advice of status helps              0      -           not tried",
    ]
    assert promises.untried(promised, trials) == [Promise.ADVICE]


@pytest.mark.parametrize(
    ("gap", "site", "has_restarted", "words"),
    [
        (5, probes(10), False, HELD),
        (5, probes(11), False, "a gap of 5 s: pages paused for 12 s, and a bare server for 6 s"),
        (5, [Probe(0, 12), *probes()[12:]], False, "paused for 12 s"),
        (5, probes(5), True, "the database restarted"),
        (5, probes(5, then=0), False, "pages did not return"),
        (25, probes(55), True, HELD),
        (25, probes(65), True, "paused for 66 s"),
        (70, probes(72), True, HELD),
    ],
)
def test_a_gap_is_compared_with_doing_nothing(gap, site, has_restarted, words):
    trials = rules.bridged(gap, probes(gap), {"pages": site}, has_restarted=has_restarted, margin=5, failover=60)
    assert_verdict(trials, words)


def test_the_manual_promises_the_rows_of_the_table_with_their_limits():
    section = (
        (ROOT / "docs/reference/promises.md").read_text().partition("## What it promises")[2].partition("\n## ")[0]
    )
    rows = [line for line in section.splitlines() if line.startswith("|")][2:]
    assert [row.split("|")[1].strip() for row in rows] == [each.words for each in Promise]
    seconds = {
        promise: list(map(int, found))
        for promise, row in zip(Promise, rows, strict=True)
        if (found := re.findall(r"(\d+) s\b", row))
    }
    assert seconds == {
        Promise.NOTICES: [Limits.notice],
        Promise.STATELESS: [Limits.stateless],
        Promise.STATEFUL: [Limits.stateful],
        Promise.HALF_WORKING: [Limits.stateful, Limits.leaders_disk],
        Promise.GAPS: [rules.SHORT_GAP, Limits.beyond_gap],
        Promise.PLANNED: [Limits.stateful],
    }
