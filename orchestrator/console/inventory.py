"""Reads what the swarm has besides nodes and services: stacks, volumes, secrets, configs and images."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.client.calls import ALL_NODES_TIMEOUT, pages
from orchestrator.client.files import behind, named_by
from orchestrator.client.objects import list_objects, list_services
from orchestrator.console.reading import read_services

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.system_pb2_grpc import SystemStub

    from orchestrator.client.caller import Caller

VOLUMES_PERIOD = 30.0  # seconds; all nodes are asked
DISK_PERIOD = 600.0  # seconds; the nodes scan every file
DISK_TIMEOUT = 330.0


@dataclass(frozen=True)
class ListedFile:
    """The newest version of a secret or config, without its content."""

    newest: types.Secret | types.Config
    services: Sequence[str]  # that use any version
    behind: Sequence[str] = ()  # those of them that use an older one


def read_stacks(managers: Caller[ControlStub]) -> dict[str, list[control.ServiceSummary]]:
    """The services of each stack."""
    stacks: dict[str, list[control.ServiceSummary]] = defaultdict(list)
    for summary in read_services(managers):
        stacks[summary.service.spec.labels.get(STACK_LABEL, "")].append(summary)
    return {name: stacks[name] for name in sorted(stacks) if name}


def read_files(managers: Caller[ControlStub], kind: str) -> list[ListedFile]:
    used_by: dict[str, list[types.Service]] = defaultdict(list)
    for service in sorted(list_services(managers), key=lambda each: each.spec.name):
        for name in {used.name for used in named_by(service.spec, kind)}:
            used_by[name].append(service)

    def described(file: types.Secret | types.Config) -> ListedFile:
        services = used_by[file.spec.name]
        return ListedFile(
            file, [each.spec.name for each in services], [each.spec.name for each in behind(services, file)]
        )

    return [described(file) for file in sorted(list_objects(managers, kind), key=lambda file: file.spec.name)]


def read_volumes(managers: Caller[ControlStub], *, sizes: bool = False) -> control.ListVolumesResponse:
    """Asks all nodes. With `sizes` that takes seconds or minutes."""

    def fetch(token: str) -> control.ListVolumesResponse:
        request = control.ListVolumesRequest(page_token=token, sizes=sizes)
        return managers.call(
            lambda stub: stub.ListVolumes, request, timeout=DISK_TIMEOUT if sizes else ALL_NODES_TIMEOUT
        )

    responses = list(pages(fetch))
    return control.ListVolumesResponse(
        volumes=[volume for response in responses for volume in response.volumes],
        missing=sorted({message for response in responses for message in response.missing}),
    )


def read_disk(managers: Caller[SystemStub]) -> system.DiskUsageResponse:
    """Asks all nodes, which takes seconds or minutes."""
    return managers.call(lambda stub: stub.GetDiskUsage, system.DiskUsageRequest(items=True), timeout=DISK_TIMEOUT)
