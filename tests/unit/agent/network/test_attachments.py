"""What a node asks of the managers for containers on the swarm's networks, and what it does with the answers."""

import asyncio

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound, ResourceExhausted, Unavailable
from swarm.v1 import types_pb2 as types

from agent.network import attachments
from agent.network.attachments import SwarmAttachments
from agent.network.wiring import Interface, Wiring
from tests.support.waiting import idle


class Membership:
    """Answers each request that it is notified of."""

    def __init__(self, asking: SwarmAttachments, *, error: str = "", kind: str = "") -> None:
        self.asking = asking
        self.error, self.kind = error, kind
        self.received: list[list[str]] = []
        self.held: list[frozenset[str]] = []
        asking.begin(self.on_request, self.wait_for_networks)

    def on_request(self) -> None:
        self.received.append([request.container_id for request in self.asking.requests()])
        given = types.NetworkAttachment(network_id="n1", address="10.0.0.9/20")
        self.asking.answered(
            types.ContainerAttachment(
                request=request, error=self.error, error_kind=self.kind, attachment=None if self.error else given
            )
            for request in self.asking.requests()
        )

    async def wait_for_networks(self, networks: frozenset[str], timeout: float) -> None:
        self.held.append(networks)


async def test_a_container_gets_its_place_once_the_network_is_set_up() -> None:
    asking = SwarmAttachments(dict)
    managers = Membership(asking)
    assert (await asking.obtain("c1", "front", ["web"])).address == "10.0.0.9/20"
    assert managers.held == [frozenset({"n1"})]
    asking.release("c1", "back")
    assert managers.received == [["c1"]]
    asking.release("c1")
    assert managers.received == [["c1"], []]


@pytest.mark.parametrize(
    ("error", "kind", "raised"),
    [
        ("there is no network x", "NotFound", NotFound),
        ("this node cannot encrypt: wireguard-go not found", "FailedPrecondition", FailedPrecondition),
    ],
)
async def test_a_refusal_takes_the_request_back(error: str, kind: str, raised: type[Exception]) -> None:
    asking = SwarmAttachments(dict)
    Membership(asking, error=error, kind=kind)
    with pytest.raises(raised, match=error):
        await asking.obtain("c1", "x", ["web"])
    assert not asking.requests()


async def test_what_managers_would_refuse_is_not_asked() -> None:
    """They would end the session of the whole node."""
    asking = SwarmAttachments(dict)
    managers = Membership(asking)
    with pytest.raises(InvalidArgument, match="control characters"):
        await asking.obtain("c1", "front", ["web", "a\x07"])
    with pytest.raises(ResourceExhausted, match="too many containers"):
        await asking.obtain("c1", "front", ["w" * attachments.MAX_BYTES])
    assert not managers.received and not asking.requests()


async def test_without_an_answer_the_container_does_not_wait_for_ever() -> None:
    asking = SwarmAttachments(dict, timeout=0.01)
    asking.begin(lambda: None, Membership(SwarmAttachments(dict)).wait_for_networks)
    with pytest.raises(Unavailable, match="no address within"):
        await asking.obtain("c1", "front", ["web"])
    assert not asking.requests()


async def test_a_host_in_no_swarm_knows_no_network_of_it() -> None:
    asking = SwarmAttachments(dict)
    with pytest.raises(NotFound, match="network front not found"):
        await asking.obtain("c1", "front", ["web"])
    asking.begin(lambda: None, Membership(SwarmAttachments(dict)).wait_for_networks)
    waiting = asyncio.create_task(asking.obtain("c1", "front", ["web"]))
    await idle()
    asking.end()
    with pytest.raises(FailedPrecondition, match="left the swarm"):
        await waiting


def test_a_new_process_repeats_the_requests_of_containers_that_run() -> None:
    overlay = Interface("n1", "eth0", "sv1", "sw1", 4097, "10.0.0.9/20", "02:42", 1450, "", False, ("web", "www"))
    local = Interface("l1", "eth1", "sv2", "br-1", 0, "172.17.0.2/16", "02:42", 1500, "", False, ("web",))
    asking = SwarmAttachments(lambda: {"c1": Wiring("c1", "web", (overlay, local))})
    Membership(asking)
    (request,) = asking.requests()
    assert (request.container_id, request.network, request.address) == ("c1", "n1", "10.0.0.9")
    assert list(request.names) == ["web", "www"]
