"""Reads DNS queries, and builds all replies that the resolver makes itself.

dnslib parses and packs, but needs about 50 µs for a small message, and 6 µs more for each address. Containers repeat few
queries, so their parsed form is cached. A reply joins its cached parts with the records (RFC 1035, 4.1). No answer is cached.
"""

import functools
import socket
import struct
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dnslib import CLASS, EDNS0, QTYPE, RR, DNSError, DNSLabel, DNSLabelError, DNSQuestion, DNSRecord

TIME_TO_LIVE = 1  # seconds; short, because the addresses of tasks change with every update
PLAIN_UDP_BYTES = 512  # RFC 1035: the limit for clients that announce no size
MAX_UDP_BYTES = 1232  # fits any network path without fragments (DNS flag day 2020)
MAX_QUERY_BYTES = 4096
HEADER_BYTES = 12
CACHED_QUESTIONS = 512
AUTHORITATIVE, TRUNCATED = 0x0400, 0x0200  # flags in the header
_HEADER = struct.Struct("!2s5H")  # id, flags, and the number of entries in each of the four sections
_ASKED_NAME = 0xC000 | HEADER_BYTES  # a pointer to the name in the question
_ADDRESS_TYPES = {
    kind: (family, struct.pack("!3HIH", _ASKED_NAME, kind, CLASS.IN, TIME_TO_LIVE, size))
    for kind, family, size in ((QTYPE.A, socket.AF_INET, 4), (QTYPE.AAAA, socket.AF_INET6, 16))
}


class Question(NamedTuple):
    """What a query asks, and the parts of its reply that do not depend on the answer."""

    name: str  # in lower case, without the last dot
    kind: int
    labels: tuple[bytes, ...]  # as the client wrote them
    flags: int
    section: bytes
    option: bytes  # our EDNS record; empty if the query has none
    max_udp_bytes: int


class Records(NamedTuple):
    """The answer section of a reply."""

    number: int = 0
    packed: bytes = b""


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


def question_of(query: bytes) -> Question | None:
    """Parses a query. None if it is invalid."""
    return _parse(b"\0\0" + query[2:]) if is_plain_question(query) else None  # each query has another id


@functools.lru_cache(CACHED_QUESTIONS)
def _parse(query: bytes) -> Question | None:
    try:
        request = DNSRecord.parse(query)
        empty = request.reply(ra=1, aa=0)
        section = bytes(empty.pack()[HEADER_BYTES:])
    except DNSError, DNSLabelError:
        return None
    option, limit = b"", PLAIN_UDP_BYTES
    if announced := [record.rclass for record in request.ar if record.rtype == QTYPE.OPT]:
        option = bytes(DNSRecord(ar=[EDNS0(udp_len=MAX_UDP_BYTES)]).pack()[HEADER_BYTES:])
        limit = max(PLAIN_UDP_BYTES, min(announced[0], MAX_UDP_BYTES))
    name, flags = request.q.qname, empty.header.bitmap & ~(TRUNCATED | 0x0F)  # without the query's response code
    return Question(str(name).rstrip(".").lower(), request.q.qtype, name.label, flags, section, option, limit)


def address_records(kind: int, addresses: Sequence[str]) -> Records:
    """Records of the type A or AAAA for the name in the question."""
    family, start = _ADDRESS_TYPES[kind]
    return Records(len(addresses), b"".join([start + socket.inet_pton(family, address) for address in addresses]))


def named_records(question: Question, kind: int, data: object, others: Iterable[RR] = ()) -> Records:
    """A record with this data for the name in the question, and then `others`. Raises DNSError and DNSLabelError.

    They are packed behind the question, because they may point into it."""
    name = DNSLabel(question.labels)
    records = [RR(name, kind, ttl=TIME_TO_LIVE, rdata=data), *others]
    packed = DNSRecord(q=DNSQuestion(name), rr=records).pack()
    return Records(len(records), bytes(packed[HEADER_BYTES + len(question.section) :]))


def reply(query: bytes, question: Question, records: Records, flags: int, *, stream: bool) -> bytes:
    """Packs the reply to a query.

    `flags` includes the response code. If the records do not fit into a datagram, the client must retry over TCP.

    A truncated reply keeps its question. Otherwise glibc ignores it, and the lookup times out."""
    size = HEADER_BYTES + len(question.section) + len(records.packed) + len(question.option)
    if size > question.max_udp_bytes and not stream:
        records, flags = Records(), flags | TRUNCATED
    header = _HEADER.pack(query[:2], question.flags | flags, 1, records.number, 0, bool(question.option))
    return header + question.section + records.packed + question.option
