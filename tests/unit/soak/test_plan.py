"""The rounds of the soak."""

from itertools import islice, product

import pytest

from tests.soak import plan
from tests.soak.plan import Action, Kind


def rounds(seed, *mix):
    return list(islice(plan.with_album(seed, plan.rounds(seed, *mix)), 100))


def test_a_seed_fixes_rounds_that_have_all_changes_and_faults():
    assert rounds(1) == rounds(1) != rounds(2)
    assert {operation.change for each in rounds(1) for operation in each.operations} == set(plan.Change)
    assert {fault.kind for each in rounds(1) for fault in each.faults} == set(Kind) - {Kind.NONE}
    assert {each.action for each in rounds(1)[: len(Action)]} == set(Action)


def test_only_a_blackout_hits_all_managers_or_kills_the_steady_host():
    for each, leader, primary in product(rounds(1), plan.MANAGERS, plan.HOSTS):
        hosts = {host: host for host in plan.HOSTS} | dict.fromkeys((plan.LEADER, plan.HOLDER), leader)
        hosts |= dict.fromkeys((plan.PRIMARY, plan.WEB, plan.DATABASE, plan.ALBUM), primary)
        kinds = {fault.target: fault.kind for fault in plan.aimed(each, hosts)}
        assert set(kinds) <= set(plan.HOSTS)
        assert (set(kinds) >= set(plan.MANAGERS)) == (kinds.get(plan.STEADY) in plan.SPARING) == each.is_blackout


def test_options_choose_the_actions_and_faults():
    chosen = rounds(1, *plan.mix([Action.PUSH, Action.REVERT], [Kind.CUT, Kind.TUNNEL], ["revert", "tunnel"]))
    assert {(each.action, fault.kind) for each in chosen for fault in each.faults} == {(Action.PUSH, Kind.CUT)}
    assert not any(each.faults for each in rounds(1, *plan.mix([], [Kind.NONE], [])))
    with pytest.raises(ValueError, match="fire is neither"):
        plan.mix([], [], ["fire"])


def test_gaps_come_alone_and_have_any_length():
    gaps = [each for each in rounds(1, [Action.PUSH], [Kind.GAP, Kind.CUT]) if each.faults[0].kind == Kind.GAP]
    lengths = {each.hold for each in gaps}
    assert {len(each.faults) for each in gaps} == {1}
    assert len(lengths) > 30 and min(lengths) < 1 and max(lengths) > 35


def test_a_lost_or_half_working_host_comes_alone_and_lasts():
    for each in rounds(1):
        if {fault.kind for fault in each.faults} & {Kind.LOST, *plan.HALF_WORKING}:
            assert each.is_lasting
