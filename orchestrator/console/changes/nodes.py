"""Changes of nodes, and of the certificates that their proxies serve."""

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from swarm.specs.networking.domains import parse_domain
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import ForecastRequest

from orchestrator.client.forecasts import get_forecast
from orchestrator.client.objects import AVAILABILITIES, get_node, list_services
from orchestrator.console.changes.plan import ConsoleChange, Form, Plan, Subject
from orchestrator.console.paths import node_path
from orchestrator.console.reading import read_routes
from orchestrator.wording.departures import Departures
from orchestrator.wording.forecasts import forecast_findings, outcomes, statement
from orchestrator.wording.objects import name_of
from orchestrator.wording.users import when

if TYPE_CHECKING:
    from orchestrator.client.session import Session


def _read_domain(session: Session, text: str) -> Subject[str]:
    domain = parse_domain(text)
    routes = (each for each in read_routes(session.control()) if each.route.domain == domain)
    expiry = next((when(each.expires_at) for each in routes if each.HasField("expires_at")), "")
    return Subject("domain", domain, domain, {"Expiry of the certificate": expiry}, "domains")


def _renew(session: Session, domain: str, _: Form) -> Plan:
    request = control.RenewSiteCertificateRequest(domain=domain)
    return Plan(
        f"Renew the certificate of {domain}?",
        ["Orders a certificate now. The current one is served until the new one arrives"],
        lambda: session.control().call(lambda stub: stub.RenewSiteCertificate, request),
    )


def _read(session: Session, reference: str) -> Subject[types.Node]:
    """Reads the node and the facts that a confirmation compares.

    They leave out its version, which also changes with its reports."""
    node = get_node(session.control(), reference)
    availability = next((word for word, each in AVAILABILITIES.items() if each == node.spec.availability), "active")
    return Subject("node", name_of(node), node, {"Availability": availability}, node_path(node.id))


def _drain(session: Session, node: types.Node, _: Form) -> Plan:
    """Shows what `node drain --dry-run` shows."""
    (forecast,) = get_forecast(session.overview(), ForecastRequest(drain=node.id)).forecasts
    listed = session.control().call(lambda stub: stub.ListDepartures, control.GetRequest(reference=node.id))
    volumes, findings = Departures(node, name_of(node), listed.departures), forecast_findings(forecast)
    services = list_services(session.control())
    risks = [" → ".join(filter(None, (statement(each), each.advice))) for each in findings if not each.note]
    return Plan(
        f"Drain {name_of(node)}?",
        [
            "It gets no new tasks, and its tasks move if another node can take them",
            "Its page shows each task until that has stopped. Wait for that before you switch the host off",
        ],
        partial(_make_available, session, node, types.AVAILABILITY_DRAIN),
        warnings=volumes.staying("Would stay"),
        outlook=[*(statement(each) for each in findings if each.note), *volumes.would_move()],
        risks=[*risks, *volumes.interruption(services)],
        gist=[*outcomes(forecast), *volumes.each_move(services)],
    )


def _activate(session: Session, node: types.Node, _: Form) -> Plan:
    lines = ["It gets tasks again. Those that run elsewhere stay there"]
    activate = partial(_make_available, session, node, types.AVAILABILITY_ACTIVE)
    return Plan(f"Make {name_of(node)} active?", lines, activate)


def _make_available(session: Session, node: types.Node, availability: types.Availability.ValueType) -> None:
    request = control.UpdateNodeRequest(reference=node.id, spec=node.spec, version=node.meta.version)
    request.spec.availability = availability
    session.control().call(lambda stub: stub.UpdateNode, request)


CHANGES: Mapping[str, ConsoleChange[Any]] = {
    "renew": ConsoleChange(_read_domain, _renew),
    "drain": ConsoleChange(_read, _drain),
    "activate": ConsoleChange(_read, _activate),
}
