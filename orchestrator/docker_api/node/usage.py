"""What containers do and use: `docker top`, `stats`, `diff`, and `docker system df`."""

from __future__ import annotations

import asyncio
import re
import shlex
import time
from collections.abc import AsyncGenerator

from swarm.clock import timestamp
from swarm.errors import FailedPrecondition, InvalidArgument
from swarm.host.process import run
from swarm.http.messages import Document
from swarm.identity.authorization import Action, allowed, authorize
from swarm.ids import container_id
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import inside_pb2 as inside
from swarm.v1 import node_pb2 as node

from orchestrator.docker import images, volumes
from orchestrator.docker.containers import chosen, is_up, listed
from orchestrator.docker.images import line_of
from orchestrator.docker.parts import Json
from orchestrator.docker.times import NEVER, when
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node.registry import default_registry
from orchestrator.docker_api.remote import acting
from orchestrator.docker_api.router import JSON, Routes

routes = Routes()
SECOND = 1_000_000_000  # nanoseconds
PERIOD = 1.0  # seconds between two samples
PS_TIMEOUT = 10.0
PS_OPTIONS = "-ef"


@routes.add("GET", "/containers/{name}/top")
async def top(call: Call) -> Json:
    """Runs `ps` with the client's arguments, and shows the rows of the container's processes.

    `ps` prints arguments and environments. So a client that may not see them gets the node's own list instead."""
    options = call.query.get("ps_args") or PS_OPTIONS
    if options != PS_OPTIONS:
        authorize(acting.get(), Action.SEE_SENSITIVE)
    found = await call.node.containers.Get(containers.ContainerRequest(reference=call.name))
    if not is_up(found):
        raise FailedPrecondition(f"container {found.id} is not running")
    looked = await call.node.inside.Look(inside.LookRequest(references=[found.id], processes=True))
    if not allowed(acting.get(), Action.SEE_SENSITIVE):
        from orchestrator.docker.tasks import processes

        return processes(looked.tasks[0] if looked.tasks else inside.TaskUsage())
    pids = {str(process.pid) for task in looked.tasks for process in task.processes}
    try:
        arguments = shlex.split(options)
    except ValueError as error:
        raise InvalidArgument(f"ps_args: {error}") from error
    done = await run(["ps", *arguments], timeout=PS_TIMEOUT, check=False)
    if done.exit_code:
        raise InvalidArgument(f"ps: {done.complaint.strip()}")
    return _rows(done.text, pids)


def _rows(text: str, pids: set[str]) -> Json:
    """Raises InvalidArgument if there is no column for the process id."""
    head, *lines = text.splitlines() or [""]
    titles = head.split()
    if "PID" not in titles:
        raise InvalidArgument("Couldn't find PID field in ps output")
    place, last = titles.index("PID"), len(titles) - 1
    rows = [re.split(r"\s+", line.strip(), maxsplit=last) for line in lines]
    return {"Titles": titles, "Processes": [row for row in rows if len(row) > place and row[place] in pids]}


@routes.add("GET", "/containers/{name}/changes")
async def changes(call: Call) -> list[Json]:
    found = await call.node.containers.Changes(containers.ContainerRequest(reference=call.name))
    return [{"Path": each.path, "Kind": each.kind} for each in found.changes]


# ---------------------------------------------------------------------------------------------------------------- stats


@routes.add("GET", "/containers/{name}/stats")
async def stats(call: Call) -> Document | Json:
    found = await call.node.containers.Get(containers.ContainerRequest(reference=call.name))
    streams, one_shot = call.says("stream", default=True), call.says("one-shot")
    request = inside.LookRequest(references=[found.id], hosts=True)

    async def parts() -> AsyncGenerator[bytes, None]:
        before = None
        while True:
            now = await call.node.inside.Look(request)
            yield line_of(_sample(found, now, before))
            before = now
            await asyncio.sleep(PERIOD)

    if streams:
        return Document(parts(), JSON)
    before = None
    if not one_shot:
        before = await call.node.inside.Look(request)
        await asyncio.sleep(PERIOD)
    return _sample(found, await call.node.inside.Look(request), before)


def _sample(container: containers.LocalContainer, now: inside.LookResponse, before: inside.LookResponse | None) -> Json:
    used = now.tasks[0] if now.tasks else inside.TaskUsage()
    disks = [
        {"major": 0, "minor": 0, "op": word, "value": count}
        for word, count in (("read", used.read_bytes), ("write", used.written_bytes))
    ]
    traffic = {
        "rx_bytes": used.received_bytes, "rx_packets": 0, "rx_errors": 0, "rx_dropped": 0,
        "tx_bytes": used.sent_bytes, "tx_packets": 0, "tx_errors": 0, "tx_dropped": 0,
    }  # fmt: skip
    memory = {"usage": used.memory_bytes, "limit": used.memory_limit, "stats": {"inactive_file": 0}}
    return {
        "id": container_id(container.id),
        "name": f"/{container.name}",
        "read": when(timestamp(time.time())) if now.tasks else NEVER,
        "preread": when(timestamp(time.time() - PERIOD)) if before is not None else NEVER,
        "pids_stats": {"current": used.process_count} if now.tasks else {},
        "num_procs": 0,
        "storage_stats": {},
        "blkio_stats": {"io_service_bytes_recursive": disks if now.tasks else None},
        "cpu_stats": _processors(now),
        "precpu_stats": _processors(before or inside.LookResponse()),
        "memory_stats": memory if now.tasks else {},
        "networks": {"eth0": traffic} if now.tasks else {},
    }


def _processors(looked: inside.LookResponse) -> Json:
    """Clients divide the time that the container used by the time of all processors."""
    used = looked.tasks[0] if looked.tasks else inside.TaskUsage()
    host = looked.hosts[0] if looked.hosts else inside.HostUsage()
    total = int(used.cpu_seconds * SECOND)
    return {
        "cpu_usage": {"total_usage": total, "usage_in_kernelmode": 0, "usage_in_usermode": total},
        "system_cpu_usage": int(host.at * host.cpus * SECOND),
        "online_cpus": host.cpus,
        "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
    }


# ------------------------------------------------------------------------------------------------------- the whole host


@routes.add("GET", "/system/df")
async def disk_usage(call: Call) -> Json:
    wanted = call.query.every("type") or ["container", "image", "volume", "build-cache"]
    answer: Json = {"LayersSize": 0, "Images": [], "Containers": [], "Volumes": [], "BuildCache": []}
    if "image" in wanted:
        registry = await default_registry(call)
        found = (await call.node.images.List(node.ListImagesRequest(nameless=True))).images
        # Without a shared size, Docker's command line calls even the images of containers reclaimable.
        answer["Images"] = [
            images.listed(each, registry, call.api) | {"Containers": each.containers, "SharedSize": 0} for each in found
        ]
        answer["LayersSize"] = sum(each.size_bytes for each in found)
    if "container" in wanted:
        now = time.time()
        known = await call.node.containers.List(containers.ListContainersRequest(sizes=True))
        answer["Containers"] = [listed(each, now, sizes=True) for each in chosen(known.containers, {}, all_=True)]
    if "volume" in wanted:
        stored = (await call.node.volumes.List(node.ListNodeVolumesRequest(sizes=True))).volumes
        answer["Volumes"] = [volumes.shown_volume(each) for each in stored]
    return answer
