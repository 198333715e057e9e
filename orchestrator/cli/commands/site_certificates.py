"""`swarmctl route ca | renew`: the certificates of routes."""

from typing import Annotated

import typer
from swarm.specs.networking.domains import parse_domain
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session


def ca(context: typer.Context) -> None:
    """Print the certificate of the internal CA, which signs the domains that no public authority signs."""
    response = session(context).control().call(lambda stub: stub.GetSiteAuthority, control.GetSiteAuthorityRequest())
    for line in response.certificate_pem.decode().splitlines():
        output.line(line)


def renew(context: typer.Context, domains: Annotated[list[str], typer.Argument(metavar="DOMAIN…")]) -> None:
    """Renew the certificates of domains now, or retry their failed orders. `route ls` shows the result."""
    managers = session(context).control()
    for domain in [parse_domain(text) for text in domains]:
        request = control.RenewSiteCertificateRequest(domain=domain)
        output.line(managers.call(lambda stub: stub.RenewSiteCertificate, request).spec.name)
