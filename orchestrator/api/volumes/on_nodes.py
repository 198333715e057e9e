"""Lists, removes and copies volumes by calling the agents of the nodes that hold them.

The store does not have the nodes' volumes. In a large swarm, lists come from the reports in the nodes' sessions; otherwise, and
for removals and transfers, the nodes are asked. The response names the nodes that did not reply, because these may hold
the volume too.
"""

import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition, InUse, InvalidArgument, NotFound, SwarmError
from swarm.basics.names import and_more, is_volume_name, some_of
from swarm.host.restic import METADATA_TIMEOUT
from swarm.identity.peers import Peer
from swarm.rpc import reads
from swarm.rpc.streams import first_of, relayed
from swarm.rules.volume_versions import Relation, compare
from swarm.specs.storage.patterns import is_pattern
from swarm.specs.storage.volumes import DRIVER, copy_holders, driver_name, plugin_of
from swarm.specs.syntax.fields import label_matches
from swarm.v1 import control_pb2, node_pb2, types_pb2
from swarm.v1.node_pb2_grpc import NodeVolumesStub

from orchestrator.api.listing import MAX_PAGE, Predicate, matching, page
from orchestrator.api.nodes.agents import call_agent
from orchestrator.api.nodes.reads import AgentReader
from orchestrator.api.volumes.checks import check_dispensable
from orchestrator.api.volumes.emptiness import empty_volumes
from orchestrator.core.objects.backups import find_volume_with_backup_plan
from orchestrator.core.objects.in_use import check_removable
from orchestrator.core.queries.lookup import find_node, name_of_task
from orchestrator.core.queries.standby import may_belong_to_original_swarm
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import node_name, reported_volume_names
from orchestrator.core.teams.visibility import VisibilityFilter
from orchestrator.core.volumes.backups.schedule import backup_repository
from orchestrator.core.volumes.contents import contents_on_node, known_contents
from orchestrator.core.volumes.dependents import describe_dependents_at_risk
from orchestrator.core.volumes.emptying import VolumeReplacement
from orchestrator.core.volumes.leftovers import nodes_with_removable_leftovers
from orchestrator.core.volumes.patterns import has_only_pattern_settings, pattern_for
from orchestrator.core.volumes.primary_nodes import (
    complete_copies_of,
    is_missing_on_primary,
    is_primary_lost,
    services_using_volume,
    volume_report_of,
)
from orchestrator.core.volumes.removal import check_volume_unused
from orchestrator.core.volumes.stranded import stranded_volume_names
from orchestrator.core.volumes.usage import mounts_volume, service_names_by_volume, tasks_by_node_and_volume

if TYPE_CHECKING:
    from swarm.v1.node_pb2_grpc import NodeVolumesAsyncStub

MAX_MISSING = 3  # unreachable nodes that an error names
LIST_TIMEOUT = 5.0  # seconds for a node's response
SIZES_TIMEOUT = 300.0  # seconds; to measure sizes, the node has to read the size of every file
REMOVE_TIMEOUT = 600.0

_FILTERS: Mapping[str, Predicate[control_pb2.VolumeSummary]] = {
    "name": lambda volume, value: value in volume.spec.name,  # matches any part of the name, as in Docker
    "label": lambda volume, value: label_matches(volume.spec.labels, value),
    "driver": lambda volume, value: driver_name(volume.spec.driver) == driver_name(value),
    "node": lambda volume, value: any(value in (node.node_id, node.node_name) for node in volume.nodes),
    "dangling": lambda volume, value: _truth(value, "dangling") != _is_used(volume),
    "leftover": lambda volume, value: _truth(value, "leftover") == any(node.leftover for node in volume.nodes),
}


class NodeVolumes:
    """The volumes on all nodes."""

    def __init__(self, agents: AgentReader) -> None:
        self._agents = agents

    def _agent(self, node: types_pb2.Node) -> NodeVolumesAsyncStub:
        return NodeVolumesStub(self._agents.channel(node))

    async def empty(self, snapshot: Snapshot, replacements: Iterable[VolumeReplacement]) -> set[str]:
        return await empty_volumes(self._agents, snapshot, replacements)

    async def listed(
        self, snapshot: Snapshot, request: control_pb2.ListVolumesRequest, caller: Peer
    ) -> control_pb2.ListVolumesResponse:
        summaries, missing = await self._summaries(snapshot, sizes=request.sizes, reported=not request.sizes)
        if request.patterns:
            summaries += _patterns(snapshot, summaries)
        visibility = VisibilityFilter(snapshot, caller)
        found = matching(
            (each for each in summaries if visibility.sees("volume", each.spec.name)), request.filters, _FILTERS
        )
        most = math.inf if request.large_pages else MAX_PAGE
        shown, token = page(found, lambda one: (one.spec.name, one.id), request.page_size, request.page_token, most)
        return control_pb2.ListVolumesResponse(volumes=shown, next_page_token=token, missing=missing)

    async def removed(
        self, snapshot: Snapshot, request: control_pb2.RemoveVolumeRequest
    ) -> control_pb2.RemoveVolumeResponse:
        """Removes the volume from one node or from all nodes. Raises NotFound, InUse."""
        name = request.name
        if request.leftover and find_node(snapshot, request.node).id not in nodes_with_removable_leftovers(
            snapshot, name
        ):
            raise FailedPrecondition(f'volume "{name}" is no longer a leftover on that node, so it stays')
        if request.node:
            nodes: Iterable[types_pb2.Node] = [find_node(snapshot, request.node)]
            await self._check_unshared(snapshot, find_node(snapshot, request.node), name)
        else:
            check_removable(snapshot, f'volume "{name}"', lambda user: mounts_volume(user.task, name))
            nodes = snapshot.nodes if is_volume_name(name) else ()  # a stored volume may have a name of one letter
        for node in nodes:
            check_volume_unused(snapshot, node, name)
            if request.node or name in reported_volume_names(node):
                check_dispensable(snapshot, node, name)
        volume = snapshot.table(kinds.VOLUME).by_name(name) or types_pb2.Volume()
        targets = (each.home.next_node_id for each in (volume, *snapshot.volumes.namesakes(name)))
        needed = {*targets, *(copy.node_id for copy in volume.copies)} if request.node else ()
        removal = node_pb2.RemoveNodeVolumeRequest(
            name=name, keep_copy=any(node.id in needed for node in nodes), force=request.force
        )
        result = control_pb2.RemoveVolumeResponse()
        # The primary node comes first: it may refuse, and until it has answered it may send copies.
        await self._remove_from([node for node in nodes if node.id == volume.home.node_id], removal, result)
        others = await self._may_have([node for node in nodes if node.id != volume.home.node_id], name)
        await self._remove_from(others, removal, result)
        result.nodes.sort()
        missing = result.missing
        if removal.keep_copy and not result.nodes and not missing:
            raise InUse(
                f'node "{request.node}" only keeps a copy of volume "{name}", which the swarm needs; for fewer copies: '
                f"swarmctl volume update --copies N {name}"
            )
        if not result.nodes and (request.node or not volume.id):
            raise NotFound(
                f'volume "{name}" was not found{_and_missing(missing)}; `swarmctl volume ls` lists what is there'
            )
        return result

    async def _may_have(self, nodes: Sequence[types_pb2.Node], name: str) -> list[types_pb2.Node]:
        """These nodes, except those that say in their session that they have no trace of the volume."""
        request, absent = node_pb2.FindNodeVolumeRequest(name=name), [node_pb2.FindNodeVolumeResponse(found=False)]
        results = await self._agents.in_sessions(reads.FIND_VOLUME, [(node, request) for node in nodes], LIST_TIMEOUT)
        return [node for node, result in zip(nodes, results, strict=True) if result != absent]

    async def _check_unshared(self, snapshot: Snapshot, node: types_pb2.Node, name: str) -> None:
        """Raises InUse if the node's volume is a plugin's, and a service uses it anywhere.

        A plugin may delete the data for all nodes."""
        if node.description.volume_drivers and (services := service_names_by_volume(snapshot).get(name)):
            request = node_pb2.ListNodeVolumesRequest()
            listed = await call_agent(node, lambda node: self._agent(node).List(request, timeout=LIST_TIMEOUT))
            if any(each.spec.name == name and plugin_of(each.spec) for each in listed.volumes):
                raise InUse(
                    f'the plugin may delete volume "{name}" for all nodes; remove service "{min(services)}" first'
                )

    async def _remove_from(
        self,
        nodes: Sequence[types_pb2.Node],
        removal: node_pb2.RemoveNodeVolumeRequest,
        result: control_pb2.RemoveVolumeResponse,
    ) -> None:
        """Adds the answers of the nodes to `result`. Raises the error of a node that refuses."""
        responses, missing = await self._agents.call(
            nodes, lambda node: self._agent(node).Remove(removal, timeout=REMOVE_TIMEOUT)
        )
        result.missing.extend(missing)
        for node, response in responses:
            if not isinstance(response, SwarmError):
                result.nodes.append(node_name(node))
                result.reclaimed_bytes += response.reclaimed_bytes
            elif not isinstance(response, NotFound):
                raise type(response)(f'node "{node_name(node)}": {response}')

    async def removed_copy(
        self, snapshot: Snapshot, request: control_pb2.RemoveVolumeRequest
    ) -> control_pb2.RemoveVolumeResponse:
        """Removes a superseded copy from a node. Raises FailedPrecondition if the node has none."""
        name, node = request.name, find_node(snapshot, request.node)
        summaries, _ = await self._summaries(snapshot)
        copies = (copy for summary in summaries if summary.spec.name == name for copy in summary.unused_copies)
        if not any(copy.node_id == node.id and copy.superseded for copy in copies):
            raise FailedPrecondition(
                f'node "{node_name(node)}" has no copy of volume "{name}" that is safe to remove; '
                "`swarmctl volume ls` shows what it has"
            )
        removal = node_pb2.RemoveNodeVolumeRequest(name=name)
        response = await call_agent(node, lambda node: self._agent(node).RemoveCopy(removal, timeout=REMOVE_TIMEOUT))
        return control_pb2.RemoveVolumeResponse(nodes=[node_name(node)], reclaimed_bytes=response.reclaimed_bytes)

    async def transferred(
        self,
        snapshot: Snapshot,
        requests: AsyncIterator[control_pb2.VolumeTransfer],
        on_restored: Callable[[control_pb2.VolumeTransfer.Start, str], Awaitable[None]],
    ) -> AsyncGenerator[control_pb2.VolumeTransfer]:
        """Copies an archive from a node to the caller, or from the caller to a node.

        `on_restored` is called with the node's id when the node has restored the volume."""
        first = await first_of(requests, "start")
        start, node = first.start, await self._holder(snapshot, first.start)
        if node.status.state == types_pb2.NODE_STATE_DOWN:
            raise FailedPrecondition(f'node "{node_name(node)}" is down; choose another one with --node')
        if start.restore and not start.staged:
            check_volume_unused(snapshot, node, start.name, ", or add --restart")
        if start.backup_id:
            source = find_volume_with_backup_plan(snapshot, start.backup_of or start.name)
            start.repository.CopyFrom(backup_repository(snapshot, source.spec.backups, source.spec.name))
            counts = source.home.node_id in ("", node.id) or source.home.conflict or is_primary_lost(snapshot, source)
            start.apart = source.spec.name != start.name or not counts
        async with aclosing(
            relayed(self._agent(node).Transfer, first, requests, f'node "{node_name(node)}"')
        ) as responses:
            async for response in responses:
                if response.HasField("end") and start.restore:
                    await on_restored(start, node.id)
                yield response

    async def backups(
        self, snapshot: Snapshot, request: control_pb2.ListBackupsRequest, own_id: str
    ) -> control_pb2.ListBackupsResponse:
        """Lists the backups in the volume's repository through a node. `own_id`: this manager's node. Raises SwarmError."""
        volume = find_volume_with_backup_plan(snapshot, request.volume)
        is_away = is_primary_lost(snapshot, volume) or may_belong_to_original_swarm(
            snapshot, snapshot.nodes[volume.home.node_id]
        )
        node = find_node(snapshot, request.node or (own_id if is_away else volume.home.node_id))
        place = backup_repository(snapshot, volume.spec.backups, volume.spec.name)
        return await call_agent(node, lambda node: self._agent(node).ListBackups(place, timeout=METADATA_TIMEOUT))

    async def _holder(self, snapshot: Snapshot, start: control_pb2.VolumeTransfer.Start) -> types_pb2.Node:
        """The node that the caller named, or the only one that has the volume. Raises NotFound, InvalidArgument."""
        if start.node:
            return find_node(snapshot, start.node)
        volume = snapshot.table(kinds.VOLUME).by_name(start.name)
        if start.backup_of and not snapshot.nodes.with_volume(start.name) and not (volume and volume.home.node_id):
            volume = snapshot.table(kinds.VOLUME).by_name(start.backup_of)  # a new volume goes beside the original
        if volume is not None and volume.home.node_id in snapshot.nodes:
            return snapshot.nodes[volume.home.node_id]
        summaries, missing = await self._summaries(snapshot)
        holders = {node.node_id for one in summaries if one.spec.name == start.name for node in one.nodes}
        if missing:  # the current contents may be on a node that did not answer
            holders.update(node.id for node in snapshot.nodes.with_volume(start.name))
        if len(holders) == 1:
            holder = snapshot.nodes[holders.pop()]
            if start.backup_id:
                _check_may_read_backups(snapshot, holder, start)
            return holder
        if holders:
            names = some_of(sorted(map(snapshot.nodes.name_of, holders)))
            raise InvalidArgument(
                f'volume "{start.name}" is on several nodes ({names}){_and_missing(missing)}; choose one with --node'
            )
        advice = "; choose the node for it with --node" if start.restore else ""
        raise NotFound(f'volume "{start.name}" was not found on any node{_and_missing(missing)}{advice}')

    async def _summaries(  # noqa: C901
        self, snapshot: Snapshot, *, sizes: bool = False, reported: bool = False
    ) -> tuple[list[control_pb2.VolumeSummary], list[str]]:
        """All volumes that are declared or exist on nodes, and a sentence for each node that did not answer.

        `reported`: a node's last report will do."""
        found = {each.spec.name: _summary(snapshot, each) for each in snapshot.volumes if not each.HasField("namesake")}
        timeout = SIZES_TIMEOUT if sizes else LIST_TIMEOUT
        request = node_pb2.ListNodeVolumesRequest(sizes=sizes)
        responses, missing = await self._agents.read(
            reads.REPORTED_VOLUMES if reported else reads.VOLUMES, ((node, request) for node in snapshot.nodes), timeout
        )
        using = tasks_by_node_and_volume(snapshot)
        for node, response in responses:
            if isinstance(response, SwarmError):
                missing.append(f'node "{node_name(node)}": {response}')
                continue
            for node_volume in response.volumes:
                name = node_volume.spec.name
                node_volume.node_id, node_volume.node_name = node.id, node_name(node)
                tasks = {task.id: name_of_task(task) for task in using.get((node.id, name), ())}
                for id_ in node_volume.tasks:  # the agent also knows which tasks use anonymous volumes
                    task = snapshot.tasks.get(id_)
                    tasks[id_] = id_ if task is None else name_of_task(task)
                node_volume.tasks[:] = sorted(tasks.values())
                summary = found.setdefault(name, control_pb2.VolumeSummary(spec=node_volume.spec))
                summary.nodes.append(node_volume)
        _add_missing(snapshot, found)
        for node, response in responses:
            if not isinstance(response, SwarmError):
                _add_unused_copies(snapshot, found, node, response.stored_copies)
        services, waiting = service_names_by_volume(snapshot), stranded_volume_names(snapshot)
        for name in services.keys() - found.keys():
            if name in waiting or any(
                node.status.state == types_pb2.NODE_STATE_DOWN for node in snapshot.nodes.with_volume(name)
            ):
                found[name] = control_pb2.VolumeSummary(spec=types_pb2.VolumeSpec(name=name))
        copies = {node.id: response.copies for node, response in responses if not isinstance(response, SwarmError)}
        for summary in found.values():
            for copy in summary.copies:  # the times in the nodes' reports are older
                if summary.id in copies.get(copy.node_id, ()):
                    copy.contents_at.CopyFrom(copies[copy.node_id][summary.id].contents_at)
            summary.earlier_copies.sort(key=lambda each: each.contents_at.ToNanoseconds(), reverse=True)
            holders = snapshot.nodes.with_volume(summary.spec.name)
            down = (node for node in holders if node.status.state == types_pb2.NODE_STATE_DOWN)
            summary.down_nodes.extend(sorted(map(node_name, down)))
            _mark_leftovers(snapshot, summary)
            summary.spec.driver = summary.spec.driver or DRIVER
            summary.services.extend(sorted(services.get(summary.spec.name, ())))
            summary.stranded = summary.spec.name in waiting
        return list(found.values()), missing


def _check_may_read_backups(snapshot: Snapshot, node: types_pb2.Node, start: control_pb2.VolumeTransfer.Start) -> None:
    """Raises InvalidArgument if only its own report would get a worker the secret of the backups."""
    source = find_volume_with_backup_plan(snapshot, start.backup_of or start.name)
    is_trusted = node.role == types_pb2.NODE_ROLE_MANAGER or node.id in (source.home.node_id, source.backup.node_id)
    if not is_trusted and (node.id, start.name) not in tasks_by_node_and_volume(snapshot, node.id):
        raise InvalidArgument(
            f'node "{node_name(node)}" reports volume "{start.name}", but no task uses it there; '
            "to send it the backups' secret, name it with --node"
        )


def _summary(snapshot: Snapshot, volume: types_pb2.Volume) -> control_pb2.VolumeSummary:
    summary = control_pb2.VolumeSummary(id=volume.id, spec=volume.spec)
    if has_only_pattern_settings(volume) and snapshot.table(kinds.VOLUME_PATTERN).by_name(volume.model.name):
        summary.pattern = volume.model.name
    if volume.home.node_id:
        summary.home.CopyFrom(volume.home)
        summary.backup.CopyFrom(volume.backup)
        if is_primary_lost(snapshot, volume):
            summary.empty_warning = describe_dependents_at_risk(
                snapshot, services_using_volume(snapshot, volume)
            ).strip()
        summary.froze.CopyFrom(volume_report_of(snapshot.nodes.get(volume.home.node_id), volume).froze)
        for copy in complete_copies_of(snapshot, volume):
            comparison = copy.held.comparison
            summary.copies.add(
                node_id=copy.node.id,
                node_name=node_name(copy.node),
                contents_at=copy.held.contents_at,
                compared_at=comparison.finished_at if comparison.HasField("finished_at") else None,
                differing_files=comparison.differing,
            )
    return summary


def _patterns(snapshot: Snapshot, volumes: Sequence[control_pb2.VolumeSummary]) -> list[control_pb2.VolumeSummary]:
    stored = snapshot.table(kinds.VOLUME_PATTERN)
    found = {each.spec.name: control_pb2.VolumeSummary(id=each.id, spec=each.spec) for each in stored}
    for volume in sorted(volumes, key=lambda each: each.spec.name):
        if pattern := pattern_for(snapshot, volume.spec.name):
            entry = found[pattern.name]
            (entry.followers if volume.pattern == pattern.name else entry.left_out).append(volume.spec.name)
    return list(found.values())


def _entry(found: dict[str, control_pb2.VolumeSummary], name: str) -> control_pb2.VolumeSummary:
    """The volume's summary. Adds one if only traces of the volume are left, so that users can remove them."""
    return found.setdefault(name, control_pb2.VolumeSummary(spec=types_pb2.VolumeSpec(name=name)))


def _mark_leftovers(snapshot: Snapshot, summary: control_pb2.VolumeSummary) -> None:
    removable = nodes_with_removable_leftovers(snapshot, summary.spec.name)
    for each in summary.nodes:
        each.leftover = each.node_id in removable


def _add_missing(snapshot: Snapshot, found: dict[str, control_pb2.VolumeSummary]) -> None:
    """Notes the nodes that have lost the files of a volume. Their responses are newer than their reports."""
    lost = {(name, node.id) for node in snapshot.nodes for name in node.description.missing_volumes}
    lost |= {
        (one.spec.name, one.home.node_id)
        for one in snapshot.table(kinds.VOLUME)
        if is_missing_on_primary(snapshot, one)
    }
    for name, node_id in sorted(lost):
        summary = _entry(found, name)
        if all(node.node_id != node_id for node in summary.nodes):
            summary.missing_nodes.append(snapshot.nodes.name_of(node_id))


def _add_unused_copies(
    snapshot: Snapshot,
    found: dict[str, control_pb2.VolumeSummary],
    node: types_pb2.Node,
    stored: Iterable[node_pb2.StoredCopy],
) -> None:
    """Notes the copies of one node that no volume needs.

    A copy may be all that is left of a lost primary node. So it is superseded only if the primary node reported the volume, and
    the volume has all writes of the copy."""
    for copy in stored:
        for at in copy.earlier:
            _entry(found, copy.name).earlier_copies.add(node_id=node.id, node_name=node_name(node), contents_at=at)
        volume = snapshot.table(kinds.VOLUME).by_name(copy.name) or types_pb2.Volume()
        if node.id in copy_holders(volume):
            continue
        summary = _entry(found, copy.name)
        is_on_primary = any(one.node_id == volume.home.node_id for one in summary.nodes) and not is_primary_lost(
            snapshot, volume
        )
        is_same = not copy.volume_id or _is_contained(snapshot, volume, node, copy)
        summary.unused_copies.add(
            node_id=node.id,
            node_name=node_name(node),
            size_bytes=copy.size_bytes if copy.HasField("size_bytes") else None,
            superseded=is_on_primary and is_same,
        )


def _is_contained(
    snapshot: Snapshot, volume: types_pb2.Volume, node: types_pb2.Node, copy: node_pb2.StoredCopy
) -> bool:
    found = known_contents(snapshot, copy.name, also=node.id)
    own, reported = contents_on_node(found, volume.home.node_id, own=True), contents_on_node(found, node.id, own=False)
    if own is not None and reported is not None:
        return not volume.home.conflict and compare(own.contents, reported.contents) is Relation.OLDER
    return (copy.volume_id, copy.generation) == (volume.id, volume.home.generation)


def _is_used(volume: control_pb2.VolumeSummary) -> bool:
    return bool(volume.services) or is_pattern(volume.spec.name) or any(node.tasks for node in volume.nodes)


def _truth(value: str, key: str) -> bool:
    if value.lower() not in ("true", "1", "false", "0"):
        raise InvalidArgument(f"filter {key}={value}: say true or false")
    return value.lower() in ("true", "1")


def _and_missing(missing: Sequence[str]) -> str:
    return "".join(f"; {each}" for each in missing[:MAX_MISSING]) + and_more(missing, MAX_MISSING)
