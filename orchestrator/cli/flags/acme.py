"""The flags of `swarm init` and `swarm update` for the certificates of routes."""

from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.specs.https.proxies import STAGING_DIRECTORY
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import AcmeSpec

from orchestrator.cli.flags.text_files import read_text
from orchestrator.validation.acme import certificates_in, check_acme_spec

_DIRECTORIES = {"letsencrypt": "", "staging": STAGING_DIRECTORY}


@dataclass
class AcmeFlags:
    acme_directory: Annotated[
        str | None,
        typer.Option(
            "--acme-directory",
            metavar="URL|letsencrypt|staging|off",
            help="Authority for public domains; using it accepts its terms (default letsencrypt)",
        ),
    ] = None
    acme_email: Annotated[
        str | None, typer.Option("--acme-email", metavar="ADDRESS", help="Contact address for the authority")
    ] = None
    acme_ca: Annotated[
        str | None, typer.Option("--acme-ca", metavar="FILE", help="CA of a private authority's server, as PEM")
    ] = None
    acme_dns_secret: Annotated[
        str | None,
        typer.Option("--acme-dns-secret", metavar="SECRET", help="DNS provider and its credentials, for DNS-01"),
    ] = None
    acme_resolver: Annotated[
        str | None,
        typer.Option("--acme-resolver", metavar="IP[:PORT]", help="DNS server for checks (default: the leader's)"),
    ] = None
    acme_check: Annotated[
        bool | None,
        typer.Option(
            "--acme-check/--no-acme-check", help="Whether to check DNS and port 80 before orders (default yes)"
        ),
    ] = None

    def __post_init__(self) -> None:
        """Reads the file here, because `swarm init --ssh` passes the flags to another host."""
        if self.acme_ca:
            text = self.acme_ca if self.acme_ca.startswith("-----BEGIN") else read_text(self.acme_ca)
            self.acme_ca = certificates_in(text, "--acme-ca")

    def apply_acme(self, spec: types.ClusterSpec) -> None:
        """Applies the ACME flags to the spec. An empty value restores the default. Raises InvalidArgument."""
        acme = AcmeSpec()
        acme.CopyFrom(spec.acme)
        given = {
            "directory": self.acme_directory and _DIRECTORIES.get(self.acme_directory, self.acme_directory),
            "email": self.acme_email,
            "ca_pem": self.acme_ca,
            "dns_secret": self.acme_dns_secret,
            "resolver": self.acme_resolver,
            "skip_check": None if self.acme_check is None else not self.acme_check,
        }
        for field, value in given.items():
            if value is not None:
                setattr(acme, field, value)
        check_acme_spec(acme)
        if acme != spec.acme:  # even an empty message needs managers that know it
            spec.acme.CopyFrom(acme)
