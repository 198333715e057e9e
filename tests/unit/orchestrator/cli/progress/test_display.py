"""The progress of an update in a pipe."""

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.progress import display
from orchestrator.cli.progress.tracker import Tracker
from tests.support.responses import Responses


@pytest.mark.parametrize(("answered", "tables"), [("1", 0), ("12", 2)])
def test_a_table_appears_only_with_new_responses_of_this_update(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], answered: str, tables: int
) -> None:
    monkeypatch.setattr(display, "COMPARE_INTERVAL", 0)
    lines, tracker, responses = display.Lines(), Tracker(), Responses()
    for current in "2211":
        progress = control.ServiceProgress()
        if current == "1":
            progress.summary.service.update_status.state = types.UPDATE_STATE_ROLLBACK_STARTED
        if current in answered:
            responses.add(0, current, current, failed=True)
        for number in "12":
            counted = responses.last(60, 1).revisions.get(number)
            progress.comparison.revisions.add(
                number=int(number), state="current" * (number == current), responses=counted
            )
        tracker.feed(progress)
        lines.show(tracker)
    printed = capsys.readouterr().out
    assert (printed.count("REVISION"), printed.count("rolling back")) == (tables, 1)
