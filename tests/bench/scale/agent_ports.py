"""The services of simulated hosts, for their ports and their sessions. They answer the commands that ask all nodes.

Each host has the volume `data` and no problems, and each task has written LINES lines.
"""

import asyncio
import time

import grpc
from swarm.basics.clock import timestamp
from swarm.basics.errors import NotFound, to_status
from swarm.rpc import reads
from swarm.rules.log_lines import Line, LineSource, LineWriter
from swarm.v1 import (
    containers_pb2,
    containers_pb2_grpc,
    inside_pb2,
    inside_pb2_grpc,
    node_pb2,
    node_pb2_grpc,
    system_pb2,
    system_pb2_grpc,
)

LINES = 10
LINE = b'10.0.0.7 - - "GET /index.html HTTP/1.1" 200 615 "-" "curl/7.88.1"'


def volumes():
    response, now = node_pb2.ListNodeVolumesResponse(), timestamp(time.time())
    response.volumes.add(spec={"name": "data"}, mountpoint="/var/lib/swarm/volumes/data", created_at=now, used_at=now)
    return response


class Containers(containers_pb2_grpc.NodeContainersServicer):
    async def List(self, request, context):
        return containers_pb2.ListContainersResponse()


class Agents(node_pb2_grpc.NodeAgentServicer):
    """All hosts of a process give the same responses. `totals` counts the probes that they are asked to send."""

    def __init__(self, totals):
        self.totals = totals

    async def List(self, request, context):
        return volumes()

    async def Find(self, request, context):
        return node_pb2.FindNodeVolumeResponse(found=request.name == "data")

    async def Remove(self, request, context):
        await context.abort(*to_status(NotFound(f"there is no volume {request.name} on this node")))

    async def FindLogs(self, request, context):
        return node_pb2.FindLogsResponse()

    async def GetDiskUsage(self, request, context):
        return system_pb2.DiskUsageResponse(usage=[system_pb2.DiskUsage(type="Images")])

    async def Prune(self, request, context):
        return system_pb2.PruneResponse(pruned=[system_pb2.Pruned(type="Images", names=["web:old"])])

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

    async def FindPortConflicts(self, request, context):
        return system_pb2.PortConflictsResponse()

    async def TryConnections(self, request, context):
        return system_pb2.ConnectionsResponse(errors=[""] * len(request.addresses))

    async def TaskLogs(self, request, context):
        """A task has written a line each minute, so the lines of all tasks alternate."""
        count = LINES if request.tail < 0 else min(LINES, request.tail)
        if count and not request.HasField("since"):
            now, sources = time.time_ns(), [LineSource(id_, "", "") for id_ in request.task_ids]
            lines = [
                Line(now - minutes * 60 * 10**9, each, LINE) for minutes in range(count, 0, -1) for each in sources
            ]
            for record in LineWriter(request).records(lines):
                yield record
        if request.follow:
            await asyncio.Event().wait()

    def read_handlers(self):
        return {
            reads.VOLUMES: self.List,
            reads.FIND_VOLUME: self.Find,
            reads.TASK_LOGS: self.TaskLogs,
            reads.FIND_LOGS: self.FindLogs,
            reads.LOOK: self.Look,
            reads.DISK_USAGE: self.GetDiskUsage,
            reads.CONTAINERS: Containers().List,
        }

    def __getattr__(self, method):
        """The methods that the benchmark does not call."""
        return self.List


class Counting(grpc.aio.ServerInterceptor):
    def __init__(self, totals):
        self.totals = totals

    async def intercept_service(self, continuation, handler_call_details):
        self.totals["calls"] += 1
        return await continuation(handler_call_details)


async def listen(hosts, totals):
    """Opens the ports. `hosts` are pairs of an address and the certificates. `totals` counts the calls."""
    server = grpc.aio.server(
        interceptors=[Counting(totals)], options=[("grpc.http2.max_ping_strikes", 0), ("grpc.enable_channelz", 0)]
    )
    agents = Agents(totals)
    node_pb2_grpc.add_NodeAgentServicer_to_server(agents, server)
    node_pb2_grpc.add_NodeVolumesServicer_to_server(agents, server)
    inside_pb2_grpc.add_NodeInsideServicer_to_server(agents, server)
    system_pb2_grpc.add_NodeSystemServicer_to_server(agents, server)
    containers_pb2_grpc.add_NodeContainersServicer_to_server(Containers(), server)
    for address, tls in hosts:
        server.add_secure_port(address, grpc.ssl_server_credentials([(tls.key, tls.certificate)], tls.ca, True))
    await server.start()
    return server
