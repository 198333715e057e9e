"""Merges the access logs of all proxies into one stream, as `logs` does for tasks."""

from swarm.basics.errors import FailedPrecondition, InvalidArgument, NotFound
from swarm.identity.authorization import is_team_member
from swarm.rules.log_lines import Line
from swarm.v1.node_pb2 import AccessFilter

from orchestrator.api.services.logs import LogStream, NodeLogs
from orchestrator.core.queries.lookup import find_service
from orchestrator.core.queries.proxies import proxy_nodes
from orchestrator.core.queries.routes import services_with_routes
from orchestrator.core.store import Snapshot
from orchestrator.core.teams.visibility import visible_routed_services


class AccessLogStream(LogStream):
    """One `ServiceLogs` call with `access`."""

    def _find_subject(self, snapshot: Snapshot) -> None:
        if not self._may_have_more(snapshot):
            raise FailedPrecondition("access logs are off; turn them on: swarmctl swarm update --proxy-access-log")
        self._wanted = _filter(snapshot, self.request.reference)
        self._names: dict[str, str] = {}  # of the services, by id; the readers share it

    def _visible(self, lines: list[Line]) -> list[Line]:
        sees_all = not is_team_member(self.caller)
        return [line for line in lines if sees_all or line.source.notice or line.source.task_id in self._names]

    def _new_readers(self, snapshot: Snapshot) -> list[NodeLogs]:
        routed = visible_routed_services(snapshot, self.caller)
        self._names.update((service.id, service.spec.name) for service in routed)
        new = [node.id for node in proxy_nodes(snapshot) if node.id not in self._begun]
        self._begun.update(new)
        return [self._reader(node_id, self._names, self._wanted) for node_id in new]

    def _may_have_more(self, snapshot: Snapshot) -> bool:
        return snapshot.cluster is not None and snapshot.cluster.spec.proxy.access_log


def _filter(snapshot: Snapshot, reference: str) -> AccessFilter:
    """The filter for the domain or service that `reference` names. Raises NotFound, InvalidArgument."""
    if not reference:
        return AccessFilter()
    domain = reference.lower().removeprefix("https://").removesuffix("/")
    if "/" in domain:
        raise InvalidArgument(f"access logs are chosen by domain or service, not by path; write {domain.split('/')[0]}")
    served = {route.domain for service in services_with_routes(snapshot) for route in service.spec.routes}
    if served & {domain, f"*.{domain.partition('.')[2]}"}:
        return AccessFilter(domain=domain)
    try:
        return AccessFilter(service_id=find_service(snapshot, reference).id)
    except NotFound:
        raise NotFound(f'there is no domain and no service "{reference}"; `swarmctl route ls` lists them') from None
