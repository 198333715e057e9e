"""Tracks the tasks that are assigned to nodes, and derives their endpoints and the updates for their agents. Pure.

A small record for each task lists the networks and other stored objects that the task uses, so that they can be released when
the task changes or is removed. It also has the task's *phase*: starting, serving (it gets connections) or stopping. Most status
reports leave the phase unchanged and need not be sent to the agent, so they cause no further work.

While a service's last task is being replaced, it gets connections until it exits or another task serves. Taking it out of the
load balancing earlier would only refuse connections that it could still serve. If the task ignored its stop signal, that outage
would last for the whole grace period.
"""

import sys
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import NamedTuple

from swarm.rules.task_causes import is_out_of_service, is_silent
from swarm.specs.templates import values_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.assignments.endpoints import (
    EndpointPhase,
    awaits_health,
    endpoint_phase_of,
    endpoints_of,
)
from orchestrator.core.dispatcher.assignments.needs import STEP, ObjectsNeededByNodes
from orchestrator.core.dispatcher.assignments.networks import NetworkEndpoints
from orchestrator.core.store import Key, Snapshot, copy_of, kinds
from orchestrator.core.store.collector import acyclic
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.tables import NodeTable
from orchestrator.core.store.task_table import TaskTable


@acyclic
class _UsedObjects(NamedTuple):
    """The stored objects and the networks that a task uses. Tasks that use the same ones share one instance."""

    service_id: str
    needs: tuple[Key, ...]
    networks: tuple[str, ...]


@acyclic
class _TaskRecord(NamedTuple):
    node_id: str
    phase: EndpointPhase
    uses: _UsedObjects


@acyclic
class _PhaseCounts:
    """The number of a service's tasks in each phase."""

    def __init__(self) -> None:
        self.tasks = self.starting = self.coming = self.serving = 0
        self.leaving: set[str] = set()
        self.serve_on = False  # the leaving tasks serve, because no other task does and one soon will
        self.is_starting = False  # `starting` after the last batch


class TaskRecords:
    """Tracks the assigned tasks.

    The objects that the tasks use are registered in `needs`, and their endpoints in `endpoints`.
    """

    def __init__(
        self, needs: ObjectsNeededByNodes, endpoints: NetworkEndpoints, ingress_id: str, faults: Faults
    ) -> None:
        self._faults = faults
        self._to_retry: set[str] = set()  # the tasks whose update raised an error in the last batch
        self._needs = needs
        self._endpoints = endpoints
        self._ingress_id = ingress_id
        self._records: dict[str, _TaskRecord] = {}
        self._before = TaskTable()  # the tasks that the records describe
        self._nodes_before = NodeTable()
        self._tallies: dict[str, _PhaseCounts] = {}  # by service
        self._stopping: dict[str, int] = {}  # node → number of stopping tasks
        self._live_nodes: set[str] = set()
        self._suspect_nodes: set[str] = set()
        self._counted: dict[str, _PhaseCounts] = {}  # the tallies that this batch changed
        self._uses: dict[tuple[object, ...], _UsedObjects] = {}  # found in this batch

    @property
    def stopping_nodes(self) -> Collection[str]:
        return self._stopping.keys()

    def apply(
        self, snapshot: Snapshot, task_ids: Iterable[str], node_ids: Iterable[str], diff: AssignmentDiff | None
    ) -> None:
        """Updates the records for these tasks and nodes, which may have changed. Adds the agents' updates to `diff`."""
        tasks = snapshot.tasks
        self._to_retry = {fault.id for fault in self._faults.found if fault.kind is kinds.TASK}
        for node_id in node_ids:
            node = snapshot.nodes.get(node_id)
            (self._live_nodes.add if _is_live(node) else self._live_nodes.discard)(node_id)
            (self._suspect_nodes.add if _is_down_but_may_run_tasks(node) else self._suspect_nodes.discard)(node_id)
            if not self._records or _node_facts_affecting_endpoints(node) == _node_facts_affecting_endpoints(
                self._nodes_before.get(node_id)
            ):
                continue
            for task in tasks.on_node(node_id):
                if task.id in self._records:
                    with self._faults.guard(STEP, kinds.TASK, task.id):
                        self._update_record_and_diff(snapshot, task.id, task, diff)
                    self._update_endpoints_of_task(snapshot, task)  # a hostname may contain the node's
        for task_id in task_ids:
            with self._faults.guard(STEP, kinds.TASK, task_id):
                self._update_record_and_diff(snapshot, task_id, tasks.get(task_id), diff)
        self._update_leaving_endpoints(snapshot)
        self._before, self._nodes_before = tasks, snapshot.nodes
        if diff is not None:
            # Hold updates back only while the service still has starting tasks.
            diff.begin_serving = {key: id_ for key, id_ in diff.begin_serving.items() if self._tallies[id_].starting}

    def _update_leaving_endpoints(self, snapshot: Snapshot) -> None:
        """Decides for each changed service whether its *leaving* tasks still get connections, and updates their endpoints.

        A task is leaving if it could take connections, but is stopping, or its node is faulty or sends no heartbeats. It gets
        connections only while no other task of its service serves, and another task is expected to.
        """
        for service_id, tally in self._counted.items():
            serve_on = tally.coming > 0 and tally.serving == 0
            if (serve_on, tally.starting > 0) != (tally.serve_on, tally.is_starting):
                tally.serve_on, tally.is_starting = serve_on, tally.starting > 0
                for task_id in sorted(tally.leaving):
                    self._update_endpoints_of_task(snapshot, snapshot.tasks[task_id])
            if not tally.tasks:
                del self._tallies[service_id]
        self._counted, self._uses = {}, {}

    def _update_record_and_diff(
        self, snapshot: Snapshot, task_id: str, task: types.Task | None, diff: AssignmentDiff | None
    ) -> None:
        old = self._records.get(task_id)
        node_id = task.node_id if task is not None else ""
        is_live, is_suspect = node_id in self._live_nodes, node_id in self._suspect_nodes
        phase = (
            endpoint_phase_of(task, node_is_live=is_live, node_is_suspect=is_suspect)
            if task is not None and node_id
            else None
        )
        if old is not None and (phase is None or node_id != old.node_id):
            self._remove_record(task_id, old, diff)
            old = None
        if task is None or phase is None:
            return
        if old is None or task_id in self._to_retry or _must_send_to_agent(self._before[task_id], task, phase):
            new = _TaskRecord(sys.intern(node_id), phase, self._objects_used_by(snapshot, task, phase))
            if diff is not None:
                diff.nodes.setdefault(node_id, {})[wire.task_key(task_id)] = wire.task_fragment(task)
                if not task.opens_slot:
                    diff.replacing.add(node_id)
        elif old.phase != phase:
            new = _TaskRecord(old.node_id, phase, old.uses)
        else:
            return
        self._replace_record(task_id, old, new)
        if new.uses.networks:
            self._update_endpoints_of_task(snapshot, task)
            if diff is not None and old is not None and phase.serving:
                for network_id in old.uses.networks:
                    diff.begin_serving[wire.endpoint_key(network_id, task_id)] = new.uses.service_id

    def _replace_record(self, task_id: str, old: _TaskRecord | None, new: _TaskRecord) -> None:
        self._records[task_id] = new
        if old is None or old.uses is not new.uses:
            self._needs.add_references(new.node_id, new.uses.needs)
            if old is not None:
                self._release_used_objects(task_id, old, kept=new.uses.networks)
        if old is not None:
            self._adjust_phase_counts(task_id, old, -1)
        self._adjust_phase_counts(task_id, new, 1)

    def _remove_record(self, task_id: str, old: _TaskRecord, diff: AssignmentDiff | None) -> None:
        del self._records[task_id]
        self._release_used_objects(task_id, old, kept=())
        self._adjust_phase_counts(task_id, old, -1)
        if diff is not None:
            key = wire.task_key(task_id)
            diff.nodes.setdefault(old.node_id, {})[key] = wire.removal_fragment(key)

    def _release_used_objects(self, task_id: str, old: _TaskRecord, *, kept: tuple[str, ...]) -> None:
        self._needs.remove_references(old.node_id, old.uses.needs)
        for network_id in old.uses.networks:
            if network_id not in kept:
                self._endpoints.remove_endpoint(network_id, old.uses.service_id, task_id, old.node_id)

    def _adjust_phase_counts(self, task_id: str, record: _TaskRecord, step: int) -> None:
        node_id, phase, (service_id, _, _) = record
        tally = self._counted.get(service_id)
        if tally is None:
            tally = self._counted[service_id] = self._tallies.setdefault(service_id, _PhaseCounts())
        tally.tasks += step
        tally.starting += step * phase.starting
        tally.coming += step * phase.coming
        tally.serving += step * phase.serving
        if phase.leaving:
            (tally.leaving.add if step > 0 else tally.leaving.discard)(task_id)
        if phase.stopping:
            self._stopping[node_id] = self._stopping.get(node_id, 0) + step
            if not self._stopping[node_id]:
                del self._stopping[node_id]

    def _update_endpoints_of_task(self, snapshot: Snapshot, task: types.Task) -> None:
        record = self._records.get(task.id)
        if record is None or not record.uses.networks:
            return
        tally = self._tallies[record.uses.service_id]
        serving = record.phase.serving or (record.phase.leaving and tally.serve_on)
        node, revision = snapshot.nodes.get(record.node_id), snapshot.revisions.get(task.revision_id)
        named = revision is not None and bool(revision.spec.task.container.hostname)
        with self._faults.guard(STEP, kinds.TASK, task.id):
            starting = record.node_id in self._live_nodes and awaits_health(record.phase, revision)
            for endpoint in endpoints_of(task, node, revision, self._ingress_id, serving=serving, starting=starting):
                if endpoint.network_id == self._ingress_id:
                    endpoint.leaving = serving and record.phase.stopping
                elif tally.is_starting and node is not None and is_silent(node):
                    endpoint.serving = False
                self._endpoints.put_endpoint(endpoint, record.node_id, named=named)

    def _objects_used_by(self, snapshot: Snapshot, task: types.Task, phase: EndpointPhase) -> _UsedObjects:
        """The objects that the task needs on its node. An ended task needs only its revision of the service's spec."""
        service_id, revision_id, attachments = task.service_id, task.revision_id, task.attachments
        networks = tuple([one.network_id for one in attachments[:]]) if attachments and phase.placed else ()
        key = service_id, revision_id, networks, phase.placed
        uses = self._uses.get(key)
        if uses is None:
            needs: list[Key] = [(kinds.REVISION, revision_id)] if revision_id else []
            if phase.placed:
                needs += [(kinds.SERVICE_LOGINS, service_id), *((kinds.NETWORK, id_) for id_ in networks)]
            uses = _UsedObjects(service_id, tuple(needs), networks)  # enough to keep it running
            with self._faults.guard(STEP, kinds.TASK, task.id):
                revision = snapshot.revisions.get(revision_id) if phase.placed else None
                needs += kinds.keys_used_by_task(revision.spec.task) if revision is not None else ()
                uses = self._uses[key] = _intern_used_objects(uses._replace(needs=tuple(needs)))
        return uses


def _is_live(node: types.Node | None) -> bool:
    return node is not None and node.status.state != types.NODE_STATE_DOWN


def _is_down_but_may_run_tasks(node: types.Node | None) -> bool:
    """Whether the node is down only for a broken disk, broken tunnels or missing heartbeats. Its tasks may still run."""
    return node is not None and (is_out_of_service(node) or is_silent(node))


def _node_facts_affecting_endpoints(node: types.Node | None) -> object:
    """The facts about a node that affect the endpoints of its tasks. Most reports of a node change none of them."""
    placeholders = node and values_of(types.Task(), types.ServiceSpec(), node.description)
    return _is_live(node), _is_down_but_may_run_tasks(node), node is not None and is_silent(node), placeholders


@lru_cache(maxsize=4096)
def _intern_used_objects(uses: _UsedObjects) -> _UsedObjects:
    """Returns the same object for equal values, also across batches."""
    return uses


def _must_send_to_agent(old: types.Task, new: types.Task, phase: EndpointPhase) -> bool:
    """Whether the task's agent must be told of the change from `old` to `new`. `phase` is that of `new`.

    A change of only the metadata or the status is not sent, because the agent reports the status itself. A change to a final
    state is sent all the same: a manager may have set that state, and the task's ports are then free.
    """
    if not phase.placed and old.status.state != new.status.state:
        return True
    reported = copy_of(old)
    reported.meta.CopyFrom(new.meta)
    reported.status.CopyFrom(new.status)
    return reported != new
