"""The gRPC service `System`: asks the agents of all nodes about their hosts and merges the responses.

Every manager serves it from its own replica, even if there is no leader.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message
from swarm.basics.clock import Clock
from swarm.basics.errors import SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import AGENT_PORT
from swarm.network.addresses import join_address
from swarm.network.mesh import SMALLEST_PATH_MTU, TUNNELS, WIREGUARD_OVERHEAD, address_in, port_of, sending_generation
from swarm.rpc import reads
from swarm.rpc.silence import Examine, SilenceCause
from swarm.rules.task_causes import has_left, has_only_lost_tunnels, takes_calls
from swarm.text.advice import swarmctl, without_arrow
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2
from swarm.v1.containers_pb2 import ListContainersRequest
from swarm.v1.overview_pb2 import Finding
from swarm.v1.system_pb2_grpc import NodeSystemStub, SystemServicer

from orchestrator.api.nodes.agents import AgentChannel, Answer, call_agent, call_each, map_limited
from orchestrator.api.nodes.diagnosis import (
    among,
    clock_findings,
    closed_mesh_paths,
    partners,
    spare_port_findings,
    tunnel_findings,
)
from orchestrator.api.nodes.parts import AnswerBatch, NodeQuestion
from orchestrator.api.nodes.paths import closed_paths
from orchestrator.api.nodes.reads import AgentReader, AskSessions, no_sessions
from orchestrator.core.queries.addresses import find_lost_address_problem
from orchestrator.core.queries.advice import displayable_advice_from_node
from orchestrator.core.queries.lookup import find_node
from orchestrator.core.queries.standby import may_belong_to_original_swarm
from orchestrator.core.queries.tunnels import has_ipv6_tunnel, has_wireguard_keys, tunnel_address
from orchestrator.core.store import Snapshot, Store
from orchestrator.core.store.tables import node_name
from orchestrator.features.findings.cluster.addresses import advice_for_changed_address, advice_for_lost_address
from orchestrator.features.findings.cluster.fitness import unfit_finding
from orchestrator.features.findings.cluster.managers import advice_for_unreachable_node, has_expired_certificate
from orchestrator.features.findings.cluster.silence import address_to_probe, advice_from_probe_result
from orchestrator.features.findings.network.encryption import cannot_encrypt_finding
from orchestrator.features.findings.network.paths import MESH_PORTS, blocked_path_findings

if TYPE_CHECKING:
    from swarm.v1.system_pb2_grpc import NodeSystemAsyncStub

DISK_TIMEOUT = 300.0  # seconds; the node has to read the size of every file
CONTAINERS_TIMEOUT = 120.0
DIAGNOSIS_TIMEOUT = 60.0
PROBES_TIMEOUT = 20.0


class SystemService(SystemServicer):
    """The servicer. `agent_channel` returns the connection to a node's agent."""

    def __init__(
        self,
        store: Store,
        agent_channel: AgentChannel,
        *,
        clock: Clock,
        ids: IdSource,
        sessions: AskSessions = no_sessions,
        examine: Examine = lambda _: asyncio.sleep(0, SilenceCause()),
    ) -> None:
        self._examine_silence = examine
        self._store = store
        self._clock = clock
        self._ids = ids
        self._agents = AgentReader(store, agent_channel, sessions)

    async def ListContainers(
        self, request: ListContainersRequest, context: Any
    ) -> AsyncIterator[system.ContainersOfNode]:
        async with aclosing(self._read(reads.CONTAINERS, request, (), CONTAINERS_TIMEOUT).parts()) as parts:
            async for part in parts:
                for error in part.missing:
                    yield system.ContainersOfNode(error=error)
                for node, response in part.responses:
                    if response.containers:
                        yield system.ContainersOfNode(node_name=node_name(node), containers=response.containers)
                if part.waiting_for:
                    yield system.ContainersOfNode(waiting_for=part.waiting_for)

    async def GetDiskUsage(self, request: system.DiskUsageRequest, context: Any) -> system.DiskUsageResponse:
        return _disk_usage(await self._read(reads.DISK_USAGE, request, request.nodes, DISK_TIMEOUT).whole())

    async def StreamDiskUsage(
        self, request: system.DiskUsageRequest, context: Any
    ) -> AsyncIterator[system.DiskUsageResponse]:
        async with aclosing(self._read(reads.DISK_USAGE, request, request.nodes, DISK_TIMEOUT).parts()) as parts:
            async for part in parts:
                yield _disk_usage(part)

    async def Prune(self, request: system.PruneRequest, context: Any) -> system.PruneResponse:
        return _pruned(await self._prune(request).whole())

    async def StreamPrune(self, request: system.PruneRequest, context: Any) -> AsyncIterator[system.PruneResponse]:
        async with aclosing(self._prune(request).parts()) as parts:
            async for part in parts:
                yield _pruned(part)

    async def Diagnose(self, request: system.DiagnoseRequest, context: Any) -> system.DiagnoseResponse:
        question, of_network = self._examine(request)
        return _diagnosis(await question.whole(), of_network)

    async def StreamDiagnosis(
        self, request: system.DiagnoseRequest, context: Any
    ) -> AsyncIterator[system.DiagnoseResponse]:
        question, of_network = self._examine(request)
        async with aclosing(question.parts()) as parts:
            async for part in parts:
                yield _diagnosis(part, () if part.waiting_for else of_network)

    async def GetReport(self, request: system.ReportRequest, context: Any) -> system.NodeReport:
        return await call_agent(
            find_node(self._store.snapshot(), request.node),
            lambda node: self._agent(node).GetReport(request, timeout=DIAGNOSIS_TIMEOUT),
        )

    def _read[RequestT: Message, ResponseT: Message](
        self, read: reads.Read[RequestT, ResponseT], request: RequestT, references: Iterable[str], timeout: float
    ) -> NodeQuestion[ResponseT]:
        nodes = _chosen(self._store.snapshot(), references)
        return NodeQuestion(nodes, partial(self._agents.read_each, read, [(node, request) for node in nodes], timeout))

    def _prune(self, request: system.PruneRequest) -> NodeQuestion[system.PruneResponse]:
        def prune(node: types_pb2.Node) -> Awaitable[system.PruneResponse]:
            return self._agents.while_up(node, self._agent(node).Prune(request, timeout=DISK_TIMEOUT))

        nodes = _chosen(self._store.snapshot(), request.nodes)
        return NodeQuestion(nodes, partial(call_each, nodes, prune))

    def _examine(self, request: system.DiagnoseRequest) -> tuple[NodeQuestion[list[Finding]], list[Finding]]:
        """Makes the nodes run their checks, and exchange packets with other nodes meanwhile. The findings about these
        packets are in the list when the question has ended."""
        snapshot = self._store.snapshot()
        nodes = _chosen(snapshot, request.nodes)
        chosen = {node.id for node in nodes}
        unfit = (node.id for node in snapshot.nodes if has_only_lost_tunnels(node))
        ready = sorted((*snapshot.nodes.ids_in_state(types_pb2.NODE_STATE_READY), *unfit))
        ready = [id_ for id_ in ready if not find_lost_address_problem(snapshot.nodes[id_])]
        peers = partners(ready, chosen)  # ids are random, so each group has nodes of all racks
        of_network: list[Finding] = []

        async def ask(found: Callable[[Answer[list[Finding]]], None]) -> None:
            async def diagnose(node: types_pb2.Node) -> None:
                found((node, await self._diagnose(node, request)))

            of_tunnels, of_mesh, of_spare, of_ports, _ = await asyncio.gather(
                self._probe_tunnels(snapshot, peers),
                self._probe_mesh(snapshot, chosen, peers),
                self._probe_spare_port(snapshot, peers),
                self._connect(snapshot, chosen, peers),
                map_limited(sorted(nodes, key=lambda node: node.id), diagnose),
            )
            of_network.extend((*of_tunnels, *of_mesh, *of_spare, *of_ports))

        return NodeQuestion(nodes, ask, then="the tests of the network"), of_network

    async def _diagnose(self, node: types_pb2.Node, wanted: system.DiagnoseRequest) -> list[Finding]:  # noqa: C901
        asked = self._clock.wall()
        request = system.DiagnoseRequest(
            fix=wanted.fix, without_managers=True, unreachable_port=wanted.unreachable_port
        )

        def diagnose(node: types_pb2.Node) -> Awaitable[system.NodeDiagnosis]:
            return self._agents.while_up(node, self._agent(node).Diagnose(request, timeout=DIAGNOSIS_TIMEOUT))

        answered = await NodeQuestion([node], partial(call_each, [node], diagnose)).whole()
        address = join_address(node.description.address, node.description.agent_port or AGENT_PORT)
        advice = f"start swarmd there, or let all nodes reach {address} (TCP)"
        if not takes_calls(node):
            advice += advice_for_changed_address(self._store.snapshot(), node)
        if has_left(node):
            advice = swarmctl("node rm {}", node.id)
        elif answered.missing and (silence := await self._why_silent(node)):
            advice = advice_from_probe_result(silence)
        elif has_expired_certificate(node, asked):
            advice = advice_for_unreachable_node(node, asked)
        elif remedy := advice_for_lost_address(self._store.snapshot(), node):
            advice = f"its host has lost its address: {remedy}"
        elif node.behind_nat:
            advice = f"start swarmd there, or let it reach {MESH_PORTS} of the other hosts"
        findings = [Finding(type="swarmd", problem=each, advice=advice) for each in answered.missing]
        if unfit := unfit_finding(self._store.snapshot(), node):
            verdict = Finding(type="fitness", problem=unfit.problem, advice=unfit.advice)
            findings = [verdict, *findings] if takes_calls(node) else [verdict]
        for _, diagnosis in answered.responses:
            findings += [_reported(self._store.snapshot(), node, each) for each in diagnosis.findings]
            findings += clock_findings(diagnosis, asked, self._clock.wall())
        for finding in findings:
            finding.name = without_arrow(node_name(node))
        return findings

    async def _why_silent(self, node: types_pb2.Node) -> SilenceCause:
        address = "" if may_belong_to_original_swarm(self._store.snapshot(), node) else address_to_probe(node)
        return await self._examine_silence(address) if address else SilenceCause()

    async def _connect(
        self, snapshot: Snapshot, chosen: Collection[str], peers: Mapping[str, Sequence[str]]
    ) -> list[Finding]:
        def connect(node: types_pb2.Node, request: system.ConnectionsRequest) -> Awaitable[system.ConnectionsResponse]:
            return self._agents.while_up(node, self._agent(node).TryConnections(request, timeout=PROBES_TIMEOUT))

        findings = list(blocked_path_findings(snapshot, await closed_paths(snapshot, chosen, peers, connect)))
        for finding in findings:
            finding.type = "connections"
        return findings

    async def _probe_tunnels(self, snapshot: Snapshot, peers: Mapping[str, Sequence[str]]) -> list[Finding]:
        """Checks the tunnels of the networks that are not encrypted."""
        spec = (snapshot.cluster or types_pb2.Cluster()).spec
        if spec.encryption.enabled:
            return []
        nodes = snapshot.nodes
        addresses = {id_: tunnel_address(nodes[id_]) for id_ in peers if not has_ipv6_tunnel(nodes[id_])}
        received = await self._exchange(snapshot, peers, addresses, spec.data_path_port)
        names, answered = {id_: nodes.name_of(id_) for id_ in peers}, dict.fromkeys(received, True)
        findings = []
        for id_, probes in received.items():
            for finding in tunnel_findings(probes, names, answered, spec.data_path_port, addresses[id_]):
                finding.name = names[id_]
                findings.append(finding)
        return findings

    async def _probe_mesh(
        self, snapshot: Snapshot, chosen: Collection[str], peers: Mapping[str, Sequence[str]]
    ) -> list[Finding]:
        """Checks handshakes and large packets."""
        if snapshot.cluster is None or not snapshot.cluster.HasField("mesh"):
            return []
        nodes = snapshot.nodes
        addresses = {id_: address_in(TUNNELS, nodes[id_].number) for id_ in peers if has_wireguard_keys(nodes[id_])}
        mtu = (snapshot.cluster.mesh.path_mtu or SMALLEST_PATH_MTU) - WIREGUARD_OVERHEAD
        received = await self._exchange(snapshot, peers, addresses, snapshot.cluster.spec.data_path_port, mesh_mtu=mtu)
        findings = [
            *filter(None, (cannot_encrypt_finding(snapshot, nodes[id_]) for id_ in chosen)),
            *blocked_path_findings(snapshot, closed_mesh_paths(received)),
        ]
        for finding in findings:
            finding.type = "encryption"
        return findings

    async def _probe_spare_port(self, snapshot: Snapshot, peers: Mapping[str, Sequence[str]]) -> list[Finding]:
        """Checks the UDP port that the mesh will use after the next rotation of its keys."""
        if snapshot.cluster is None or not snapshot.cluster.HasField("mesh"):
            return []
        port = port_of(sending_generation(snapshot.cluster.mesh.step) + 1)
        nodes = {
            id_: node for id_ in peers if has_wireguard_keys(node := snapshot.nodes[id_]) and not has_ipv6_tunnel(node)
        }
        addresses = {id_: tunnel_address(node) for id_, node in nodes.items()}
        return list(spare_port_findings(await self._exchange(snapshot, peers, addresses, port), nodes, port))

    async def _exchange(
        self,
        snapshot: Snapshot,
        peers: Mapping[str, Sequence[str]],
        addresses: Mapping[str, str],
        port: int,
        mesh_mtu: int = 0,
    ) -> dict[str, Sequence[system.ReceivedProbes]]:
        """Makes the nodes in `addresses` exchange probes with their `partners`; with `mesh_mtu`, through the mesh.

        Returns what each node received. Leaves out the nodes that did not take part."""
        able = among(peers, addresses)
        exchange_id = self._ids()

        def exchange(node: types_pb2.Node) -> Awaitable[system.ProbesResponse]:
            others = {id_: addresses[id_] for id_ in able[node.id]}
            request = system.ProbesRequest(exchange_id=exchange_id, node_id=node.id, peers=others, port=port)
            if mesh_mtu:
                request.mesh_address, request.mesh_mtu = addresses[node.id], mesh_mtu
            return self._agent(node).ExchangeProbes(request, timeout=PROBES_TIMEOUT)

        responses, _ = await self._agents.call((snapshot.nodes[id_] for id_ in able), exchange)
        return {node.id: response.received for node, response in responses if not isinstance(response, SwarmError)}

    def _agent(self, node: types_pb2.Node) -> NodeSystemAsyncStub:
        return NodeSystemStub(self._agents.channel(node))


def _chosen(snapshot: Snapshot, references: Iterable[str]) -> list[types_pb2.Node]:
    """These nodes, or all nodes. Raises NotFound, InvalidArgument."""
    nodes = {node.id: node for node in (find_node(snapshot, reference) for reference in references)}
    return sorted(nodes.values() or snapshot.nodes, key=node_name)


def _disk_usage(part: AnswerBatch[system.DiskUsageResponse]) -> system.DiskUsageResponse:
    joined = system.DiskUsageResponse(missing=part.missing, waiting_for=part.waiting_for)
    for node, response in part.responses:
        for usage in response.usage:
            usage.node_name = node_name(node)
        joined.usage.extend(response.usage)
    return joined


def _pruned(part: AnswerBatch[system.PruneResponse]) -> system.PruneResponse:
    joined = system.PruneResponse(missing=part.missing, waiting_for=part.waiting_for)
    for node, response in part.responses:
        for pruned in response.pruned:
            pruned.node_name = node_name(node)
        joined.pruned.extend(response.pruned)
    return joined


def _diagnosis(part: AnswerBatch[list[Finding]], of_network: Iterable[Finding]) -> system.DiagnoseResponse:
    findings = [*of_network, *(finding for _, found in part.responses for finding in found)]
    return system.DiagnoseResponse(
        findings=sorted(findings, key=lambda finding: (finding.name, finding.type, finding.problem)),
        nodes=[node_name(node) for node, _ in part.responses],
        waiting_for=part.waiting_for,
    )


def _reported(snapshot: Snapshot, node: types_pb2.Node, found: Finding) -> Finding:
    """A finding of the node's agent, in a form that cannot pass for the managers' advice."""
    advice = displayable_advice_from_node(snapshot, node, found.advice)
    return Finding(type=without_arrow(found.type), problem=without_arrow(found.problem), advice=advice, note=found.note)
