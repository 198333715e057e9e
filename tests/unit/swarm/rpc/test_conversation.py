"""Conversations that outlive their connections."""

import random

import pytest
from swarm.rpc.conversation import INPUT, WINDOW, BrokenConversation, Conversation, Frame


def pass_on(teller: Conversation, hearer: Conversation, limit: int | None = None) -> list[Frame]:
    data = teller.outgoing[:limit]
    teller.sent(len(data))
    return hearer.hear(data)


def connected() -> tuple[Conversation, Conversation]:
    pair = Conversation(), Conversation()
    connect(*pair)
    return pair


def connect(one: Conversation, other: Conversation) -> None:
    one.connected()
    other.connected()


def test_frames_arrive_once_and_in_order_over_connections_that_break_anywhere() -> None:
    rng = random.Random(3)
    teller, hearer = connected()
    expected, heard = [], []
    for number in range(2000):
        expected.append(Frame(INPUT, str(number).encode() * rng.randrange(5)))
        teller.say(*expected[-1])
        frames = pass_on(teller, hearer, rng.randrange(40))
        heard += frames
        hearer.done(len(frames))
        pass_on(hearer, teller, rng.randrange(40))
        if rng.random() < 0.05:
            connect(teller, hearer)
    for _ in range(3000):
        frames = pass_on(teller, hearer)
        heard += frames
        hearer.done(len(frames))
        pass_on(hearer, teller)
    assert heard == expected and teller.settled


def test_neither_side_sends_more_than_the_other_handles() -> None:
    teller, hearer = connected()
    pass_on(hearer, teller)
    said = 0
    while teller.room:
        teller.say(INPUT, b"x" * 10_000)
        said += 1
    assert said * 10_000 <= WINDOW + 10_000
    heard = 0
    while frames := pass_on(teller, hearer):
        heard += len(frames)
    pass_on(hearer, teller)
    assert heard == said and not teller.room, "heard, but not dealt with"
    hearer.done(heard)
    pass_on(hearer, teller)
    assert teller.room and teller.settled


@pytest.mark.parametrize(
    "data", [b"i" + b"\xff" * 4, b"n" + (0).to_bytes(4, "big"), b"n" + (8).to_bytes(4, "big") + (9).to_bytes(8, "big")]
)
def test_what_breaks_the_rules_is_refused(data: bytes) -> None:
    conversation = Conversation()
    conversation.connected()
    with pytest.raises(BrokenConversation):
        conversation.hear(data)
