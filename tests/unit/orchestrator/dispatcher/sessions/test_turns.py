"""During a large deployment, sessions get few and large messages. Urgent news do not wait."""

import asyncio

import pytest
from swarm.rpc.cancellation import cancelled
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.dispatcher.assignments import wire
from orchestrator.dispatcher.sessions import turns
from orchestrator.dispatcher.sessions.outbox import Outbox
from tests.unit.orchestrator.dispatcher.sessions.test_outbox import kinds, peer, said


def started(*, terse=True):
    outbox = Outbox(dispatcher.SessionStart(), lambda: (1, 1, []), terse=terse)
    said(outbox)
    return outbox


def tell(outbox, index, *, same_endpoints=True):
    outbox.add(1, index, {wire.peer_key(f"n{index}"): peer(f"n{index}")}, same_endpoints=same_endpoints)


async def test_all_get_their_turn_although_news_keep_coming(monkeypatch):
    now, sleep = 0.0, asyncio.sleep
    line, outboxes = turns.Turns(lambda: now), [started() for _ in range(3000)]

    async def deploy_meanwhile(seconds):
        nonlocal now
        await sleep(0)
        if seconds > 0:
            now += seconds
            line.line_up(outboxes, more_follows=True)

    async def sent_at(outbox):
        await outbox.next()
        return now

    monkeypatch.setattr(asyncio, "sleep", deploy_meanwhile)
    line.line_up(outboxes, more_follows=True)
    for outbox in outboxes:
        tell(outbox, 2)
    tell(outboxes[-1], 3, same_endpoints=False)
    outboxes[-2].leases(dispatcher.Leases(request=1))
    sending = asyncio.gather(*map(sent_at, outboxes))
    running = asyncio.create_task(line.run())
    times = await asyncio.wait_for(sending, 60)
    await cancelled(running)
    assert times[-2:] == [0, 0]
    assert sum(at < 1 for at in times) < 150
    assert max(times) == pytest.approx(turns.LONGEST_WAIT, abs=0.2)


def test_assignments_carry_the_acknowledgement_unless_the_agent_is_older():
    new, old = started(), started(terse=False)
    for outbox in (new, old):
        tell(outbox, 2)
        outbox.acknowledge(7)
    (message,) = said(new)
    assert message.assignments.status_ack == 7 and message.assignments.same_endpoints
    assert kinds(said(old)) == ["assignments", "status_ack"]


def test_a_set_with_any_changed_endpoint_wants_an_answer():
    outbox = started()
    tell(outbox, 2, same_endpoints=False)
    tell(outbox, 3)
    assert not said(outbox)[0].assignments.same_endpoints


async def test_a_new_endpoint_does_not_wait_behind_tasks():
    outbox = started()
    outbox.defer()
    tell(outbox, 2)
    outbox.add(1, 3, {wire.peer_key("n3"): peer("n3")}, may_wait=True)
    assert await asyncio.wait_for(outbox.next(), 10)


async def test_many_sessions_pass_the_turnstile_in_order_and_in_groups() -> None:
    passed, pauses = [], []

    async def give_way() -> None:
        await asyncio.sleep(0)
        pauses.append(len(passed))

    async def send(number: int) -> None:
        await turnstile.enter()
        passed.append(number)

    turnstile = turns.Turnstile(give_way)
    running = asyncio.create_task(turnstile.run())
    sessions = [asyncio.create_task(send(number)) for number in range(3 * turns.GROUP)]
    await asyncio.sleep(0)
    sessions.pop().cancel()  # its agent has gone
    await asyncio.gather(*sessions)
    assert passed == list(range(len(sessions)))
    assert pauses == [turns.GROUP, 2 * turns.GROUP]
    await send(0)
    assert len(pauses) == 2, "a single session waits for nothing"
    running.cancel()
