"""The flags of `swarm init` and `swarm update` for the proxies."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated

import typer
from swarm.specs.networking.domains import parse_domain, parse_subnet
from swarm.specs.syntax.checks import in_field
from swarm.specs.syntax.removals import Warn, check_subnet_removals, no_match
from swarm.v1 import types_pb2 as types
from swarm.v1.routes_pb2 import ProxySpec
lazy from swarm.specs.https.proxies import parse_floating_address
lazy from swarm.specs.scheduling.constraints import parse_constraint


@dataclass
class ProxyFlags:
    proxy_constraint: Annotated[
        list[str] | None,
        typer.Option(
            "--proxy-constraint",
            "--proxy-constraint-add",
            metavar="EXPRESSION",
            help="Which nodes serve the domains: node.labels.edge==true (default: the managers)",
        ),
    ] = None
    proxy_constraint_rm: Annotated[
        list[str] | None,
        typer.Option("--proxy-constraint-rm", metavar="EXPRESSION", help="Remove an entry of --proxy-constraint"),
    ] = None
    proxy_trusted: Annotated[
        list[str] | None,
        typer.Option(
            "--proxy-trusted",
            "--proxy-trusted-add",
            metavar="CIDR",
            help="Load balancers in front of the proxies, which may name the client's address",
        ),
    ] = None
    proxy_trusted_rm: Annotated[
        list[str] | None, typer.Option("--proxy-trusted-rm", metavar="CIDR", help="Remove an entry of --proxy-trusted")
    ] = None
    proxy_protocol: Annotated[
        bool | None,
        typer.Option(
            "--proxy-protocol/--no-proxy-protocol", help="Whether trusted load balancers send the PROXY protocol"
        ),
    ] = None
    proxy_access_log: Annotated[
        bool | None,
        typer.Option("--proxy-access-log/--no-proxy-access-log", help="Whether proxies log each request (default no)"),
    ] = None
    proxy_address: Annotated[
        list[str] | None,
        typer.Option(
            "--proxy-address",
            "--proxy-address-add",
            metavar="IP",
            help="A floating address, which one healthy proxy node holds",
        ),
    ] = None
    proxy_address_rm: Annotated[
        list[str] | None, typer.Option("--proxy-address-rm", metavar="IP", help="Remove an entry of --proxy-address")
    ] = None
    proxy_address_command: Annotated[
        str | None,
        typer.Option(
            "--proxy-address-command",
            metavar="COMMAND",
            help="Shell command with which a proxy node claims $SWARM_ADDRESS from a cloud",
        ),
    ] = None
    proxy_address_secret: Annotated[
        str | None,
        typer.Option("--proxy-address-secret", metavar="SECRET", help="What that command finds in $SWARM_SECRET_FILE"),
    ] = None
    proxy_dns: Annotated[
        list[str] | None,
        typer.Option(
            "--proxy-dns",
            "--proxy-dns-add",
            metavar="DOMAIN",
            help="Keep only healthy proxy nodes in the A and AAAA records of this name",
        ),
    ] = None
    proxy_dns_rm: Annotated[
        list[str] | None, typer.Option("--proxy-dns-rm", metavar="DOMAIN", help="Remove an entry of --proxy-dns")
    ] = None

    def apply_proxy(self, spec: types.ClusterSpec, warn: Warn) -> None:
        """Writes the flags for proxies into the spec. Raises InvalidArgument, NotFound."""
        proxy = ProxySpec()
        proxy.CopyFrom(spec.proxy)
        changed = partial(_changed, warn=warn)
        proxy.constraints[:] = changed(
            proxy.constraints, self.proxy_constraint, self.proxy_constraint_rm, "--proxy-constraint", _constraint
        )
        with in_field("--proxy-trusted-rm"):
            untrusted = list(map(parse_subnet, self.proxy_trusted_rm or ()))
        check_subnet_removals("--proxy-trusted-rm", proxy.trusted, untrusted)
        proxy.trusted[:] = changed(
            proxy.trusted, self.proxy_trusted, self.proxy_trusted_rm, "--proxy-trusted", parse_subnet
        )
        proxy.addresses[:] = changed(
            proxy.addresses, self.proxy_address, self.proxy_address_rm, "--proxy-address", _floating_address
        )
        proxy.dns_names[:] = changed(proxy.dns_names, self.proxy_dns, self.proxy_dns_rm, "--proxy-dns", parse_domain)
        if self.proxy_address_command is not None:
            proxy.address_command = self.proxy_address_command
        if self.proxy_address_secret is not None:
            proxy.address_secret = self.proxy_address_secret
        if self.proxy_protocol is not None:
            proxy.proxy_protocol = self.proxy_protocol
        if self.proxy_access_log is not None:
            proxy.access_log = self.proxy_access_log
        if proxy != spec.proxy:  # even an empty message needs managers that know it
            spec.proxy.CopyFrom(proxy)


def _constraint(text: str) -> str:
    found = parse_constraint(text)
    return f"{found.key}{'==' if found.equal else '!='}{found.value}"


def _floating_address(text: str) -> str:
    return parse_floating_address(text)


def _changed(
    current: Sequence[str],
    added: Iterable[str] | None,
    removed: Iterable[str] | None,
    flag: str,
    parse: Callable[[str], str],
    *,
    warn: Warn,
) -> list[str]:
    with in_field(flag):
        kept, new = list(map(parse, current)), list(map(parse, added or ()))
    with in_field(f"{flag}-rm"):
        gone = list(map(parse, removed or ()))
    for entry in gone:
        if entry not in kept:
            warn(no_match(f"{flag}-rm", entry, kept))
    return list(dict.fromkeys([*(entry for entry in kept if entry not in gone), *new]))
