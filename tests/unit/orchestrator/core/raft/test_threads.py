"""What the tick thread passes to the event loop, and what the event loop looks up of it."""

import threading
from types import SimpleNamespace
from typing import Any

import pytest

from orchestrator.core.raft.configurations import Configurations
from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.mailbox import Mailbox
from tests.support.raft.members import Lab
from tests.support.waiting import until


async def test_a_response_arrives_after_a_callback_that_failed() -> None:
    """A part of the manager raised when it heard of a new leader. A write that was committed at the same moment was answered
    only with the next one, or "may or may not have happened" when its time was up."""
    mail = Mailbox()
    mail.open()

    def fails() -> None:
        raise ValueError("a defect")

    mail.post(fails)
    assert await mail.wait_for_callback(lambda done: done("committed"), 20, "no answer") == "committed"


def test_members_may_come_and_go_while_a_caller_asks_which_are_reachable() -> None:
    """`swarmctl info` failed once in a while as a manager joined: "dictionary changed size during iteration"."""
    answers: dict[MemberNode, float] = {}

    class Moment(float):
        def __ge__(self, other: object) -> bool:
            answers[MemberNode(f"new{len(answers)}")] = 1.0  # the tick thread, between any two steps of this one
            return True

    answers.update({MemberNode("b"): Moment(1), MemberNode("c"): Moment(1)})
    core: Any = SimpleNamespace(
        clock=lambda: 1.0, timings=SimpleNamespace(quorum=0.8), own_id="a", last_response=answers
    )
    assert Configurations.recently_responding_ids(core) == {"a", "b", "c"}


async def test_the_thread_of_a_link_does_not_poll_for_responses(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """This depends on a private constant of gRPC, which a new version may rename."""
    real, timeouts = threading.Condition.wait, []

    def wait(condition: threading.Condition, timeout: float | None = None) -> bool:
        if threading.current_thread().name.startswith("raft-link"):
            timeouts.append(timeout or 0.0)
        return real(condition, timeout)

    monkeypatch.setattr(threading.Condition, "wait", wait)
    await lab.grow(2)
    await until(lambda: any(timeout > 10 for timeout in timeouts))
