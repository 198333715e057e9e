"""Which closed paths `status` and `doctor` name, and how."""

from collections.abc import Callable

from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.api.nodes.diagnosis import partners
from orchestrator.api.nodes.paths import closed_paths
from orchestrator.core.queries.tunnels import TUNNEL_SETTLE_TIME
from orchestrator.features.findings import all_findings
from orchestrator.features.findings.network.paths import blocked_path_findings
from tests.support.snapshots.findings import NOW, managers, node, service, swarm, task


def nodes() -> list[types.Node]:
    made = [node("m1", manager=True), node("w1"), node("w2"), node("w3")]
    for number, one in enumerate(made, 1):
        one.description.address = f"10.0.0.{number}"
    made[0].manager.address = "10.0.0.1:2378"
    return made


async def diagnosed(
    error: Callable[[str, str], str], *chosen: str, mute: dict[str, SwarmError] | None = None
) -> list[str]:
    """`error` gives the result of a node's connection to an address. The agents in `mute` fail."""
    web = service()
    web.published_ports.add(published_port=8080)
    web.spec.routes.add(domain="web.test")
    snapshot = swarm(*nodes(), web, task("t", types.TASK_STATE_RUNNING))

    async def connect(sender: types.Node, request: system.ConnectionsRequest) -> system.ConnectionsResponse:
        if mute and sender.id in mute:
            return mute[sender.id]  # type: ignore[return-value]  # as `call_agents` returns a failure
        return system.ConnectionsResponse(errors=[error(sender.id, address) for address in request.addresses])

    ids = sorted(snapshot.nodes.ids())
    closed = await closed_paths(snapshot, chosen or ids, partners(ids, chosen or ids), connect)
    return [f"{one.name} {one.problem}" for one in blocked_path_findings(snapshot, closed)]


async def test_one_cause_is_one_finding_with_sender_address_and_port() -> None:
    assert await diagnosed(lambda *_: "") == []
    assert await diagnosed(lambda _, address: "timed out" * address.startswith("10.0.0.1:237")) == [
        "m1 cannot be reached at 10.0.0.1:2377, 10.0.0.1:2378 from w1, w2, w3 (timed out)"
    ]
    assert await diagnosed(lambda sender, address: "timed out" * (sender == "w1" and address.endswith("7946"))) == [
        "w1 cannot reach m1 at 10.0.0.1:7946, w2 at 10.0.0.3:7946, w3 at 10.0.0.4:7946 (timed out)"
    ]


async def test_only_the_paths_of_the_chosen_nodes_are_tried() -> None:
    def error(sender: str, address: str) -> str:
        return "timed out" * ((sender, address) == ("w1", "10.0.0.3:7946"))

    assert await diagnosed(error, "w2") == ["w2 cannot be reached at 10.0.0.3:7946 from w1 (timed out)"]
    assert await diagnosed(error, "w3") == []


async def test_a_published_port_is_closed_only_if_its_own_host_reaches_it() -> None:
    assert await diagnosed(lambda sender, address: "timed out" * (address == "10.0.0.2:8080" and sender != "w1")) == [
        "w1 cannot be reached at 10.0.0.2:8080 from w2 (timed out)"
    ]
    assert await diagnosed(lambda _, address: "connection refused" * address.endswith("8080")) == []


async def test_the_ports_of_proxy_nodes_are_tried() -> None:
    def error(sender: str, address: str) -> str:
        return "timed out" * (address.endswith((":80", ":443")) and sender != "m1")

    assert await diagnosed(error) == ["m1 cannot be reached at 10.0.0.1:443, 10.0.0.1:80 from w1 (timed out)"]


async def test_a_silent_agent_is_left_to_its_own_finding_and_one_that_refuses_is_still_a_target() -> None:
    def error(_: str, address: str) -> str:
        return "timed out" * (address == "10.0.0.2:7946")

    assert await diagnosed(error, mute={"w1": Unavailable("no answer")}) == []
    assert len(await diagnosed(error, mute={"w1": FailedPrecondition("it cannot probe")})) == 1


def test_status_leaves_out_nodes_that_are_down_or_have_just_returned() -> None:
    m1, w1, w2, _ = nodes()

    def problems() -> list[str]:
        snapshot = swarm(m1, w1, w2, types.Cluster(id="c"))
        return [one.problem for one in all_findings(snapshot, managers("m1"), NOW) if "reach" in one.problem]

    for sender in (m1, w1):
        sender.description.closed_paths.add(
            node_id="w2", port=4789, protocol=types.PORT_PROTOCOL_UDP, error="no answer"
        )
        sender.description.closed_paths.add(node_id="removed", port=7946, error="timed out")
    assert problems() == ["cannot be reached at 10.0.0.3:4789/udp from m1, w1 (no answer)"]
    w1.status.since.CopyFrom(timestamp(NOW - TUNNEL_SETTLE_TIME / 2))
    assert problems() == ["cannot be reached at 10.0.0.3:4789/udp from m1 (no answer)"]
    w2.status.state = types.NODE_STATE_DOWN
    assert problems() == []
