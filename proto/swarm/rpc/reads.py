"""The methods of agents that a session may carry (`AgentRead`).

They change nothing. So whatever goes wrong in a session, the manager can repeat the call at the agent's port.
"""

from dataclasses import dataclass, replace

from google.protobuf.message import Message

from swarm.v1 import containers_pb2, control_pb2, inside_pb2, monitoring_pb2, node_pb2, system_pb2

MAX_RESULT_BYTES = 128 << 10  # heartbeats wait behind a result
MAX_VOLUME_REPORT_BYTES = 32 << 10  # a manager keeps one for each session
RUNNING_AFTER = 0.5  # seconds after which an agent says that a read still runs


@dataclass(frozen=True)
class Read[RequestT: Message, ResponseT: Message]:
    """A gRPC method, and the types of its messages. `is_reported`: the node's `VolumeReport` will do."""

    method: str
    request: type[RequestT]
    response: type[ResponseT]
    is_reported: bool = False


VOLUMES = Read("/swarm.v1.NodeVolumes/List", node_pb2.ListNodeVolumesRequest, node_pb2.ListNodeVolumesResponse)
REPORTED_VOLUMES = replace(VOLUMES, is_reported=True)
FIND_VOLUME = Read("/swarm.v1.NodeVolumes/Find", node_pb2.FindNodeVolumeRequest, node_pb2.FindNodeVolumeResponse)
TASK_LOGS = Read("/swarm.v1.NodeAgent/TaskLogs", node_pb2.TaskLogsRequest, control_pb2.LogRecord)
FIND_LOGS = Read("/swarm.v1.NodeAgent/FindLogs", node_pb2.FindLogsRequest, node_pb2.FindLogsResponse)
LOOK = Read("/swarm.v1.NodeInside/Look", inside_pb2.LookRequest, inside_pb2.LookResponse)
DISK_USAGE = Read("/swarm.v1.NodeSystem/GetDiskUsage", system_pb2.DiskUsageRequest, system_pb2.DiskUsageResponse)
USAGE_HISTORY = Read(
    "/swarm.v1.NodeUsage/GetUsageHistory", monitoring_pb2.UsageHistoryRequest, monitoring_pb2.UsageHistory
)
CONTAINERS = Read(
    "/swarm.v1.NodeContainers/List", containers_pb2.ListContainersRequest, containers_pb2.ListContainersResponse
)
