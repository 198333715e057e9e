"""The rounds of the soak."""

from __future__ import annotations

from itertools import islice, product

from tests.soak import plan


def rounds(seed):
    return list(islice(plan.rounds(seed), 100))


def test_a_seed_fixes_rounds_that_have_all_changes_and_faults():
    assert rounds(1) == rounds(1) != rounds(2)
    assert {operation.change for each in rounds(1) for operation in each.operations} == set(plan.Change)
    assert {fault.kind for each in rounds(1) for fault in each.faults} == set(plan.Kind)


def test_only_a_blackout_hits_all_managers_or_kills_the_steady_host():
    for each, leader, primary in product(rounds(1), plan.MANAGERS, plan.HOSTS):
        kinds = {fault.target: fault.kind for fault in plan.aimed(each, leader, primary)}
        assert set(kinds) <= set(plan.HOSTS)
        assert (set(kinds) >= set(plan.MANAGERS)) == (kinds.get(plan.STEADY) in plan.SPARING) == each.is_blackout
