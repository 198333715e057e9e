"""What one agent is sent, in which order, and that a slow one costs little."""

import asyncio

from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.sessions import outbox as module
from orchestrator.core.dispatcher.sessions.outbox import Outbox
from tests.support.waiting import idle


def peer(node_id: str, name: str = "") -> bytes:
    return wire.change_fragment(dispatcher.AssignedObject(peer=dispatcher.NodePeer(node_id=node_id, name=name)))


def made(*, enqueue=lambda outbox, urgent: None) -> Outbox:
    return Outbox(dispatcher.SessionStart(session_id="s1"), lambda: (1, 10, [peer("whole")]), enqueue)


def said(outbox: Outbox) -> list[dispatcher.ManagerMessage]:
    return [dispatcher.ManagerMessage.FromString(data) for data in outbox.take_messages()]


def kinds(messages: list[dispatcher.ManagerMessage]) -> list[str | None]:
    return [message.WhichOneof("message") for message in messages]


def test_the_start_comes_first_and_then_the_whole_mirror() -> None:
    outbox = made()
    outbox.queue_watermark(5)
    outbox.queue_status_ack(3)
    messages = said(outbox)
    assert kinds(messages) == ["start", "assignments", "status_ack", "watermark"]
    assert messages[1].assignments.complete
    assert said(outbox) == []


def test_watermarks_are_sent_only_until_one_covers_all_changes() -> None:
    def sent(index: int) -> bool:
        outbox.queue_watermark(index)
        return "watermark" in kinds(said(outbox))

    outbox = made()
    said(outbox)  # the mirror of index 10
    assert [sent(index) for index in (9, 10, 11)] == [True, True, False]
    outbox.queue_assignments(1, 13, {wire.peer_key("n1"): peer("n1")})
    assert [sent(index) for index in (12, 14, 15)] == [True, True, False]
    outbox.resend_all_assignments()
    assert [sent(index) for index in (9, 15, 16)] == [True, True, False]


def test_changes_that_come_before_the_mirror_was_sent_are_part_of_it() -> None:
    outbox = made()
    outbox.queue_assignments(1, 8, {wire.peer_key("n1"): peer("n1")})
    assert kinds(said(outbox)) == ["start", "assignments"]


def test_of_changes_and_numbers_the_newest_are_sent_once() -> None:
    outbox = made()
    said(outbox)
    outbox.queue_assignments(1, 11, {wire.peer_key("n1"): peer("n1", "old"), wire.peer_key("n2"): peer("n2")})
    outbox.queue_assignments(
        1, 12, {wire.peer_key("n1"): peer("n1", "new"), wire.peer_key("n2"): wire.removal_fragment(wire.peer_key("n2"))}
    )
    for number in (4, 9, 7):
        outbox.queue_status_ack(number)
        outbox.queue_watermark(number)
    assignments, watermark = said(outbox)
    assert assignments.assignments.index == 12
    assert [change.peer.name for change in assignments.assignments.changes] == ["new"]
    assert [removal.key for removal in assignments.assignments.removals] == ["n2"]
    assert (assignments.assignments.status_ack, watermark.watermark.index) == (9, 9)


def test_an_agent_that_does_not_read_gets_its_whole_mirror_instead() -> None:
    outbox = made()
    said(outbox)
    large = peer("n1", "x" * (module.LIMIT_BYTES // 3))
    for index in range(11, 15):
        outbox.queue_assignments(1, index, {wire.peer_key(f"n{index}"): large})
    (message,) = said(outbox)
    assert message.assignments.complete
    assert [change.peer.node_id for change in message.assignments.changes] == ["whole"]


def test_the_end_comes_at_once_and_last() -> None:
    outbox = made()
    said(outbox)
    outbox.queue_assignments(1, 11, {wire.peer_key("n1"): peer("n1")})
    outbox.end_session(dispatcher.SESSION_END_REASON_NO_LEADER, "first")
    outbox.end_session(dispatcher.SESSION_END_REASON_REMOVED, "second")
    (message,) = said(outbox)
    assert (message.end.reason, message.end.message) == (dispatcher.SESSION_END_REASON_NO_LEADER, "first")


async def test_only_the_start_and_the_end_bypass_the_send_queue() -> None:
    queued = []
    outbox = made(enqueue=lambda _, urgent: queued.append(urgent))
    assert len(await outbox.next_messages()) == 2
    sending = asyncio.create_task(outbox.next_messages())
    outbox.queue_assignments(1, 11, {wire.peer_key("n1"): peer("n1")}, urgent=False)
    outbox.queue_status_ack(7, urgent=False)
    outbox.queue_watermark(11, urgent=False)
    outbox.queue_leases(dispatcher.Leases(request=1))
    outbox.queue_settings(dispatcher.SessionSettings())
    await idle()
    assert (queued, sending.done()) == ([False, False, False, True, True], False)
    outbox.allow_sending()
    sent = [dispatcher.ManagerMessage.FromString(data) for data in await sending]
    assert kinds(sent) == ["settings", "leases", "assignments", "watermark"]
    outbox.end_session(dispatcher.SESSION_END_REASON_REMOVED, "")
    assert len(await outbox.next_messages()) == 1


def test_assignments_carry_the_acknowledgement() -> None:
    outbox = made()
    said(outbox)
    outbox.queue_assignments(1, 11, {wire.peer_key("n1"): peer("n1")}, same_endpoints=True)
    outbox.queue_status_ack(7)
    (message,) = said(outbox)
    assert message.assignments.status_ack == 7 and message.assignments.same_endpoints


def test_a_set_with_any_changed_endpoint_needs_a_network_ack() -> None:
    outbox = made()
    said(outbox)
    for index in (11, 12):
        outbox.queue_assignments(1, index, {wire.peer_key("n1"): peer("n1")}, same_endpoints=index == 12)
    assert not said(outbox)[0].assignments.same_endpoints


async def test_after_the_end_there_is_nothing_more() -> None:
    outbox = made()
    outbox.end_session(dispatcher.SESSION_END_REASON_REMOVED, "")
    assert len(await outbox.next_messages()) == 1
    assert await outbox.next_messages() == []


def test_settings_before_the_start_are_part_of_it() -> None:
    outbox = made()
    outbox.queue_settings(dispatcher.SessionSettings(default_registry="r"))
    assert said(outbox)[0].start.settings.default_registry == "r"
    outbox.queue_settings(dispatcher.SessionSettings(default_registry="q"))
    assert said(outbox)[0].settings.default_registry == "q"
