"""Reads DNS queries, and builds all replies that the resolver makes itself.

dnslib parses and packs, but needs about 50 µs for a small message, and 6 µs more for each address. Containers repeat few
queries, so their parsed form is cached. A reply joins its cached parts with the records (RFC 1035, 4.1). No answer is cached.
"""

import bisect
import functools
import socket
import struct
from collections.abc import Iterable, Sequence
from itertools import accumulate
from typing import NamedTuple

from dnslib import (
    CLASS,
    EDNS0,
    QTYPE,
    RR,
    DNSBuffer,
    DNSError,
    DNSHeader,
    DNSLabel,
    DNSLabelError,
    DNSQuestion,
    DNSRecord,
)

TIME_TO_LIVE = 1  # seconds; short, because the addresses of tasks change with every update
PLAIN_UDP_BYTES = 512  # RFC 1035: the limit for clients that announce no size
MAX_UDP_BYTES = 65507  # the largest datagram of IPv4; our replies cross only the container's loopback
MAX_TCP_BYTES = 65535  # a message's length has two bytes
ANNOUNCED_BYTES = 1232  # for queries, which we may forward: fits any network path without fragments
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

    def room(self, *, stream: bool) -> int:
        """The bytes that a reply has left for its records."""
        return (MAX_TCP_BYTES if stream else self.max_udp_bytes) - HEADER_BYTES - len(self.section) - len(self.option)


type Records = Sequence[bytes]  # the answer section of a reply; a record may point into earlier ones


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
        option = bytes(DNSRecord(ar=[EDNS0(udp_len=ANNOUNCED_BYTES)]).pack()[HEADER_BYTES:])
        limit = max(PLAIN_UDP_BYTES, min(announced[0], MAX_UDP_BYTES))
    name, flags = request.q.qname, empty.header.bitmap & ~(TRUNCATED | 0x0F)  # without the query's response code
    return Question(str(name).rstrip(".").lower(), request.q.qtype, name.label, flags, section, option, limit)


def address_records(kind: int, addresses: Sequence[str]) -> Records:
    """Records of the type A or AAAA for the name in the question."""
    family, start = _ADDRESS_TYPES[kind]
    return [start + socket.inet_pton(family, address) for address in addresses]


def named_records(question: Question, kind: int, data: object, others: Iterable[RR] = ()) -> Records:
    """A record with this data for the name in the question, and then `others`. Raises DNSError and DNSLabelError.

    They are packed behind the question, because they may point into it."""
    name = DNSLabel(question.labels)
    buffer, records = DNSBuffer(bytes(HEADER_BYTES)), []
    buffer.offset = HEADER_BYTES
    DNSQuestion(name).pack(buffer)
    for record in (RR(name, kind, ttl=TIME_TO_LIVE, rdata=data), *others):
        start = buffer.offset
        record.pack(buffer)
        records.append(bytes(buffer.data[start:]))
    return records


def leading_answers(found: bytes) -> DNSRecord:
    """Parses the question and the answers of an upstream server's reply. Raises DNSError and DNSLabelError.

    It reads only as much as a query may have (see `is_plain_question`). If more answers follow, the result is truncated."""
    buffer = DNSBuffer(found[:MAX_QUERY_BYTES])
    header = DNSHeader.parse(buffer)
    question, answers = DNSQuestion.parse(buffer), []
    try:
        for _ in range(header.a):
            answers.append(RR.parse(buffer))
    except DNSError:
        if len(found) <= MAX_QUERY_BYTES:
            raise
        header.tc = 1
    return DNSRecord(header, q=question, rr=answers)


def reply(query: bytes, question: Question, records: Records, flags: int, *, stream: bool) -> bytes:
    """Packs the reply to a query, with the records that fit. `flags` includes the response code.

    A datagram that lacks some is marked as truncated, so that the client may retry over TCP. It keeps its question.
    Otherwise glibc ignores it, and the lookup times out. Over TCP, a retry would gain nothing."""
    fitting = bisect.bisect(list(accumulate(map(len, records))), question.room(stream=stream))
    if fitting < len(records) and not stream:
        flags |= TRUNCATED
    header = _HEADER.pack(query[:2], question.flags | flags, 1, fitting, 0, bool(question.option))
    return b"".join([header, question.section, *records[:fitting], question.option])
