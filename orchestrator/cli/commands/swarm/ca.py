"""`swarmctl swarm ca`: prints the certificate of the swarm's CA, or replaces the CA."""

import time
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
from swarm.basics.names import some_of
from swarm.v1 import control_pb2 as control

from orchestrator.cli.flags.swarm_settings import ClusterFlags, change_cluster
from orchestrator.cli.flags.text_files import read_text
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, session
from orchestrator.cli.startup.lazy import takes

POLL_INTERVAL = 0.5  # seconds between two checks of a rotation's progress
_END = "-----END CERTIFICATE-----\n"


@dataclass
class AuthorityFlags:
    """The flags of `swarm ca`."""

    rotate: Annotated[bool, typer.Option("--rotate", help="Replace the CA, and all nodes' certificates")] = False
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return immediately instead of waiting")] = False
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Wait without showing progress")] = False
    ca_cert: Annotated[
        str | None,
        typer.Option("--ca-cert", metavar="FILE", help="Certificate (PEM) of your own CA; default: a new one"),
    ] = None
    ca_key: Annotated[str | None, typer.Option("--ca-key", metavar="FILE", help="Private key (PEM) of your own CA")] = (
        None
    )
    cert_expiry: Annotated[
        str | None,
        typer.Option("--cert-expiry", metavar="DURATION", help="Validity of nodes' certificates from now on"),
    ] = None
    format: Annotated[str, typer.Option("--format", metavar="pem|json", help="Output format")] = "pem"

    def __post_init__(self) -> None:
        output.check_format(self.format, ("pem", "json"))
        for flag, value in (
            ("--ca-cert", self.ca_cert), ("--ca-key", self.ca_key), ("--cert-expiry", self.cert_expiry),
            ("--detach", self.detach), ("--quiet", self.quiet),
        ):  # fmt: skip
            if value and not self.rotate:
                raise InvalidArgument(f"{flag} is for a rotation; add --rotate")
        if bool(self.ca_cert) != bool(self.ca_key):
            raise InvalidArgument("--ca-cert and --ca-key belong together")


@takes(AuthorityFlags)
def ca(context: typer.Context, *, options: AuthorityFlags) -> None:
    """Print the certificate of the swarm's CA, or replace the CA."""
    managers = session(context).control()
    if options.rotate:
        _rotate(managers, options)
        if options.detach:
            return
    certificates = _get_cluster(managers).cluster.ca.certificate_pem.decode()
    if options.format == "json":
        output.print_json({"certificate_pem": certificates})
    else:
        output.line(certificates.partition(_END)[0] + _END.rstrip("\n"))


def _rotate(managers: Managers, options: AuthorityFlags) -> None:
    request = control.RotateAuthorityRequest(
        certificate_pem=read_text(str(options.ca_cert)).encode() if options.ca_cert else b"",
        private_key_pem=read_text(str(options.ca_key)).encode() if options.ca_key else b"",
    )
    if options.cert_expiry is not None:
        change_cluster(managers, ClusterFlags(cert_expiry=options.cert_expiry))
    ending = managers.call(lambda stub: stub.RotateAuthority, request).ending
    if ending:
        names = ", ".join(sorted({f"{each.name} ({each.role})" for each in ending}))
        output.note(
            f"These certificates are refused once the rotation is complete: {names}. Issue new ones with `swarmctl cert issue`."
        )
    if options.detach:
        return
    try:
        _wait(managers, options.quiet)
    except KeyboardInterrupt:
        output.note("Stopped waiting; the rotation continues in the background.")
        raise


def _wait(managers: Managers, quiet: bool) -> None:
    """Waits until the swarm trusts only the new CA."""
    shown = None
    while True:
        response = _get_cluster(managers)
        if not response.HasField("rotation"):
            break
        if response.rotation != shown and not quiet:
            shown = response.rotation
            waiting = f"; waiting for {some_of(shown.waiting_for)}" if shown.waiting_for else ""
            output.note(f"{shown.renewed} of {shown.nodes} nodes have a certificate of the new CA{waiting}")
        time.sleep(POLL_INTERVAL)
    if not quiet:
        output.note(
            "The rotation is complete. The join tokens have changed: `swarmctl swarm join-token worker|manager`."
        )


def _get_cluster(managers: Managers) -> control.GetClusterResponse:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest())
