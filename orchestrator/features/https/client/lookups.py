"""Looks names up in DNS. It ignores /etc/hosts, as the ACME authority does.

A resolver caches records and their absence (RFC 2308), often for an hour. So a record that may just have changed is looked
up at the zone's own name servers. The functions raise DNSException if no server answers.
"""

import contextlib
from collections.abc import Iterator

import dns.flags
import dns.name
import dns.resolver
import tldextract
from dns.exception import DNSException
from dns.message import Message
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.validation.acme import parse_resolver

MAX_CNAMES = 8  # in a row
MAX_NAME_SERVERS = 4  # of a zone
NAME_SERVER_TIMEOUT = 2.0  # seconds; a firewall may allow only the host's resolver
_SUFFIXES = tldextract.TLDExtract(cache_dir=None, suffix_list_urls=())  # the list that it comes with


def registered_domain(name: str) -> str:
    """Returns the part of the name that was bought from a registrar: example.co.uk for shop.example.co.uk."""
    return _SUFFIXES(name).top_domain_under_public_suffix


def ask_resolver(job: AcmeJob, name: str, type_: str) -> list[str]:
    """Returns the records of a name from the resolver, which may answer from its cache. The resolver follows CNAMEs."""
    return _record_values(_query(_configured_resolver(job), name, type_), type_)


def ask_name_servers(job: AcmeJob, name: str, type_: str) -> list[str]:
    """Returns the name's records from the first of its zone's name servers that responds, without following CNAMEs.

    If no name server responds, returns the resolver's answer."""
    return next(answers_from_each_name_server(job, name, type_))


def answers_from_each_name_server(job: AcmeJob, name: str, type_: str) -> Iterator[list[str]]:
    """Yields the name's records from each of its zone's name servers that responds, without following CNAMEs.

    If no name server responds, yields the resolver's answer."""
    is_answered = False
    for host in _name_servers(job, name)[:MAX_NAME_SERVERS]:
        with contextlib.suppress(DNSException):
            server = _resolver_for_addresses(ask_resolver(job, host, "A"), job.dns_port or 53)
            response = _query(server, name, type_, NAME_SERVER_TIMEOUT)
            if response.flags & dns.flags.AA:
                is_answered = True
                yield _record_values(response, type_, owner=name)
    if not is_answered:
        yield _record_values(_query(_configured_resolver(job), name, type_), type_, owner=name)


def canonical_name(job: AcmeJob, name: str) -> str:
    """Follows the name's chain of CNAMEs, and returns the name at its end."""
    for _ in range(MAX_CNAMES):
        if not (targets := ask_name_servers(job, name, "CNAME")):
            return name
        name = targets[0].removesuffix(".").lower()
    raise DNSException("too many CNAMEs")  # type: ignore[no-untyped-call]


def _name_servers(job: AcmeJob, name: str) -> list[str]:
    with contextlib.suppress(DNSException):
        while "." in name:
            if hosts := _record_values(_query(_configured_resolver(job), name, "NS"), "NS", owner=name):
                return hosts
            name = name.partition(".")[2]
    return []


def _configured_resolver(job: AcmeJob) -> dns.resolver.Resolver:
    if not job.spec.resolver:
        return dns.resolver.Resolver()
    address, port = parse_resolver(job.spec.resolver)
    return _resolver_for_addresses([address], port)


def _resolver_for_addresses(addresses: list[str], port: int) -> dns.resolver.Resolver:
    server = dns.resolver.Resolver(configure=False)
    server.port, server.nameservers = port, addresses
    return server


def _query(server: dns.resolver.Resolver, name: str, type_: str, timeout: float | None = None) -> Message:
    absolute = dns.name.from_text(name)
    try:
        return server.resolve(absolute, type_, raise_on_no_answer=False, lifetime=timeout).response
    except dns.resolver.NXDOMAIN as missing:  # it may still have a CNAME, whose target is missing
        response: Message = missing.kwargs["responses"][absolute]
        return response


def _record_values(response: Message, type_: str, owner: str = "") -> list[str]:
    sets = (each for each in response.answer if not owner or each.name == dns.name.from_text(owner))
    return sorted(record.to_text() for each in sets if each.rdtype.name == type_ for record in each)
