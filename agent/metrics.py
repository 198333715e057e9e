"""The agent's metrics for Prometheus. docs/reference/metrics.md describes them.

Most values are read from the agent's state and the containers' cgroups on request.
"""

import asyncio
import logging
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

from swarm.basics.errors import SwarmError
from swarm.basics.names import task_name
from swarm.http.listener import HttpListener
from swarm.http.messages import Document
from swarm.monitoring import table
from swarm.monitoring.exposition import Page, load
from swarm.v1.inside_pb2 import HostUsage

from agent.host.kernel_files import KernelFiles
from agent.node.host_usage import host_usage
from agent.node.memory.kills import host_kills
from agent.proxy.traffic.meter import Meter
from agent.runtime.interface import Runtime
from agent.tasks.host import TaskCounters

if TYPE_CHECKING:
    from agent.node.member import JoinedNode
    from agent.node.membership import Membership

log = logging.getLogger(__name__)


class AgentMetrics:
    def __init__(self, image_sources: Mapping[str, int] | None = None, meter: Meter | None = None) -> None:
        self._meter = meter
        self._image_sources = {} if image_sources is None else image_sources
        self.tasks = TaskCounters()
        self._called: set[str] = set()  # services that tasks of this node have called

    async def serve(self, membership: Membership, runtime: Runtime) -> HttpListener | None:
        """Opens the listener. Returns None if it is off, or if it fails, which is only logged."""
        options = membership.options
        if not options.metrics:
            return None

        async def page(_: Mapping[str, str]) -> Document:
            return Document(await self.page(membership, runtime))

        try:
            listener = HttpListener(
                options.metrics, {"/metrics": page}, token_file=options.metrics_token, tls=membership.tls
            )
            await listener.start()
        except SwarmError as error:
            log.warning("no metrics are served: %s", error)
            return None
        return listener

    async def page(self, membership: Membership, runtime: Runtime) -> bytes:
        await load()
        page = Page()
        for result, count in self.tasks.images.items():
            page.add(table.IMAGES, count, result)
        for source in ("peer", "registry"):
            page.add(table.IMAGE_SOURCES, self._image_sources.get(source, 0), source)
        page.put(table.TASK_START, self.tasks.starts)
        for service, count in self.tasks.failed_probes.items():
            page.add(table.FAILED_PROBES, count, *service)
        for service, count in self.tasks.oom_kills.items():
            page.add(table.OOM_KILLS, count, *service)
        disk = os.statvfs(membership.options.state)
        page.add(table.DISK_SIZE, disk.f_blocks * disk.f_frsize)
        page.add(table.DISK_FREE, disk.f_bavail * disk.f_frsize)
        host = host_usage(membership.options.state)
        _add_host(page, host)
        if membership.member is not None:
            _add_member(page, membership.member)
            await _add_containers(page, membership.member, runtime, host, self._called)
        if self._meter is not None:
            await self._meter.add_metrics(page)
        return await asyncio.to_thread(page.text)  # hundreds of routes take a while


def _add_host(page: Page, host: HostUsage) -> None:
    page.add(table.HOST_CPU, host.cpu_seconds)
    page.add(table.HOST_CPUS, host.cpus)
    page.add(table.HOST_MEMORY, host.memory_bytes)
    page.add(table.HOST_MEMORY_SIZE, host.memory_limit)
    page.add(table.HOST_OOM_KILLS, host_kills(KernelFiles()) or 0)
    page.add(table.HOST_DISK, host.disk_bytes)
    page.add(table.HOST_DISK_SIZE, host.disk_limit)


def _add_member(page: Page, member: JoinedNode) -> None:
    page.add(table.AGENT_TASKS, 0, "running")
    for state, count in member.tasks.count_by_state().items():
        page.add(table.AGENT_TASKS, count, state)
    page.add(table.AGENT_CONNECTED, bool(member.session.connected_to))
    page.add(table.AGENT_SESSIONS, member.session.started)
    page.add(table.AGENT_HEARTBEATS, member.session.heartbeats)
    page.add(table.AGENT_UNACKNOWLEDGED, member.session.unacknowledged)
    page.add(table.AGENT_NETWORKS, member.assigned.networks.applied_index)
    if member.role.manager is not None:
        page.add(table.MANAGER_RESTARTS, member.role.manager.restarts)
    try:
        page.add(table.NODE_EXPIRY, member.tls.read().peer.expires_at)
    except SwarmError as error:
        log.warning("the metrics lack the certificate's expiry: %s", error)


async def _add_containers(page: Page, member: JoinedNode, runtime: Runtime, host: HostUsage, known: set[str]) -> None:
    """Adds services that tasks of this node call to `known`. Most nodes know all services, but call only a few."""
    services = {each.virtual_ip: each.name for each in member.assigned.mirror.services.values() if each.virtual_ip}
    known &= set(services.values())
    for worker in member.tasks.running():
        try:
            stats = await runtime.stats(worker.task_id)
            called = await member.data_plane.called(worker.task_id)
        except SwarmError:  # it has just exited
            continue
        for address, count in called.items():
            if address in services:
                page.add(table.VIRTUAL_IP_CONNECTIONS, count, services[address])
                known.add(services[address])
        task = worker.task
        name = task_name(task.service_name, task.slot, member.record.node_id)
        labels = (*worker.service, name, worker.task_id)
        for counter in (table.FAILED_PROBES, table.OOM_KILLS):  # `increase()` misses a series' first value
            page.add(counter, 0, *worker.service)
        page.add(table.CPU, stats.cpu_seconds, *labels)
        if stats.cpu_periods:
            page.add(table.CPU_PERIODS, stats.cpu_periods, *labels)
            page.add(table.THROTTLED_PERIODS, stats.throttled_periods, *labels)
        page.add(table.MEMORY, stats.memory_bytes, *labels)
        if stats.memory_limit < host.memory_limit:  # without a limit, the runtime reports the host's memory
            page.add(table.MEMORY_LIMIT, stats.memory_limit, *labels)
        page.add(table.PROCESSES, stats.pids, *labels)
        page.add(table.RECEIVED, stats.received_bytes, *labels)
        page.add(table.SENT, stats.sent_bytes, *labels)
        page.add(table.DISK_READ, stats.read_bytes, *labels)
        page.add(table.DISK_WRITTEN, stats.written_bytes, *labels)
    for name in known:
        page.add(table.VIRTUAL_IP_CONNECTIONS, 0, name)
