"""`swarmctl cert issue | ls | revoke`: certificates for users and for services outside the swarm.

The private key is created here and never leaves this host. The managers get only a signing request.
"""

import time
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.clock import rfc3339
from swarm.basics.errors import AlreadyExists, InvalidArgument, SwarmError
from swarm.basics.names import CLUSTER_PORT
from swarm.identity.keys import new_key_and_request
from swarm.identity.peers import TlsFiles
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.messages import as_json
from orchestrator.cli.formatting.tables import Cell
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.wording import words

ROLES = ("admin", "viewer", "server")
COLUMNS = ("SERIAL", "NAME", "ROLE", "ISSUED", "EXPIRES", "STATUS")
SHORT_SERIAL = 12  # characters of a serial number in a table; enough to distinguish thousands of certificates


def issue(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the user or server")],
    *,
    directory: Annotated[
        str, typer.Option("--output", "-o", metavar="DIR", help="Where node.key, node.pem and ca.pem are written")
    ],
    role: Annotated[
        str,
        typer.Option(
            "--role",
            metavar="admin|viewer|server",
            help="admin: full access; viewer: read-only; server: for a TLS server",
        ),
    ] = "admin",
    address: Annotated[
        list[str] | None, typer.Option("--address", metavar="ADDRESS", help="Host name or IP address of a server")
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Replace the certificate in DIR")] = False,
) -> None:
    """Create a key and issue a certificate for it."""
    if role not in ROLES:
        raise InvalidArgument(f"--role {role!r} is not known; write one of {', '.join(ROLES)}")
    if role == "server" and not address:
        raise InvalidArgument("--role server needs --address: the host names and IP addresses of the server")
    if role != "server" and address:
        raise InvalidArgument("--address belongs to --role server: users have no address")
    files = TlsFiles(Path(directory))
    if files.key.exists() and not force:
        raise AlreadyExists(f"{directory} holds a key already; name another directory, or replace it with --force")
    managers = session(context).control()
    keys = new_key_and_request(name)
    response = managers.call(
        lambda stub: stub.IssueCertificate,
        control.IssueCertificateRequest(csr_pem=keys.csr_pem, role=role, name=name, addresses=address or ()),
    )
    files.write(keys.key_pem, response.certificate_pem, response.ca_pem)
    output.line(f"Certificate of {name} ({role}) written to {directory}")
    if role != "server":
        where = _manager_addresses(managers)
        output.note(f"Use it with: swarmctl --host {where} --tls {directory} service ls")
        if _has_firewall(managers):
            output.note("The swarm's firewall must admit the machine that uses it:")
            output.note("  swarmctl swarm update --allow-from ADDRESS")
            output.note("If its address changes, use ssh instead: swarmctl --host ssh://USER@HOST")


def _has_firewall(managers: Managers) -> bool:
    try:
        return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest()).cluster.spec.firewall
    except SwarmError:  # it only decides about a hint
        return False


def _manager_addresses(managers: Managers) -> str:
    """The addresses of all managers, in the format of `--host`."""
    try:
        members = managers.call(lambda stub: stub.GetInfo, control.GetInfoRequest()).raft.members
    except SwarmError:  # not an error: the certificate exists, and the address is only a hint
        return f"HOST-OF-A-MANAGER:{CLUSTER_PORT}"
    return ",".join(member.address for member in members)


@takes(output.ListOptions)
def ls(context: typer.Context, *, options: output.ListOptions) -> None:
    """List the certificates of users and servers that have not expired."""
    response = session(context).control().call(lambda stub: stub.GetCluster, control.GetClusterRequest())
    now = time.time()
    output.print_list(
        options,
        COLUMNS,
        [each for each in response.cluster.certificates if each.expires_at.seconds > now],
        row=lambda each: _row(each, now, options.no_trunc),
        identity=lambda each: each.serial,
        document=as_json,
    )


def _row(certificate: types.IssuedCertificate, now: float, whole: bool) -> list[str | Cell]:
    revoked = certificate.HasField("revoked_at")
    return [
        certificate.serial if whole else certificate.serial[:SHORT_SERIAL],
        Cell(certificate.name, "bold"),
        certificate.role,
        words.ago(now - certificate.issued_at.seconds),
        rfc3339(certificate.expires_at.seconds, 0)[:10],
        Cell("Revoked", "red") if revoked else "Valid",
    ]


def revoke(
    context: typer.Context,
    certificates: Annotated[
        list[str],
        typer.Argument(metavar="NAME|SERIAL…", help="All certificates of a name, or one by its serial number"),
    ],
) -> None:
    """Revoke certificates of users and servers: the managers refuse them immediately."""
    managers = session(context).control()
    for reference in certificates:
        request = control.RevokeCertificateRequest(reference=reference)
        revoked = managers.call(lambda stub: stub.RevokeCertificate, request).certificates
        for each in revoked:
            if each.serial:
                output.line(each.serial)
            else:
                output.note(f"Certificates of {each.name} that `swarmctl cert ls` does not list are refused, too")
        if any(each.role == "server" for each in revoked):
            output.note(
                f"{reference}: clients of a server do not ask the managers whether its certificate was revoked; "
                "if its key is in wrong hands, replace the swarm's CA with `swarmctl swarm ca --rotate`"
            )
