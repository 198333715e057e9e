"""Answers DNS queries of containers from the names of their networks.

Pure: the caller passes the random generator that shuffles the addresses. Do not import gRPC here, because the resolver
process must stay small.
"""

from __future__ import annotations

import contextlib
import ipaddress
import random
import re
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from dnslib import AAAA, CNAME, EDNS0, PTR, QTYPE, RCODE, RR, A, DNSError, DNSLabel, DNSLabelError, DNSRecord

TIME_TO_LIVE = 1  # seconds; short, because the addresses of tasks change with every update
PLAIN_UDP_BYTES = 512  # RFC 1035: the limit for clients that announce no size
MAX_QUERY_BYTES = 4096
HEADER_BYTES = 12
MAX_SEARCH_DOMAINS = 32
MAX_UDP_BYTES = 1232  # fits any network path without fragments (DNS flag day 2020)
ADDRESS_BYTES = 16  # size of one address in an answer
# More addresses do not fit into a DNS message (64 KiB). The UDP limit is one more than fits, so that the reply is
# truncated and the client retries over TCP.
MAX_ADDRESSES = 4000
MAX_UDP_ADDRESSES = MAX_UDP_BYTES // ADDRESS_BYTES + 1
REVERSE_SUFFIX = ".in-addr.arpa"
# These types lead clients to a host, so an alias hides them. 64 and 65 are SVCB and HTTPS, which carry addresses.
_LEADING_TYPES = (QTYPE.A, QTYPE.AAAA, QTYPE.ANY, QTYPE.CNAME, QTYPE.MX, 64, 65)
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


def is_plain_question(query: bytes) -> bool:
    """Whether the query is safe to parse: one question, followed by at most EDNS and a signature.

    A query full of records that point to long names takes half a second to parse. During that time no container on the
    host gets answers.
    """
    if not HEADER_BYTES < len(query) <= MAX_QUERY_BYTES or query[2] & 0x80:  # wrong length, or a reply
        return False
    counts: tuple[int, int, int, int] = struct.unpack("!4H", query[4:HEADER_BYTES])
    questions, answers, authorities, additional = counts
    return questions == 1 and answers == authorities == 0 and additional <= 2


def _parsed(query: bytes) -> DNSRecord | None:
    try:
        return DNSRecord.parse(query) if is_plain_question(query) else None
    except DNSError:
        return None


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
    request = _parsed(query)
    if request is None:
        return b""
    name, kind = str(request.q.qname), QTYPE.get(request.q.qtype)
    reply = request.reply(ra=1)
    if kind == "PTR" and name.lower().rstrip(".").endswith(REVERSE_SUFFIX):
        address = _reversed_address(name)
        found = lookup_address(address, networks) if address else None
        if found is None:
            return None
        if found:
            reply.add_answer(RR(request.q.qname, QTYPE.PTR, ttl=TIME_TO_LIVE, rdata=PTR(found)))
        else:
            reply.header.rcode = RCODE.NXDOMAIN
    else:
        targets = (links or {}).get(name.rstrip(".").lower(), ())
        linked = [address for target in targets for address in lookup(target, networks) or ()]
        addresses = linked or lookup(name, networks, stack)
        if addresses is None:
            return None
        if may_forward and request.q.qtype not in _LEADING_TYPES and _may_be_a_domain(name, networks):
            return None
        if kind in ("A", "AAAA", "ANY"):
            type_, data = (QTYPE.AAAA, AAAA) if kind == "AAAA" else (QTYPE.A, A)
            fitting = [one for one in addresses if (":" in one) == (kind == "AAAA")]
            limit = MAX_ADDRESSES if stream else MAX_UDP_ADDRESSES
            for one in rng.sample(fitting, min(len(fitting), limit)):
                reply.add_answer(RR(request.q.qname, type_, ttl=TIME_TO_LIVE, rdata=data(one)))
    return _pack(request, reply, stream=stream)


def _may_be_a_domain(name: str, networks: Sequence[NetworkNames]) -> bool:
    """Whether a name that the networks know may also exist outside. `web`, `tasks.web` and `web.NETWORK` do not."""
    name = name.rstrip(".").lower()
    is_own = any(name in network.names for network in networks) or lookup(name, networks) is None  # or a link
    return "." in name and not name.startswith("tasks.") and is_own


def large_services(query: bytes, networks: Sequence[NetworkNames], stack: str = "") -> set[str]:
    """The large services that the answer may depend on."""
    request = _parsed(query) if any(network.large for network in networks) else None
    if request is None:
        return set()
    asked = str(request.q.qname).rstrip(".").lower()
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
    request = _parsed(query)
    if request is None:
        return b""
    reply = request.reply(ra=1)
    reply.header.rcode = RCODE.SERVFAIL
    return bytes(reply.pack())


def searches(query: bytes, domains: Sequence[str]) -> list[bytes]:
    """The query once for each search domain, if it asks for the address of a name without dots."""
    request = _parsed(query) if domains else None
    if request is None or request.q.qtype not in (QTYPE.A, QTYPE.AAAA) or len(request.q.qname.label) != 1:
        return []
    short, found = request.q.qname.label, []
    for domain in domains[:MAX_SEARCH_DOMAINS]:
        with contextlib.suppress(DNSError, DNSLabelError):  # the name is too long
            request.q.qname = DNSLabel([*short, *(label for label in domain.encode().split(b".") if label)])
            found.append(bytes(request.pack()))
    return found


def exists(reply: bytes) -> bool:
    """Whether the reply says that the name exists. It need not have records of the type."""
    return len(reply) >= HEADER_BYTES and reply[3] & 0x0F == RCODE.NOERROR


def has_records(reply: bytes) -> bool:
    """Whether the reply has records, or more of them than fit."""
    return exists(reply) and (reply[6:8] != b"\0\0" or bool(reply[2] & 0x02))


def as_alias(query: bytes, found: bytes, *, stream: bool) -> bytes:
    """The reply to a query for a short name, made from the reply to one of its `searches`. The short name is a CNAME."""
    request = DNSRecord.parse(query)
    try:
        whole = DNSRecord.parse(found[:MAX_QUERY_BYTES])  # see `is_plain_question`
        reply = request.reply(ra=1, aa=0)
        reply.header.tc = whole.header.tc
        if whole.rr:
            reply.add_answer(RR(request.q.qname, QTYPE.CNAME, ttl=TIME_TO_LIVE, rdata=CNAME(whole.q.qname)), *whole.rr)
        return _pack(request, reply, stream=stream)
    except (DNSError, DNSLabelError):
        return failure(query)


def _pack(request: DNSRecord, reply: DNSRecord, *, stream: bool) -> bytes:
    option = next((record for record in request.ar if record.rtype == QTYPE.OPT), None)
    limit = PLAIN_UDP_BYTES
    if option is not None:
        reply.add_ar(EDNS0(udp_len=MAX_UDP_BYTES))
        limit = max(PLAIN_UDP_BYTES, min(int(option.rclass), MAX_UDP_BYTES))
    packed = bytes(reply.pack())
    if stream or len(packed) <= limit:
        return packed
    return bytes(reply.truncate().pack())


def _reversed_address(name: str) -> str | None:
    labels = name.lower().rstrip(".").removesuffix(REVERSE_SUFFIX).split(".")
    try:
        return str(ipaddress.IPv4Address(".".join(reversed(labels))))
    except ValueError:
        return None
