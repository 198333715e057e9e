"""The calls about routes and their certificates, and the checks of their settings."""

from collections.abc import Iterator

from swarm.basics.errors import AlreadyExists, FailedPrecondition, NotFound
from swarm.host.labs import in_lab
from swarm.rpc.servers import current_peer
from swarm.specs.https.console import console_spec
from swarm.specs.https.proxies import DEFAULT_CONSTRAINTS, FORGEABLE, forgeable_constraints, is_proxy_node, remembered
from swarm.specs.networking.domains import parse_domain
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.routes_pb2 import AcmeSpec, ProxySpec
from swarm.v1.site_certificates_pb2 import SiteCertificate, SiteProblem

from orchestrator.api.calls import Calls, Context, require_written
from orchestrator.api.route_list import list_routes
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.proxies import could_worker_pose_as_proxy, proxy_nodes
from orchestrator.core.services.routes import check_routes
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.hidden import without_hidden_fields
from orchestrator.core.store.tables import node_name
from orchestrator.features.https import internal_ca, orders, staging
from orchestrator.features.https.issuers import acme_directory_url
from orchestrator.validation.acme import OFF


def check_acme_change(snapshot: Snapshot, old: AcmeSpec, new: AcmeSpec) -> None:
    """Raises NotFound and FailedPrecondition if a new setting would have no effect."""
    if new.dns_secret not in ("", old.dns_secret) and not snapshot.table(kinds.SECRET).named(new.dns_secret):
        raise NotFound(f'acme.dns_secret: there is no secret "{new.dns_secret}"; `swarmctl secret create` makes one')
    if new.directory not in ("", OFF, old.directory) and not acme_directory_url(new, in_lab=in_lab()):
        raise FailedPrecondition("acme.directory: a lab calls no public authority; use one with a private address")


def check_address_change(snapshot: Snapshot, old: ProxySpec, new: ProxySpec) -> None:
    """Raises AlreadyExists if a new floating address belongs to a node, and NotFound for a missing secret."""
    for node in snapshot.nodes:
        for address in (node.description.address, node.description.data_path_address):
            if address in new.addresses and address not in old.addresses:
                raise AlreadyExists(f"proxy.addresses: {address} belongs to node {node_name(node)}; choose a free one")
    secret = new.address_secret
    if secret not in ("", old.address_secret) and not snapshot.table(kinds.SECRET).named(secret):
        raise NotFound(f'proxy.address_secret: there is no secret "{secret}"; `swarmctl secret create` makes one')


def check_proxy_constraints(snapshot: Snapshot, new: types_pb2.Cluster) -> None:
    """Raises FailedPrecondition if the constraints of `new` let a worker choose itself, or take all sites offline."""
    before = set(map(parse_constraint, require_cluster(snapshot).spec.proxy.constraints))
    added = [text for text in forgeable_constraints(new) if parse_constraint(text) not in before]
    if added and could_worker_pose_as_proxy(snapshot, new):
        raise FailedPrecondition(
            f"proxy.constraints: {FORGEABLE.format(added[0])}; choose the nodes by node.labels, node.id or node.role"
        )
    if proxy_nodes(snapshot) and not any(is_proxy_node(new, node) for node in snapshot.nodes):
        constraints = " and ".join(new.spec.proxy.constraints or DEFAULT_CONSTRAINTS)
        raise FailedPrecondition(
            f"proxy.constraints: no node meets {constraints}, so all sites would go offline; "
            "correct the constraints, or first label or add the node"
        )


def constraint_warnings(snapshot: Snapshot, old: ProxySpec) -> Iterator[str]:
    """Warns of each new constraint of the proxies that names no node."""
    cluster = require_cluster(snapshot)
    before = set(map(parse_constraint, old.constraints))
    for text in cluster.spec.proxy.constraints:
        named = remembered(cluster, constraint := parse_constraint(text))
        if constraint not in before and named is not None and not named.node_ids:
            yield f"{text}: no node has that name; it will mean the next node that joins under it"


def check_console_change(snapshot: Snapshot, old: types_pb2.ClusterSpec, new: types_pb2.ClusterSpec) -> None:
    """Raises AlreadyExists if a service has the console's new domain, or the ports of the proxy."""
    if new.console == old.console:
        return
    if service := next(iter(snapshot.services.with_domain(new.console.domain)), None):
        raise AlreadyExists(
            f'{new.console.domain} is a domain of service "{service.spec.name}"; the console needs one of its own'
        )
    check_routes(snapshot, console_spec(new), console_spec(old))


class SiteCalls(Calls):
    """A part of `ControlService`."""

    async def ListRoutes(self, request: control_pb2.ListRequest, context: Context) -> control_pb2.ListRoutesResponse:
        caller = current_peer()
        return await self._shown(request, lambda snapshot: list_routes(snapshot, request, caller, self.clock.wall()))

    async def GetSiteAuthority(
        self, request: control_pb2.GetSiteAuthorityRequest, context: Context
    ) -> control_pb2.GetSiteAuthorityResponse:
        await self._read()
        await self.transactions.update(
            lambda snapshot: internal_ca.changes_to_create_missing_keys(snapshot, self.clock.wall())
        )
        keys = require_cluster(self.store.snapshot()).site_keys
        return control_pb2.GetSiteAuthorityResponse(certificate_pem=keys.ca_pem)

    async def RenewSiteCertificate(
        self, request: control_pb2.RenewSiteCertificateRequest, context: Context
    ) -> SiteCertificate:
        written = await self._write(
            SiteCertificate,
            request.request_id,
            lambda snapshot: orders.changes_to_renew_now(snapshot, request.domain, self.clock.wall()),
        )
        certificate: SiteCertificate = without_hidden_fields(require_written(written))
        return certificate

    async def TestSiteCertificate(
        self, request: control_pb2.TestSiteCertificateRequest, context: Context
    ) -> SiteProblem:
        domain = parse_domain(request.domain)
        await self.GetSiteAuthority(control_pb2.GetSiteAuthorityRequest(), context)  # also makes the account's key
        snapshot = self.store.snapshot()
        directory = acme_directory_url(require_cluster(snapshot).spec.acme, in_lab=in_lab())
        return await staging.order_test_certificate(snapshot, domain, directory)
