"""Tracks the proxy nodes and what they hold: settings, and the routes with their certificates, secrets and logins.

All proxy nodes hold the same objects, so each is serialized once. References to secrets go into `ObjectsNeededByNodes`,
because a task of the node may use them too. A drained node stays a proxy node, because DNS still names it. Pure.

A *proxy node* runs the reverse proxy for HTTP and HTTPS. A *route* leads from a domain and path to a service. A *clone* is a
copy of a stack, its *original*.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any

from swarm.rules.routing import routed_service
from swarm.specs.https.console import CONSOLE_ID
from swarm.specs.https.proxies import is_proxy_node
from swarm.specs.https.routes import route_secrets
from swarm.v1 import types_pb2 as types
from swarm.v1.proxy_pb2 import Election, ProxyLogin, ProxySettings, RoutedService
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteCertificateSpec

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.needs import STEP, ObjectsNeededByNodes
from orchestrator.core.dispatcher.assignments.sections import SharedSection
from orchestrator.core.dispatcher.assignments.wire import Fragments
from orchestrator.core.identity.users.site_cookies import session_details_for_proxies
from orchestrator.core.queries.clone_guards import spec_with_effective_routes
from orchestrator.core.queries.clones import find_owning_clone, original_domains
from orchestrator.core.queries.floating import floating_address_election_settings
from orchestrator.core.queries.routes import console_service
from orchestrator.core.store import Key, Kind, Snapshot, kinds
from orchestrator.core.store.faults import Faults

SETTINGS_ID = "proxy"


class ProxyAssignments:
    """Tracks the proxy nodes, and the routes, certificates, logins and settings that they must hold.

    It registers the secrets of the routes in `needs`, for each proxy node.
    """

    def __init__(self, needs: ObjectsNeededByNodes, faults: Faults) -> None:
        self._guard = partial(faults.guard, STEP)
        self._needs = needs
        self._selection: object = None  # what `is_proxy_node` reads of the cluster
        self._election: Election | None = None
        self._nodes: set[str] = set()
        self._up: set[str] = set()  # those of them that are not down
        self._held = SharedSection("proxies")
        self._changes: Fragments = {}
        self._routed: set[str] = set()  # services
        self._clones: set[str] = set()  # those of them that follow the routes of an original
        self._service_of: dict[str, str] = {}  # by revision
        self._used = ObjectsNeededByNodes()  # the secrets of each service
        self._secrets: set[Key] = set()

    def assignments_of(self, node_id: str) -> Iterable[bytes]:
        return self._held.fragments.values() if node_id in self._nodes else ()

    def apply(self, snapshot: Snapshot, touched: Mapping[Kind[Any], list[str]]) -> dict[str, Fragments]:
        """Updates the state for the `touched` objects, which may have changed. Returns the changes for each node."""
        for service_id in self._affected_services(snapshot, touched):
            with self._guard(kinds.SERVICE, service_id):
                self._update_routes(snapshot, service_id)
        for key, _, _ in self._used.take_changes():
            self._update_secret_references(key)
        for id_ in touched.get(kinds.SITE_CERTIFICATE, ()):
            stored = snapshot.table(kinds.SITE_CERTIFICATE).get(id_)
            self._put_object(
                SiteCertificate, id_, _without_renewal_state(stored) if stored is not None and stored.in_use else None
            )
        for id_ in _affected_login_session_ids(snapshot, touched):
            login = None  # an outdated one could keep rights that its user has lost
            with self._guard(kinds.CREDENTIAL, id_):
                login = session_details_for_proxies(snapshot, id_)
            self._put_object(ProxyLogin, id_, login)
        cluster = snapshot.cluster or types.Cluster()
        if kinds.CLUSTER in touched or kinds.NODE in touched or kinds.SECRET in touched:
            with self._guard(kinds.CLUSTER, cluster.id):
                self._election = floating_address_election_settings(snapshot)
        is_selected = self._refresh_proxy_node_selection(snapshot, cluster, touched.get(kinds.NODE, []))
        settings = _proxy_settings(cluster, self._election, len(self._up))
        self._put_object(ProxySettings, SETTINGS_ID, settings if self._routed else None)

        changes, self._changes = self._changes, {}
        sent = dict.fromkeys(self._nodes, changes) if changes else {}
        for node_id, selected in is_selected.items():
            if selected and node_id not in self._nodes:
                self._nodes.add(node_id)
                self._needs.add_references(node_id, self._secrets)
                sent[node_id] = self._held.fragments
            elif not selected and node_id in self._nodes:
                self._nodes.remove(node_id)
                self._needs.remove_references(node_id, self._secrets)
                sent[node_id] = {key: wire.removal_fragment(key) for key in (*self._held.fragments, *changes)}
        return sent

    def _refresh_proxy_node_selection(
        self, snapshot: Snapshot, cluster: types.Cluster, node_ids: list[str]
    ) -> dict[str, bool]:
        """Maps node ids to whether the node is a proxy node now.

        The keys are `node_ids`, plus all other nodes if the swarm's proxy settings have changed. It also records which
        proxy nodes are up.
        """
        if (selection := (cluster.spec.proxy, cluster.named_proxies)) != self._selection:
            self._selection, node_ids = selection, [*node_ids, *snapshot.nodes.ids()]
        is_selected = dict.fromkeys(node_ids, False)
        self._up.difference_update(node_ids)
        for node in filter(None, map(snapshot.nodes.get, node_ids)):
            is_selected[node.id] = is_proxy_node(cluster, node)
            if is_selected[node.id] and node.status.state != types.NODE_STATE_DOWN:
                self._up.add(node.id)
        return is_selected

    def _affected_services(self, snapshot: Snapshot, touched: Mapping[Kind[Any], list[str]]) -> Collection[str]:
        """The ids of the services whose routes may have changed.

        These are the services that changed or that got or lost a revision. Clones are added if any service or secret changed,
        and the web console if the swarm's settings or a secret changed.
        """
        service_ids = dict.fromkeys(touched.get(kinds.SERVICE, ()))
        if service_ids or kinds.SECRET in touched:
            service_ids.update(dict.fromkeys(self._clones))
        if kinds.CLUSTER in touched or kinds.SECRET in touched:
            service_ids[CONSOLE_ID] = None
        for revision_id in touched.get(kinds.REVISION, ()):
            if (revision := snapshot.revisions.get(revision_id)) is not None:
                service_ids[revision.service_id] = None
            elif revision_id in self._service_of:
                service_ids[self._service_of.pop(revision_id)] = None
        return service_ids

    def _update_routes(self, snapshot: Snapshot, service_id: str) -> None:
        service = console_service(snapshot) if service_id == CONSOLE_ID else snapshot.services.get(service_id)
        routed, clone, secrets = None, None, set()
        if service is not None and service.spec.routes and not service.removing:  # its domains are free already
            routed, clone = (
                build_routed_service_message(snapshot, service),
                find_owning_clone(snapshot, service.spec.name),
            )
            self._service_of.update({each.id: service_id for each in snapshot.revisions.of_service(service_id)})
            secrets = {(kinds.SECRET, secret.id) for secret in route_secrets(routed.routes)}
        self._put_object(RoutedService, service_id, routed)
        self._used.remove_references(service_id, list(self._used.needed_by(service_id)))
        self._used.add_references(service_id, secrets)
        (self._routed.discard if routed is None else self._routed.add)(service_id)
        (self._clones.add if clone else self._clones.discard)(service_id)

    def _update_secret_references(self, key: Key) -> None:
        is_used = bool(self._used.nodes_needing(key))
        if is_used != (key in self._secrets):
            self._secrets ^= {key}
            for node_id in self._nodes:
                (self._needs.add_references if is_used else self._needs.remove_references)(node_id, [key])

    def _put_object(self, type_: Any, id_: str, message: Any) -> None:
        """Adds or replaces an object that proxy nodes hold. None removes the object."""
        key = wire.generic_object_key(type_, id_)
        change = self._held.put(
            key, wire.generic_object_fragment(message, memory_only=True) if message is not None else None
        )
        if change is not None:
            self._changes[key] = change


def build_routed_service_message(snapshot: Snapshot, service: types.Service) -> RoutedService:
    """Builds the message that tells the proxies a service's routes. A clone's routes get its original's access rules."""
    revisions = snapshot.revisions.of_service(service.id)
    routed = routed_service(service, revisions, spec_with_effective_routes(snapshot, service.spec).routes)
    if clone := find_owning_clone(snapshot, service.spec.name):
        routed.original_domains.extend(sorted(original_domains(snapshot, clone)))
    return routed


def _affected_login_session_ids(snapshot: Snapshot, touched: Mapping[Kind[Any], list[str]]) -> Iterable[str]:
    """The ids of the users' login sessions that changed, or whose rights may have changed."""
    yield from touched.get(kinds.CREDENTIAL, ())
    if kinds.USER in touched or kinds.PROVIDER in touched:
        yield from (session.id for session in snapshot.table(kinds.CREDENTIAL) if session.site_cookies)


def _proxy_settings(cluster: types.Cluster, election: Election | None, proxies: int) -> ProxySettings:
    thumbprint = cluster.site_keys.acme_thumbprint
    return ProxySettings(
        id=SETTINGS_ID, spec=cluster.spec.proxy, acme_thumbprint=thumbprint, election=election, proxies=proxies
    )


def _without_renewal_state(certificate: SiteCertificate) -> SiteCertificate:
    """The certificate without the state of its renewal, so that a failed renewal causes no message to the proxies."""
    return SiteCertificate(
        id=certificate.id,
        spec=SiteCertificateSpec(name=certificate.spec.name),
        chain_pem=certificate.chain_pem,
        private_key_pem=certificate.private_key_pem,
        issuer=certificate.issuer,
        wanted_issuer=certificate.wanted_issuer,
        expires_at=certificate.expires_at,
    )
