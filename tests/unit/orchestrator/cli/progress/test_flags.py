"""Waiting for a service over the loss of managers, and how the wait looks in a terminal."""

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, cast

import pytest
from swarm.basics.errors import NotFound, SwarmError, Unavailable
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.progress import wait as waiting
from orchestrator.cli.progress.display import task_lines
from orchestrator.cli.progress.tracker import Tracker
from tests.support.cli.responses import progress, service, task


class Away:
    """Managers of which none answers, then one does."""

    def __init__(self, times: int) -> None:
        self.times = times

    def stream(self, *_: Any) -> Iterator[control.ServiceProgress]:
        self.times -= 1
        if self.times >= 0:
            raise Unavailable("no manager is reachable")
        yield progress(3, True)


def test_managers_that_are_all_away_are_waited_for(capsys: pytest.CaptureFixture[str]) -> None:
    waiting.wait(cast(Any, Away(3)), service())
    shown = capsys.readouterr()
    assert shown.err == "no manager is reachable; waiting for one\n"
    assert shown.out.splitlines()[-1] == "verify: Service web converged"


def test_waiting_for_unreachable_managers_stops_and_says_that_the_service_continues() -> None:
    with pytest.raises(
        Unavailable, match="no manager is reachable; service web is in the swarm and continues in the back"
    ):
        waiting.wait(cast(Any, Away(10**9)), service(), quiet=True, timeouts=waiting.Timeouts(outage=0.05))


def test_a_service_that_is_gone_is_called_by_its_name() -> None:
    class Gone:
        def stream(self, *_: Any) -> Iterator[control.ServiceProgress]:
            raise NotFound('service "276f4jne" was not found')

    with pytest.raises(NotFound, match=r"^service web no longer exists"):
        waiting.wait(cast(Any, Gone()), service(), quiet=True, timeouts=waiting.Timeouts(appear=0.0))


def test_bars_fit_the_terminal() -> None:
    tracker = Tracker()
    tracker.feed(progress(0, False, [task(1), task(2, types.TASK_STATE_PREPARING)], desired=2))
    for width in (50, 60, 80, 200):
        lines = [text for text, _ in task_lines(tracker, (width, 24))]
        assert all(len(line) <= width for line in lines)
        assert lines[0].endswith("=>]")
    assert len(task_lines(tracker, (80, 5))) == 2  # one task, and that there is another


@pytest.mark.slow
def test_the_time_to_wait_may_end_where_exceptions_get_lost() -> None:
    class Deaf:
        def stream(self, *_: Any) -> Iterator[control.ServiceProgress]:
            with suppress(BaseException):  # as in a destructor
                time.sleep(60)
            time.sleep(60)
            yield progress(3, True)

    with pytest.raises(SwarmError, match="did not converge"):
        waiting.wait(cast(Any, Deaf()), service(), quiet=True, timeout=0.1)


def test_the_error_of_an_earlier_revision_is_not_repeated() -> None:
    response = progress(0, False, [task(1, types.TASK_STATE_FAILED), task(2, types.TASK_STATE_FAILED)], desired=2)
    response.summary.service.revision_id = "new"
    for each, revision in zip(response.tasks, ("old", "new"), strict=True):
        each.revision_id = each.status.error = revision
    assert Tracker().feed(response) == ["web.2: new"]
