"""The statistical rule, on seeded traffic: how often it raises a false alarm, and what it finds."""

import random
from collections.abc import Callable
from dataclasses import astuple
from math import comb

import pytest
from swarm.v1.types_pb2 import Task

from orchestrator.core.controllers.error_rates import ErrorRate, p_value
from orchestrator.core.controllers.judging import ErrorRateCheck, TimeWindows, error_rate_failures
from tests.support.responses import Responses

RUNS = 100
Fails = Callable[[random.Random, float, str], bool]  # takes the time and the task


def alarms(
    fails: Fails,
    *,
    rate: int,
    old: int = 3,
    new: int = 1,
    old_serve: bool = True,
    sticky: bool = False,
    front: str = "",
) -> int:
    """In how many runs a new task fails. The new tasks serve from 0 to 5 s. `rate` is the requests a second."""
    old_ids, new_ids = [f"old{n}" for n in range(old)], [f"new{n}" for n in range(new)]
    trial = ErrorRateCheck(
        "s",
        "new",
        [Task(id=id_) for id_ in new_ids],
        frozenset(),
        5.0,
        old_serve,
        sticky,
        has_share=True,
        front_id=front,
    )
    found = 0
    for seed in range(RUNS):
        rng, responses = random.Random(seed), Responses()
        for second in range(-9, 6):
            for _ in range(rate):
                at = second - rng.random()
                task = rng.choice(old_ids if at < 0 else [*new_ids, *(old_ids if old_serve else ())])
                responses.add(second, front or task, front or task[:3], failed=fails(rng, at, task))
        found += bool(
            error_rate_failures(trial, TimeWindows(*(responses.last(seconds, 5) for seconds in astuple(trial.windows))))
        )
    return found


def by_revision(old: float, new: float) -> Fails:
    return lambda rng, at, task: rng.random() < (new if task.startswith("new") else old)


@pytest.mark.parametrize("rate", [4, 40])
@pytest.mark.parametrize("share", [0.02, 0.3, 0.9])
def test_equal_rates_of_errors_raise_no_alarm(rate: int, share: float) -> None:
    assert alarms(by_revision(share, share), rate=rate, new=3) == 0
    assert alarms(by_revision(share, share), rate=rate, old_serve=False) == 0


@pytest.mark.parametrize("begins", [-2.0, 0.0, 2.5, 4.5])
@pytest.mark.parametrize("share", [0.5, 1.0], ids=["a client hammers a broken path", "the database is down"])
def test_errors_that_hit_both_revisions_raise_no_alarm(begins: float, share: float) -> None:
    assert alarms(lambda rng, at, task: at > begins and rng.random() < share, rate=30, old=1, new=5) == 0


def test_a_sticky_client_that_takes_its_errors_to_a_new_task_raises_no_alarm() -> None:
    def fails(rng: random.Random, at: float, task: str) -> bool:
        return task == ("old0" if at < 0 else "new0") and rng.random() < 0.5

    assert alarms(fails, rate=30, sticky=True) == 0
    assert alarms(fails, rate=30) > 0, "without sticky sessions, no client stays on one task"


def test_errors_while_a_task_warms_up_are_forgiven() -> None:
    assert alarms(lambda rng, at, task: task == "new0" and at < 2, rate=40, old=1) == 0


def test_too_few_requests_are_no_verdict() -> None:
    assert alarms(by_revision(0, 1), rate=2) == 0


@pytest.mark.parametrize(("old", "new", "rate"), [(0.0, 1.0, 15), (0.01, 0.3, 100), (0.5, 1.0, 60)])
def test_a_bad_revision_is_found(old: float, new: float, rate: int) -> None:
    assert alarms(by_revision(old, new), rate=rate) >= 0.95 * RUNS
    assert alarms(by_revision(old, new), rate=rate, old_serve=False) >= 0.95 * RUNS


def test_many_new_tasks_with_few_requests_each_fail_together() -> None:
    assert alarms(by_revision(0, 1), rate=6, new=20, old_serve=False) == RUNS


def test_a_small_increase_is_no_failure_however_certain_it_is() -> None:
    assert p_value(ErrorRate(3000, 100_000), ErrorRate(0, 100_000)) < 1e-100
    assert not ErrorRate(3000, 100_000).exceeds_by_margin(ErrorRate(0, 100_000))


def test_the_chance_is_that_of_the_hypergeometric_distribution() -> None:
    rng = random.Random(1)
    for _ in range(200):
        new, old = (
            ErrorRate(rng.randint(0, requests), requests) for requests in (rng.randint(0, 60), rng.randint(0, 60))
        )
        failed = new.errors + old.errors
        ways = sum(comb(new.requests, n) * comb(old.requests, failed - n) for n in range(new.errors, failed + 1))
        assert p_value(new, old) == pytest.approx(ways / comb(new.requests + old.requests, failed), rel=1e-4)


def test_an_application_behind_nginx_is_judged_by_the_responses_of_nginx() -> None:
    assert alarms(by_revision(0, 1), rate=10, old=1, front="nginx") >= 0.95 * RUNS
    assert alarms(by_revision(0.3, 0.3), rate=10, old=1, front="nginx") == 0
    assert alarms(lambda rng, at, task: -1 < at < 2, rate=10, old_serve=False, front="nginx") == 0


def test_a_few_lucky_requests_do_not_excuse_an_application_behind_nginx() -> None:
    assert alarms(lambda rng, at, task: 0 < at < 3, rate=8, old=1, front="nginx") == RUNS
