"""Computes which objects each node's agent must hold, and which updates it must get when the store changes.

A node's *assignments* are:

* the node's tasks that are not removed yet, and the objects that they need (`task_records`), for example revisions and
  networks;
* the networks of the node's standalone containers;
* the volumes of which the node has the primary copy or another copy (`volumes`);
* the images that the node stores for the swarm, because they are in no registry;
* the names of the images that the node would need if one of these volumes failed over to it (`failover_images`);
* on proxy nodes, the routes with their certificates and secrets (`proxies`);
* the ingress network;
* all endpoints and services on these networks, but only a few endpoints of each very large service (`samples`);
* every other node, as a peer;
* the settings of the WireGuard mesh, if the swarm has one.

`AssignmentTracker` keeps the assignments of the whole swarm. It serializes each endpoint, service and peer once, and all
sessions share the bytes. `apply` turns a batch of store events into one `AssignmentDiff`, and each session picks its parts.
So a change costs in proportion to the number of nodes that it affects.

If processing an object raises an exception, the nodes keep its previous version (`Faults`), and still get their tasks.

This module does no I/O. Each manager process has one instance, which the dispatcher updates.
"""

import random
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any

from swarm.basics.names import DEFAULT_NETWORK
from swarm.rules.assignment_digests import peer_section
from swarm.v1 import dispatcher_pb2 as dispatcher

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.diff import AssignmentDiff
from orchestrator.core.dispatcher.assignments.endpoints import (
    endpoints_of_standalone_containers,
    is_assigned,
    service_endpoints_of,
    tunnel_peer_of,
)
from orchestrator.core.dispatcher.assignments.failover_images import FailoverImageTracker
from orchestrator.core.dispatcher.assignments.large_services import LargeServiceThreshold
from orchestrator.core.dispatcher.assignments.needs import STEP, ObjectsNeededByNodes
from orchestrator.core.dispatcher.assignments.networks import GroupChange, NetworkEndpoints, NetworkGroup
from orchestrator.core.dispatcher.assignments.objects import serialize_stored_object, wire_key
from orchestrator.core.dispatcher.assignments.proxies import ProxyAssignments
from orchestrator.core.dispatcher.assignments.samples import EndpointSamples, NetworkJoinsAndLeaves, SampleReader
from orchestrator.core.dispatcher.assignments.sections import Digests, SharedSection
from orchestrator.core.dispatcher.assignments.task_records import TaskRecords
from orchestrator.core.dispatcher.assignments.volumes import VolumeLocations
from orchestrator.core.dispatcher.assignments.wire import Fragments
from orchestrator.core.store import Key, Kind, Snapshot, kinds
from orchestrator.core.store.faults import STRICT, Faults


class AssignmentTracker:
    """Keeps each node's assignments, the objects that its agent must hold, in step with the store."""

    def __init__(
        self,
        snapshot: Snapshot,
        threshold: LargeServiceThreshold | None = None,
        seed: str = "",
        faults: Faults = STRICT,
    ) -> None:
        self._faults = faults
        self._guard = partial(faults.guard, STEP)
        self._threshold = threshold or LargeServiceThreshold()
        self._rng = random.Random(seed)
        self._rebuild(snapshot)

    @property
    def index(self) -> int:
        return self.snapshot.index

    def _rebuild(self, snapshot: Snapshot) -> None:
        self.snapshot, self._is_consistent = snapshot, False
        self._ingress_id, self._default_id = _ingress_and_default_ids(snapshot)
        self._needs = ObjectsNeededByNodes()
        self._endpoints = NetworkEndpoints()
        self.samples = EndpointSamples(self._endpoints, self._rng)
        self._tasks = TaskRecords(self._needs, self._endpoints, self._ingress_id, self._faults)
        self._proxies = ProxyAssignments(self._needs, self._faults)
        self._service_networks: dict[str, tuple[str, ...]] = {}
        self._peers: dict[str, SharedSection] = {}  # by name
        self._mesh = wire.mesh_fragment(snapshot.cluster)
        # node → its standalone containers, with their networks
        self._attachments: dict[str, frozenset[tuple[str, str]]] = {}
        self._volume_places = VolumeLocations(self._faults)
        self._failover_nodes = FailoverImageTracker(self._faults)
        self._image_holders: dict[str, set[str]] = {}
        followed: list[Kind[Any]] = [
            kinds.NODE,
            kinds.VOLUME,
            kinds.IMAGE,
            kinds.SERVICE,
            kinds.TASK,
            kinds.SITE_CERTIFICATE,
            kinds.CLUSTER,
            kinds.CREDENTIAL,
        ]
        self._update_changed_objects({kind: list(snapshot.table(kind).ids()) for kind in followed}, None)
        self._needs.take_changes()
        self._endpoints.take_changes(self._task_count_if_large)
        self._finish_batch()

    def _finish_batch(self) -> None:
        self._faults.end_round()
        self._is_consistent = True

    def _task_count_if_large(self, group: NetworkGroup) -> int:
        with self._guard(kinds.SERVICE, group.service_id):
            return self._threshold.task_count_if_large(self.snapshot, group)
        return group.size

    def apply(self, snapshot: Snapshot, keys: Collection[Key] | None) -> AssignmentDiff | None:
        """Updates the assignments to `snapshot`, and returns how they changed.

        `keys` names the objects that may have changed, or is None if events were lost. The result is None if everything was
        computed anew. Every session then needs all its assignments again.
        """
        touched: dict[Kind[Any], list[str]] = {}
        again = [(fault.kind, fault.id) for fault in self._faults.found if fault.kind]
        for kind, id_ in dict.fromkeys([*(keys or ()), *again]):
            touched.setdefault(kind, []).append(id_)
        special = self._ingress_id, self._default_id
        if (
            keys is None
            or not self._is_consistent
            or (kinds.NETWORK in touched and _ingress_and_default_ids(snapshot) != special)
        ):
            if snapshot is not self.snapshot or not self._is_consistent:
                self._rebuild(snapshot)
            return None
        self.snapshot, self._is_consistent = (
            snapshot,
            False,
        )  # an exception outside of the guards leaves them half updated
        diff = AssignmentDiff(snapshot.index)
        for kind, ids in touched.items():
            if kind.named_by is not None or kind in (kinds.SERVICE_LOGINS, kinds.IMAGE):
                for id_ in ids:
                    self._add_changed_object_to_diff((kind, id_), diff)
        self._update_changed_objects(touched, diff)
        if kinds.CLUSTER in touched:
            self._update_mesh(diff)
        diff.networks, large = self._endpoints.take_changes(self._task_count_if_large)
        self._add_networks_to_diff(touched.get(kinds.NETWORK, ()), diff)
        moves = self._add_needed_objects_to_diff(diff)
        self._add_endpoint_samples_to_diff(large, moves, diff)
        self._finish_batch()
        return diff

    # ----------------------------------------------------------------------------------------- queries of a session

    def all_assignments_of(
        self, node_id: str, held: Digests | None = None, reader: SampleReader | None = None
    ) -> list[bytes]:
        """All assignments of the node, serialized. `held` has the digests of the sets of objects that its agent already holds.

        Endpoints of very large services are included only if `reader`, which identifies a session, is given. The session is
        then registered, so that later diffs include the changes of these endpoints until `samples.forget_session` is called.
        """
        network_ids, held = sorted(self.networks_of(node_id)), held or {}
        fragments = self.samples.register_session(reader, network_ids, held) if reader is not None else []
        for network_id in network_ids:
            fragments.append(serialize_stored_object(self.snapshot, (kinds.NETWORK, network_id)))
            fragments += self._endpoints.common_section(network_id).fragments_to_send(held)
        own = peer_section(node_id)
        for name, peers in self._peers.items():
            fragments += (
                peers.fragments_to_send_without(wire.peer_key(node_id), held)
                if name == own
                else peers.fragments_to_send(held)
            )
        if self._mesh is not None:
            fragments.append(self._mesh)
        for key in self._needs.needed_by(node_id):
            if key[0] is not kinds.NETWORK:
                fragments += self._serialize_object_with_endpoints(key).values()
        fragments += self._proxies.assignments_of(node_id)
        fragments += self._failover_nodes.assignments_of(node_id)
        fragments += [wire.task_fragment(task) for task in self.snapshot.tasks.on_node(node_id) if is_assigned(task)]
        return fragments

    def networks_of(self, node_id: str) -> set[str]:
        """The networks that the node must set up."""
        networks = {id_ for kind, id_ in self._needs.needed_by(node_id) if kind is kinds.NETWORK}
        if self._ingress_id:
            networks.add(self._ingress_id)
        return networks

    @property
    def stopping_nodes(self) -> Collection[str]:
        """The nodes that have a stopping task. Their agents wait until all live nodes have withdrawn its endpoints."""
        return self._tasks.stopping_nodes

    def has_stopping_task(self, node_id: str) -> bool:
        return node_id in self._tasks.stopping_nodes

    # ------------------------------------------------------------------------------------------ following the store

    def _update_changed_objects(self, touched: Mapping[Kind[Any], list[str]], diff: AssignmentDiff | None) -> None:
        node_ids = touched.get(kinds.NODE, ())
        for node_id in node_ids:
            with self._guard(kinds.NODE, node_id):
                self._update_peer(node_id, diff)
                self._update_standalone_containers(node_id)
        self._update_volume_nodes(touched.get(kinds.VOLUME, ()), node_ids)
        for digest in touched.get(kinds.IMAGE, ()):
            with self._guard(kinds.IMAGE, digest):
                self._update_image_holders(digest)
        for service_id in touched.get(kinds.SERVICE, ()):
            with self._guard(kinds.SERVICE, service_id):
                self._update_service_endpoints(service_id)
        self._tasks.apply(self.snapshot, touched.get(kinds.TASK, ()), node_ids, diff)
        for node_id, fragments in self._proxies.apply(self.snapshot, touched).items():
            if diff is not None:
                _add_to_diff(fragments, [node_id], diff)
                diff.proxies.update([node_id] if fragments else ())
        for node_id, fragments in self._failover_nodes.apply(self.snapshot, touched).items():
            if diff is not None:
                _add_to_diff(fragments, [node_id], diff)

    def _update_peer(self, node_id: str, diff: AssignmentDiff | None) -> None:
        node = self.snapshot.nodes.get(node_id)
        peer = tunnel_peer_of(node) if node is not None else None
        fragment = wire.change_fragment(dispatcher.AssignedObject(peer=peer)) if peer is not None else None
        name, key = peer_section(node_id), wire.peer_key(node_id)
        change = self._peers.setdefault(name, SharedSection(name)).put(key, fragment)
        if change is not None and diff is not None:
            diff.all_nodes[key] = change

    def _update_mesh(self, diff: AssignmentDiff) -> None:
        before, self._mesh = self._mesh, wire.mesh_fragment(self.snapshot.cluster)
        if self._mesh != before:
            diff.all_nodes[wire.MESH] = self._mesh or wire.removal_fragment(wire.MESH)
            diff.all_must_acknowledge = True  # so it does not wait behind a large deployment

    def _update_standalone_containers(self, node_id: str) -> None:
        """Updates the endpoints of this node's standalone containers, and assigns their networks to the node."""
        node = self.snapshot.nodes.get(node_id)
        found = (
            {(one.network_id, one.task_id): (one, name) for one, name in endpoints_of_standalone_containers(node)}
            if node
            else {}
        )
        before, after = self._attachments.pop(node_id, frozenset()), frozenset(found)
        for network_id, container_id in sorted(before - after):
            self._endpoints.remove_endpoint(network_id, container_id, container_id, node_id)
            self._endpoints.put_service(network_id, container_id, None)
        for (network_id, container_id), (endpoint, name) in found.items():
            self._endpoints.put_endpoint(endpoint, node_id, named=True)
            self._endpoints.put_service(network_id, container_id, name)
        if after:
            self._attachments[node_id] = after
        self._needs.add_references(node_id, [(kinds.NETWORK, network_id) for network_id, _ in after - before])
        self._needs.remove_references(node_id, [(kinds.NETWORK, network_id) for network_id, _ in before - after])

    def _update_volume_nodes(self, volume_ids: Iterable[str], node_ids: Iterable[str]) -> None:
        """Reassigns to nodes the changed volumes, and the volumes that the changed nodes began or ceased to report."""
        for volume_id, (before, after) in self._volume_places.update_locations(
            self.snapshot, volume_ids, node_ids
        ).items():
            for node_id in before - after:
                self._needs.remove_references(node_id, [(kinds.VOLUME, volume_id)])
            for node_id in after - before:
                self._needs.add_references(node_id, [(kinds.VOLUME, volume_id)])

    def _update_image_holders(self, digest: str) -> None:
        image = self.snapshot.table(kinds.IMAGE).get(digest)
        before = self._image_holders.pop(digest, set())
        after = {holder.node_id for variant in image.variants for holder in variant.holders} if image else set()
        if after:
            self._image_holders[digest] = after
        for node_id in before - after:
            self._needs.remove_references(node_id, [(kinds.IMAGE, digest)])
        for node_id in after - before:
            self._needs.add_references(node_id, [(kinds.IMAGE, digest)])

    def _update_service_endpoints(self, service_id: str) -> None:
        service = self.snapshot.services.get(service_id)
        found = (
            {one.network_id: one for one in service_endpoints_of(service, self._ingress_id, self._default_id)}
            if service is not None and not service.removing  # its name and ports are free already
            else {}
        )
        for network_id in {*self._service_networks.pop(service_id, ()), *found}:
            self._endpoints.put_service(network_id, service_id, found.get(network_id))
        if found:
            self._service_networks[service_id] = tuple(found)

    # --------------------------------------------------------------------------------------------- filling the diff

    def _add_changed_object_to_diff(self, key: Key, diff: AssignmentDiff) -> None:
        """Adds a changed or removed object to `diff`, for the nodes that hold the object."""
        holders = self._needs.nodes_needing(key)
        if holders:
            _add_to_diff({wire_key(key): serialize_stored_object(self.snapshot, key)}, holders, diff)

    def _add_networks_to_diff(self, changed_ids: Iterable[str], diff: AssignmentDiff) -> None:
        for network_id in changed_ids:
            fragment = serialize_stored_object(self.snapshot, (kinds.NETWORK, network_id))
            diff.networks.setdefault(network_id, {})[wire.network_key(network_id)] = fragment
        if self._ingress_id in diff.networks:
            diff.all_nodes.update(diff.networks.pop(self._ingress_id))
            diff.all_must_acknowledge = True
        for network_id in diff.networks:
            # Copy the set, because the diff may be read after the next batch was applied.
            diff.network_nodes[network_id] = set(self._needs.nodes_needing((kinds.NETWORK, network_id)))

    def _add_endpoint_samples_to_diff(
        self, large: Mapping[NetworkGroup, GroupChange], moves: NetworkJoinsAndLeaves, diff: AssignmentDiff
    ) -> None:
        diff.readers, diff.sampled = (
            self.samples.apply_batch_to_sessions(large, moves, self._nodes_on_network),
            bool(large),
        )
        for network_id in {group.network_id for group, change in large.items() if change.withdraws}:
            if network_id == self._ingress_id:
                diff.all_must_acknowledge = True
            else:
                diff.network_nodes[network_id] = set(self._nodes_on_network(network_id))

    def _nodes_on_network(self, network_id: str) -> Collection[str]:
        if network_id == self._ingress_id:
            return list(self.snapshot.nodes.ids())
        return self._needs.nodes_needing((kinds.NETWORK, network_id))

    def _add_needed_objects_to_diff(self, diff: AssignmentDiff) -> NetworkJoinsAndLeaves:
        """Adds to `diff` the objects that each node newly needs, and the removal of those that it no longer needs.

        A network is added and removed together with its endpoints and services. Returns the nodes that joined or left each one.
        """
        moves = NetworkJoinsAndLeaves()
        for key, began, ceased in self._needs.take_changes():
            if key == (kinds.NETWORK, self._ingress_id) or not (began or ceased):
                continue
            is_network = key[0] is kinds.NETWORK
            content = self._serialize_object_with_endpoints(key)
            _add_to_diff(content, began, diff)
            if is_network:
                diff.joined.update(began)
                moves.joined[key[1]], moves.left[key[1]] = began, ceased
            if ceased:
                changed = diff.networks.get(key[1], ()) if is_network else ()
                _add_to_diff({gone: wire.removal_fragment(gone) for gone in (*content, *changed)}, ceased, diff)
        return moves

    def _serialize_object_with_endpoints(self, key: Key) -> Fragments:
        """The serialized object and, for a network, its endpoints and services.

        The result is empty for registry credentials that do not exist, because most services have none.
        """
        if key[0] is kinds.SERVICE_LOGINS and self.snapshot.get(*key) is None:
            return {}
        content = {wire_key(key): serialize_stored_object(self.snapshot, key)}
        if key[0] is kinds.NETWORK:
            content.update(self._endpoints.common_section(key[1]).fragments)
        return content


def _add_to_diff(fragments: Fragments, node_ids: Iterable[str], diff: AssignmentDiff) -> None:
    if not fragments:
        return
    for node_id in node_ids:
        diff.nodes.setdefault(node_id, {}).update(fragments)


def _ingress_and_default_ids(snapshot: Snapshot) -> tuple[str, str]:
    """The ids of the ingress network and the default network. An id is empty if the network does not exist."""
    ingress, default = snapshot.networks.ingress(), snapshot.networks.by_name(DEFAULT_NETWORK)
    return ingress.id if ingress is not None else "", default.id if default is not None else ""
