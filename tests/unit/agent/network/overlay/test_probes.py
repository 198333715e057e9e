"""Probes between hosts, over a network of memory."""

from collections.abc import Callable

from agent.network.overlay.probes import ALL, LARGE, SMALL, Exchange

ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3"}


def exchanged(passes: Callable[[str, str, int], bool]) -> dict[str, Exchange]:
    """Three rounds between three nodes. `passes` says whether a packet arrives, by sender, receiver and size."""
    nodes = {
        name: Exchange("x1", name, {id_: each for id_, each in ADDRESSES.items() if id_ != name}, 1500)
        for name in ADDRESSES
    }
    names = {address: name for name, address in ADDRESSES.items()}
    for _ in range(3):
        for sender, node in nodes.items():
            for address, payload in node.probes():
                if passes(sender, names[address], len(payload) + 28):
                    nodes[names[address]].receive(payload)
    return nodes


def test_an_exchange_is_complete_when_everybody_has_received_everything() -> None:
    nodes = exchanged(lambda sender, receiver, size: size <= 1500)
    assert all(node.complete for node in nodes.values())


def test_packets_that_do_not_arrive_show() -> None:
    def passes(sender: str, receiver: str, size: int) -> bool:
        return (sender, receiver) != ("a", "b") and (size < 1500 or sender != "c")

    nodes = exchanged(passes)
    assert not any(node.complete for node in nodes.values())
    assert {id_: peer.received for id_, peer in nodes["b"].peers.items()} == {"a": 0, "c": SMALL}
    assert {id_: peer.received for id_, peer in nodes["a"].peers.items()} == {"b": ALL, "c": SMALL}
    assert nodes["a"].peers["c"].size == 1500 and nodes["c"].peers["a"].received == SMALL | LARGE


def test_strange_packets_do_no_harm() -> None:
    node = Exchange("x1", "a", {"b": "10.0.0.2"}, 1500)
    other = Exchange("another exchange", "b", {"a": "10.0.0.1"}, 1500)
    for payload in (b"", b"\xff" * 1400, other.probes()[0][1], Exchange("x1", "z", {"a": ""}, 1500).probes()[0][1]):
        node.receive(payload)
    assert node.peers["b"].received == 0
