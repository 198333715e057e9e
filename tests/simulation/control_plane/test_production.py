"""The promises hold together, with all features on."""

from itertools import islice

import pytest

from tests.soak import plan
from tests.soak.plan import Action, Kind, Round
from tests.support.simulations.control_plane.judge import ACTIONS, Judge, rounds_of

pytestmark = pytest.mark.slow


def test_each_action_keeps_the_promises_without_faults() -> None:
    judge = Judge(1)
    judge.play(islice(plan.rounds(1, ACTIONS, [Kind.NONE]), len(ACTIONS)))
    assert {each.promise.rule for each in judge.report.trials} == {1, 2, 3, 4, 5, 6}


@pytest.mark.essential
@pytest.mark.parametrize("seed", [*range(12), 20007])  # the last cuts off the database while a rehearsal starts
def test_the_promises_hold_together_under_faults(seed: int) -> None:
    judge = Judge(seed)
    judge.play(rounds_of(seed))
    assert judge.report.trials


def test_the_judge_fails_a_swarm_that_lets_a_database_leave_its_data(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("clones.rehearsals", "requests.deploying"):
        monkeypatch.setattr(f"orchestrator.features.delivery.{module}.describe_data_left_behind", lambda *_, **__: [])
    judge = Judge(1)
    with pytest.raises(AssertionError):
        judge.play([Round(1, Action.RENAME_VOLUME)])
    assert {each.promise.rule for each in judge.report.trials if each.violation} >= {1, 4, 5}
