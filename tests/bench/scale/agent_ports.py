"""The agent's port of simulated hosts. It answers the commands that ask all nodes, as a host without problems does."""

from __future__ import annotations

import asyncio
import time

import grpc
from swarm.clock import timestamp
from swarm.v1 import control_pb2, inside_pb2, inside_pb2_grpc, node_pb2, node_pb2_grpc, system_pb2, system_pb2_grpc


class Agents(node_pb2_grpc.NodeAgentServicer):
    """All hosts of a process give the same responses. `totals` counts the probes that they are asked to send."""

    def __init__(self, totals):
        self.totals = totals

    async def List(self, request, context):
        return node_pb2.ListNodeVolumesResponse()

    async def GetDiskUsage(self, request, context):
        return system_pb2.DiskUsageResponse(usage=[system_pb2.DiskUsage(type="Images")])

    async def Look(self, request, context):
        numbers = {"at": time.time(), "cpu_seconds": 1.5, "memory_bytes": 1 << 28, "memory_limit": 1 << 36}
        traffic = dict.fromkeys(("received_bytes", "sent_bytes", "read_bytes", "written_bytes"), 1 << 30)
        tasks = [inside_pb2.TaskUsage(task_id=id_, **numbers, **traffic) for id_ in request.references]
        return inside_pb2.LookResponse(tasks=tasks, hosts=[inside_pb2.HostUsage(**numbers)] * request.hosts)

    async def Diagnose(self, request, context):
        return system_pb2.NodeDiagnosis(asked_at=timestamp(time.time()), answered_at=timestamp(time.time()))

    async def ExchangeProbes(self, request, context):
        self.totals["probes"] += len(request.peers)
        received = [system_pb2.ReceivedProbes(node_id=id_, small=True, large=True) for id_ in request.peers]
        return system_pb2.ProbesResponse(received=received)

    async def TryConnections(self, request, context):
        return system_pb2.ConnectionsResponse(errors=[""] * len(request.addresses))

    async def TaskLogs(self, request, context):
        """Each task has written one line."""
        if not request.HasField("since"):
            now = time.time_ns()
            runs = [control_pb2.LogRun(task_id=id_, at=[now], lines=b"hello\n") for id_ in request.task_ids]
            yield control_pb2.LogRecord(runs=runs)
        if request.follow:
            await asyncio.Event().wait()

    def __getattr__(self, method):
        """The methods that the benchmark does not call."""
        return self.List


async def listen(hosts, totals):
    """Opens the ports. `hosts` are pairs of an address and the certificates."""
    server = grpc.aio.server(options=[("grpc.http2.max_ping_strikes", 0), ("grpc.enable_channelz", 0)])
    agents = Agents(totals)
    node_pb2_grpc.add_NodeAgentServicer_to_server(agents, server)
    node_pb2_grpc.add_NodeVolumesServicer_to_server(agents, server)
    inside_pb2_grpc.add_NodeInsideServicer_to_server(agents, server)
    system_pb2_grpc.add_NodeSystemServicer_to_server(agents, server)
    for address, tls in hosts:
        server.add_secure_port(address, grpc.ssl_server_credentials([(tls.key, tls.certificate)], tls.ca, True))
    await server.start()
    return server
