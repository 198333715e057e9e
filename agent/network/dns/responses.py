"""Answers DNS queries of containers from the names of their networks.

Pure: the caller passes the random generator that shuffles the addresses. Do not import gRPC here, because the resolver
process must stay small.
"""

import contextlib
import ipaddress
import random
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from dnslib import CNAME, PTR, QTYPE, RCODE, DNSError, DNSLabel, DNSLabelError, DNSRecord

from agent.network.dns.messages import (
    AUTHORITATIVE,
    HEADER_BYTES,
    TRUNCATED,
    Records,
    address_records,
    leading_answers,
    named_records,
    question_of,
    reply,
)

MAX_SEARCH_DOMAINS = 32
ADDRESS_BYTES = 16  # size of the smallest address in an answer
MAX_ADDRESSES = 4000  # about as many as fit into a DNS message (64 KiB)
REVERSE_SUFFIX = ".in-addr.arpa"
# These types lead clients to a host, so an alias hides them. 64 and 65 are SVCB and HTTPS, which carry addresses.
_LEADING_TYPES = (QTYPE.A, QTYPE.AAAA, QTYPE.ANY, QTYPE.CNAME, QTYPE.MX, 64, 65)
_ADDRESS_TYPES = {QTYPE.A: QTYPE.A, QTYPE.ANY: QTYPE.A, QTYPE.AAAA: QTYPE.AAAA}  # of the question, and of its answers
_TASK_SUFFIX = re.compile(r"\.(\d+|[0-9a-z]{20,})$")  # a slot or the id of a node (`swarm.basics.names.task_name`)


@dataclass(frozen=True)
class NetworkNames:
    """The names of one network. The keys of `names` are in lower case."""

    name: str
    subnet: ipaddress.IPv4Network
    names: Mapping[str, Sequence[str]] = field(default_factory=dict)
    reverse: Mapping[str, str] = field(default_factory=dict)
    large: Mapping[str, Sequence[str]] = field(default_factory=dict)  # name or alias → large services
    sampled: Sequence[str] = ()  # the large services that have more endpoints than `names` shows


def lookup(name: str, networks: Sequence[NetworkNames], stack: str = "") -> Sequence[str] | None:
    """The addresses of a name for a container on these networks; None if no network knows the name.

    The first network that has addresses wins. `NAME.NETWORK` asks one network. If the container's own stack has a service
    of this name (`STACK_NAME`), services of other stacks with the same alias do not count.
    """
    name = name.rstrip(".").lower()
    if stack:
        tasks, service = ("tasks.", name[6:]) if name.startswith("tasks.") else ("", name)
        own = _find(f"{tasks}{stack}_{service}", networks)
        if own is not None:
            return own
    return _find(name, networks)


def _find(name: str, networks: Sequence[NetworkNames]) -> Sequence[str] | None:
    known: Sequence[str] | None = None
    for network in networks:
        found = network.names.get(name)
        if found is None and name.endswith("." + network.name.lower()):
            found = network.names.get(name[: -len(network.name) - 1])
        if found:
            return found
        known = found if known is None else known
    return known


def lookup_address(address: str, networks: Sequence[NetworkNames]) -> str | None:
    """The name of an address; "" if it is in one of the networks but has no name; None if it is in none."""
    inside = False
    for network in networks:
        if address in network.reverse:
            return f"{network.reverse[address]}.{network.name}"
        inside = inside or ipaddress.IPv4Address(address) in network.subnet
    return "" if inside else None


def answer(
    query: bytes,
    networks: Sequence[NetworkNames],
    rng: random.Random,
    *,
    stream: bool,
    stack: str = "",
    links: Mapping[str, Sequence[str]] | None = None,
    may_forward: bool = True,
) -> bytes | None:
    """Returns the reply; None if an upstream server must answer; b"" if the query is invalid.

    `stream`: whether the query came over TCP. `stack`: that of the container that asks. `links`: its own aliases
    for other names. `may_forward`: whether the other records of an alias that is a real domain, such as TXT, come from
    an upstream server.
    """
    question = question_of(query)
    if question is None:
        return b""
    name, flags = question.name, AUTHORITATIVE
    records: Records = ()
    if name.endswith(REVERSE_SUFFIX) and question.kind == QTYPE.PTR:
        address = _reversed_address(name)
        found = lookup_address(address, networks) if address else None
        if found is None:
            return None
        if found:
            records = named_records(question, QTYPE.PTR, PTR(found))
        else:
            flags |= RCODE.NXDOMAIN
    else:
        linked = [address for target in (links or {}).get(name, ()) for address in lookup(target, networks) or ()]
        addresses = linked or lookup(name, networks, stack)
        if addresses is None:
            return None
        if may_forward and question.kind not in _LEADING_TYPES and _may_be_a_domain(name, networks):
            return None
        if kind := _ADDRESS_TYPES.get(question.kind):
            is_ipv6 = kind == QTYPE.AAAA
            fitting = [one for one in addresses if (":" in one) == is_ipv6]
            limit = question.room(stream=stream) // ADDRESS_BYTES + 1  # one more than fits, so that `reply` truncates
            records = address_records(kind, rng.sample(fitting, min(len(fitting), limit, MAX_ADDRESSES)))
    return reply(query, question, records, flags, stream=stream)


def _may_be_a_domain(name: str, networks: Sequence[NetworkNames]) -> bool:
    """Whether a name that the networks know may also exist outside. `web`, `tasks.web` and `web.NETWORK` do not."""
    is_own = any(name in network.names for network in networks) or lookup(name, networks) is None  # or a link
    return "." in name and not name.startswith("tasks.") and is_own


def large_services(query: bytes, networks: Sequence[NetworkNames], stack: str = "") -> set[str]:
    """The large services that the answer may depend on."""
    question = question_of(query) if any(network.large for network in networks) else None
    if question is None:
        return set()
    asked = question.name
    if asked.endswith(REVERSE_SUFFIX):
        address = _reversed_address(asked)
        return {key for one in networks if address and lookup_address(address, [one]) == "" for key in one.sampled}
    found: set[str] = set()
    for network in networks:
        for name in (asked, asked.removesuffix(f".{network.name.lower()}")):
            services = {name, name.removeprefix("tasks.")}
            if name not in network.names:
                services |= {_TASK_SUFFIX.sub("", name), name.partition(".")[2]}  # a task, or HOSTNAME.ALIAS
            for service in services:
                found.update(network.large.get(service, ()), network.large.get(f"{stack}_{service}", ()))
    return found


def failure(query: bytes) -> bytes:
    """Returns a SERVFAIL reply; b"" if the query is invalid."""
    question = question_of(query)
    return reply(query, question, (), AUTHORITATIVE | RCODE.SERVFAIL, stream=False) if question else b""


def searches(query: bytes, domains: Sequence[str]) -> list[bytes]:
    """The query once for each search domain, if it asks for the address of a name without dots."""
    question = question_of(query) if domains else None
    if question is None or question.kind not in (QTYPE.A, QTYPE.AAAA) or len(question.labels) != 1:
        return []
    request, found = DNSRecord.parse(query), []
    for domain in domains[:MAX_SEARCH_DOMAINS]:
        with contextlib.suppress(DNSError, DNSLabelError):  # the name is too long
            request.q.qname = DNSLabel([*question.labels, *(label for label in domain.encode().split(b".") if label)])
            found.append(bytes(request.pack()))
    return found


def exists(found: bytes) -> bool:
    """Whether the reply says that the name exists. It need not have records of the type."""
    return len(found) >= HEADER_BYTES and found[3] & 0x0F == RCODE.NOERROR


def has_records(found: bytes) -> bool:
    """Whether the reply has records, or more of them than fit."""
    return exists(found) and (found[6:8] != b"\0\0" or bool(found[2] & 0x02))


def as_alias(query: bytes, found: bytes, *, stream: bool) -> bytes:
    """The reply to a query for a short name, made from the reply to one of its `searches`. The short name is a CNAME."""
    question = question_of(query)
    assert question is not None, "an invalid query has no searches"
    try:
        whole = leading_answers(found)
        records = named_records(question, QTYPE.CNAME, CNAME(whole.q.qname), whole.rr) if whole.rr else ()
    except DNSError, DNSLabelError:
        return failure(query)
    return reply(query, question, records, TRUNCATED if whole.header.tc and not stream else 0, stream=stream)


def _reversed_address(name: str) -> str | None:
    labels = name.removesuffix(REVERSE_SUFFIX).split(".")
    try:
        return str(ipaddress.IPv4Address(".".join(reversed(labels))))
    except ValueError:
        return None
