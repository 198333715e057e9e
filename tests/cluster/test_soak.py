"""A few rounds of `./dev soak --lab`, without its limits on time."""

import math
from pathlib import Path

from tests.soak.limits import UNTIMED
from tests.soak.plan import ALBUM, BLACKOUT, BLOG, LEADER, LEDGER, WEB, Action, Change, Fault, Kind, Operation, Round
from tests.soak.promises import Promise
from tests.soak.run import run

ROUNDS = (
    Round(
        1,
        Action.DROP_COLUMN,
        (Operation(BLOG, Change.CRASH), Operation(LEDGER, Change.MOVE), Operation(ALBUM, Change.BAD_SETTING)),
    ),
    Round(2, Action.PUSH, (Operation(BLOG, Change.DURING_MIGRATION),), (Fault(Kind.KILL_MANAGER, LEADER),), hold=2),
    Round(3, Action.NONE, (Operation(LEDGER, Change.RENAME),), (Fault(Kind.POWER_CUT, WEB),)),
    Round(4, Action.NONE, (Operation(BLOG, Change.GOOD),), BLACKOUT, hold=2),
    Round(5, Action.NONE, (Operation(ALBUM, Change.RESTORE),)),
    Round(6, Action.NONE, (Operation(BLOG, Change.GOOD),), (Fault(Kind.GAP, WEB),), hold=2.5),
)


def test_the_production_example_keeps_its_promises_under_mixed_faults(tmp_path: Path) -> None:
    verdict = run(ROUNDS, math.inf, tmp_path, UNTIMED)
    assert not verdict.violations, f"the evidence is in {tmp_path}"
    assert {each.rule for each in Promise if each not in verdict.untried} >= {1, 2, 3, 4, 5, 6}
