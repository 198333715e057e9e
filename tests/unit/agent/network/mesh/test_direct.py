"""Two nodes behind NAT change between the relay and the direct path together."""

from agent.network.mesh.direct import INTERVAL, LOST_AFTER, DirectPaths


class Node:
    def __init__(self, address: str) -> None:
        self.address = address
        self.agent: DirectPaths | None = DirectPaths(())

    def tick(self, other: Node, now: float, *, is_open: bool) -> None:
        if self.agent and self.agent.due([other.address], now) and is_open:
            self.ping(other, now)

    def ping(self, other: Node, now: float) -> None:
        """The other kernel replies, whether its agent runs or not."""
        answers = other.agent and other.agent.received(self.address, now, is_reply=False)
        assert not self.agent.received(other.address, now, is_reply=True)
        if answers:
            other.ping(self, now)


def run(one: Node, other: Node, start: float, seconds: float, *, is_open: bool) -> list[tuple[bool, ...]]:
    """Whether the running agents use the direct path, after each look of either."""
    states = []
    for now in range(int(start), int(start + seconds) + 1):
        for near, far in ((one, other), (other, one)):
            near.tick(far, now, is_open=is_open)
            states.append(tuple(bool(each.agent.direct) for each in (one, other) if each.agent))
    return states


def test_both_change_at_once_and_return_to_the_relay_when_the_path_closes() -> None:
    one, other = Node("242.0.0.1"), Node("242.0.0.2")
    assert set(run(one, other, 0, 20, is_open=False)) == {(False, False)}
    assert set(run(one, other, 21, 60, is_open=True)) == {(False, False), (True, True)}
    assert set(run(one, other, 82, INTERVAL, is_open=False)) == {(True, True)}
    assert run(one, other, 88, LOST_AFTER, is_open=False)[-1] == (False, False)


def test_a_node_follows_the_path_that_a_dead_agent_left() -> None:
    for was_open in (True, False):
        one, other = Node("242.0.0.1"), Node("242.0.0.2")
        run(one, other, 0, 20, is_open=was_open)
        other.agent = None
        assert set(run(one, other, 21, 60, is_open=True)) == {(was_open,)}


def test_an_agent_that_was_too_busy_to_ping_keeps_the_path() -> None:
    one, other = Node("242.0.0.1"), Node("242.0.0.2")
    run(one, other, 0, 20, is_open=True)
    assert one.agent.due([other.address], 80) and one.agent.direct == {other.address}


def test_a_new_agent_keeps_the_paths_of_the_last_while_they_work() -> None:
    paths = DirectPaths(["242.0.0.2", "242.0.0.3"])
    assert paths.due(["242.0.0.2"], 101) == ["242.0.0.2"] and paths.direct == {"242.0.0.2"}
    paths.due(["242.0.0.2"], 101 + LOST_AFTER)
    assert not paths.direct


def test_a_ping_from_another_node_is_ignored() -> None:
    paths = DirectPaths(())
    assert not paths.received("241.0.0.9", 1, is_reply=False) and not paths.received("241.0.0.9", 1, is_reply=True)
    assert not paths.direct
