"""What the tick thread passes to the event loop, and what the event loop looks up of it."""

from types import SimpleNamespace
from typing import Any

from orchestrator.core.raft.configurations import Configurations
from orchestrator.core.raft.engine import MemberNode
from orchestrator.core.raft.mailbox import Mailbox


async def test_a_response_arrives_after_a_callback_that_failed() -> None:
    """A part of the manager raised when it heard of a new leader. A write that was committed at the same moment was answered
    only with the next one, or "may or may not have happened" when its time was up."""
    mail = Mailbox()
    mail.open()

    def fails() -> None:
        raise ValueError("a defect")

    mail.post(fails)
    assert await mail.call(lambda done: done("committed"), 20, "no answer") == "committed"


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
    assert Configurations.reachable(core) == {"a", "b", "c"}
