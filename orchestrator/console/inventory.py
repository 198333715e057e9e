"""Reads what the swarm has besides nodes and services: stacks, volumes, secrets, configs and images."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from swarm.clock import seconds_of
from swarm.names import STACK_LABEL, some_of
from swarm.packing import unpacked
from swarm.specs.task_parts import containers_of
from swarm.v1 import control_pb2 as control
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.client.calls import ALL_NODES_TIMEOUT, listed, pages
from orchestrator.console.health import Health
from orchestrator.console.paths import stack_path
from orchestrator.console.reading import read_services
from orchestrator.wording import words

if TYPE_CHECKING:
    from swarm.v1.control_pb2_grpc import ControlStub
    from swarm.v1.system_pb2_grpc import SystemStub

    from orchestrator.client.caller import Caller

VOLUMES_PERIOD = 30.0  # seconds; all nodes are asked
DISK_PERIOD = 600.0  # seconds; the nodes scan every file
DISK_TIMEOUT = 330.0
MAX_NAMED = 5  # nodes or tasks in one message


@dataclass(frozen=True)
class Item:
    """An object with a name, some facts about it, and the services that use it."""

    name: str
    facts: Sequence[str] = ()
    services: Sequence[str] = ()
    problem: str = ""
    path: str = ""  # of its own page


@dataclass(frozen=True)
class Disk:
    """What takes space on the nodes."""

    nodes: Sequence[Item]
    images: Sequence[Item]
    missing: Sequence[str] = ()  # a message for each node that did not respond


def read_stacks(managers: Caller[ControlStub], health: Health) -> list[Item]:
    stacks: dict[str, list[control.ServiceSummary]] = defaultdict(list)
    for summary in read_services(managers):
        stacks[summary.service.spec.labels.get(STACK_LABEL, "")].append(summary)
    return [_stack(name, summaries, health) for name, summaries in sorted(stacks.items()) if name]


def _stack(name: str, summaries: Sequence[control.ServiceSummary], health: Health) -> Item:
    failing = [each.service.spec.name for each in summaries if health.problem(each) is not None]
    return Item(
        name,
        [
            words.plural(len(summaries), "service"),
            words.plural(sum(each.running for each in summaries), "running task"),
        ],
        sorted(each.service.spec.name for each in summaries),
        f"problems in {some_of(failing, MAX_NAMED)}" if failing else "",
        stack_path(name),
    )


def read_files(managers: Caller[ControlStub], kind: str, now: float) -> list[Item]:
    """The secrets or configs, without their content. All versions of a name are one item."""
    used_by: dict[str, set[str]] = defaultdict(set)
    for service in (summary.service for summary in read_services(managers)):
        for used in (used for each in containers_of(service.spec.task) for used in getattr(each, f"{kind}s")):
            used_by[used.name].add(service.spec.name)
    newest: dict[str, Any] = {}
    for page in listed(managers, lambda stub: stub.ListObjects, kind=kind):
        for file in map(unpacked, page.objects):
            if isinstance(file, types.Secret | types.Config):
                newest[file.spec.name] = max(file, newest.get(file.spec.name, file), key=lambda each: each.number)
    return [_file(newest[name], sorted(used_by[name]), now) for name in sorted(newest)]


def _file(file: types.Secret | types.Config, services: Sequence[str], now: float) -> Item:
    changed = f"version {file.number}, " if file.number > 1 else ""
    return Item(file.spec.name, [f"{changed}{words.ago(now - seconds_of(file.meta.created_at))}"], services)


def read_volumes(managers: Caller[ControlStub]) -> tuple[list[Item], list[str]]:
    """Asks all nodes. Returns the volumes, and a message for each node that did not respond."""

    def fetch(token: str) -> control.ListVolumesResponse:
        request = control.ListVolumesRequest(page_token=token)
        return managers.call(lambda stub: stub.ListVolumes, request, timeout=ALL_NODES_TIMEOUT)

    responses = list(pages(fetch))
    missing = {message for response in responses for message in response.missing}
    return [_volume(volume) for response in responses for volume in response.volumes], sorted(missing)


def _volume(volume: control.VolumeSummary) -> Item:
    nodes = sorted(node.node_name for node in volume.nodes)
    where = f"on {some_of(nodes, MAX_NAMED)}" if nodes else "on no node yet"
    return Item(volume.spec.name, [where, volume.spec.driver or "local"], volume.services)


def read_disk(managers: Caller[SystemStub]) -> Disk:
    """Asks all nodes, which takes seconds or minutes."""
    request = system.DiskUsageRequest(items=True)
    return disk(managers.call(lambda stub: stub.GetDiskUsage, request, timeout=DISK_TIMEOUT))


def disk(response: system.DiskUsageResponse) -> Disk:
    nodes: dict[str, list[system.DiskUsage]] = defaultdict(list)
    images: dict[str, list[tuple[str, system.DiskItem]]] = defaultdict(list)
    for usage in response.usage:
        nodes[usage.node_name].append(usage)
        for item in usage.items if usage.type == "Images" else ():
            images[item.name].append((usage.node_name, item))
    return Disk(
        [Item(name, _space(usages)) for name, usages in sorted(nodes.items())],
        [_image(name, copies) for name, copies in sorted(images.items())],
        response.missing,
    )


def _space(usages: Iterable[system.DiskUsage]) -> list[str]:
    facts = [f"{usage.type} {words.size(usage.size_bytes)}" for usage in usages if usage.size_bytes]
    free = sum(usage.reclaimable_bytes for usage in usages)
    return [*facts, f"{words.size(free)} unused"]


def _image(name: str, copies: Sequence[tuple[str, system.DiskItem]]) -> Item:
    tasks = sorted({task for _, item in copies for task in item.tasks})
    size = words.size(max(item.size_bytes for _, item in copies))
    used = f"used by {some_of(tasks, MAX_NAMED)}" if tasks else "unused"
    return Item(name, [size, f"on {some_of(sorted({node for node, _ in copies}), MAX_NAMED)}", used])
