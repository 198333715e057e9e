"""The resolver's replies are, byte for byte, those that dnslib builds."""

import ipaddress
import random

import pytest
from dnslib import AAAA, CNAME, EDNS0, PTR, QTYPE, RCODE, RR, A, DNSHeader, DNSQuestion, DNSRecord, EDNSOption
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.network.dns.responses import MAX_ADDRESSES, NetworkNames, answer, as_alias, failure

SUBNET = ipaddress.IPv4Network("10.0.0.0/16")
NAMES = st.lists(st.text("abAB-_09", min_size=1, max_size=60), min_size=1, max_size=4).map(".".join)
EXAMPLES = pytest.mark.parametrize("examples", [10, pytest.param(200, marks=pytest.mark.slow)])


class InOrder(random.Random):
    def sample(self, population, k, **_):
        return population[:k]


@st.composite
def queries(draw: st.DrawFn, names: st.SearchStrategy[str], kinds: list[int]) -> DNSRecord:
    flags = {flag: draw(st.integers(0, 1)) for flag in ("rd", "ad", "cd")}
    question = DNSQuestion(draw(names), draw(st.sampled_from(kinds)))
    query = DNSRecord(DNSHeader(id=draw(st.integers(0, 65535)), **flags), q=question)
    if size := draw(st.sampled_from([0, 100, 512, 700, 1232, 4096, 65535])):
        query.add_ar(EDNS0(udp_len=size, opts=[EDNSOption(10, draw(st.binary(min_size=8, max_size=8)))]))
    return query


def by_dnslib(query: DNSRecord, records: list[RR], *, stream: bool, code: int = RCODE.NOERROR, aa: int = 1) -> bytes:
    reply = query.reply(aa=aa)
    reply.header.rcode = code
    reply.add_answer(*records)
    if query.ar:
        reply.add_ar(EDNS0(udp_len=1232))
    while not stream and len(reply.pack()) > max([512, *(option.rclass for option in query.ar)]):
        reply.rr, reply.header.tc = reply.rr[:-1], 1
    return bytes(reply.pack())


@EXAMPLES
def test_addresses_and_failures(examples: int) -> None:
    @settings(max_examples=examples, deadline=None)
    @given(
        queries(NAMES, [QTYPE.A, QTYPE.AAAA, QTYPE.ANY, QTYPE.MX]),
        st.integers(0, 90),
        st.integers(0, 50),
        st.booleans(),
    )
    def check(query: DNSRecord, count: int, count6: int, stream: bool) -> None:
        name, old = query.q.qname, [str(SUBNET[number * 7]) for number in range(count)]
        new = [f"fd00::{number:x}:1" for number in range(count6)]
        network = NetworkNames("n", SUBNET, {str(name).lower().rstrip("."): [*new, *old]})
        records = {
            QTYPE.MX: [],
            QTYPE.AAAA: [RR(name, QTYPE.AAAA, ttl=1, rdata=AAAA(one)) for one in new],
        }.get(query.q.qtype, [RR(name, QTYPE.A, ttl=1, rdata=A(one)) for one in old])
        packed = bytes(query.pack())
        assert answer(packed, [network], InOrder(), stream=stream) == by_dnslib(query, records, stream=stream)
        assert failure(packed) == by_dnslib(query, [], stream=stream, code=RCODE.SERVFAIL)

    check()


@EXAMPLES
def test_names_of_addresses_and_aliases(examples: int) -> None:
    reverse = queries(st.just("5.0.0.10.In-addr.arpa"), [QTYPE.PTR])

    @settings(max_examples=examples, deadline=None)
    @given(reverse, queries(NAMES, [QTYPE.A]), NAMES, st.integers(0, 90), st.booleans())
    def check(reverse: DNSRecord, short: DNSRecord, name: str, count: int, stream: bool) -> None:
        for known, records, code in (
            ({"10.0.0.5": name}, [RR(reverse.q.qname, QTYPE.PTR, ttl=1, rdata=PTR(f"{name}.arpa"))], RCODE.NOERROR),
            ({}, [], RCODE.NXDOMAIN),
        ):
            found = answer(bytes(reverse.pack()), [NetworkNames("arpa", SUBNET, {}, known)], InOrder(), stream=stream)
            assert found == by_dnslib(reverse, records, stream=stream, code=code)
        whole = DNSRecord.question(f"{short.q.qname}test").reply()
        whole.add_answer(*(RR(whole.q.qname, ttl=9, rdata=A(str(SUBNET[number]))) for number in range(count)))
        alias = [RR(short.q.qname, QTYPE.CNAME, ttl=1, rdata=CNAME(whole.q.qname)), *whole.rr] if count else []
        found = as_alias(bytes(short.pack()), bytes(whole.pack()), stream=stream)
        assert found == by_dnslib(short, alias, stream=stream, aa=0)

    check()


def test_a_truncated_reply_has_the_question_so_that_glibc_retries_over_tcp() -> None:
    query = DNSRecord.question("tasks.web")
    network = NetworkNames("n", SUBNET, {"tasks.web": [str(SUBNET[number]) for number in range(50)]})
    reply = DNSRecord.parse(answer(bytes(query.pack()), [network], InOrder(), stream=False))
    assert (reply.header.tc, reply.questions) == (1, query.questions)


@pytest.mark.parametrize(("kind", "address"), [("A", "10.0.{}.{}"), ("AAAA", "fd00::{}:{}")])
@pytest.mark.parametrize(("size", "stream", "limit"), [(8192, False, 8192), (65535, False, 65507), (512, True, 65535)])
def test_a_reply_is_filled_up_to_the_limit(kind: str, address: str, size: int, stream: bool, limit: int) -> None:
    query = DNSRecord.question("tasks.web", kind)
    query.add_ar(EDNS0(udp_len=size))
    network = NetworkNames("n", SUBNET, {"tasks.web": [address.format(*divmod(each, 250)) for each in range(5000)]})
    packed = answer(bytes(query.pack()), [network], InOrder(), stream=stream)
    reply = DNSRecord.parse(packed)
    assert len(packed) <= limit
    if len(reply.rr) != MAX_ADDRESSES:
        assert len(packed) > limit - 28 and reply.header.tc == (not stream)


@pytest.mark.parametrize("stream", [False, True])
def test_a_searched_name_with_very_many_addresses_gets_the_first_ones(stream: bool) -> None:
    query, whole = DNSRecord.question("files"), DNSRecord.question("files.test").reply()
    query.add_ar(EDNS0(udp_len=8192))
    whole.add_answer(*(RR("files.test", rdata=A(str(SUBNET[number]))) for number in range(400)))
    reply = DNSRecord.parse(as_alias(bytes(query.pack()), bytes(whole.pack()), stream=stream))
    assert (reply.rr[1:], reply.header.tc) == (whole.rr[:254], not stream)


def test_a_repeated_query_is_parsed_once_and_gets_its_own_id_and_the_current_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    parse, parsed = DNSRecord.parse, []
    monkeypatch.setattr(DNSRecord, "parse", lambda query: parsed.append(query) or parse(query))
    for number in range(3):
        query = DNSRecord(DNSHeader(id=number), q=DNSQuestion("repeated"))
        network = NetworkNames("n", SUBNET, {"repeated": [str(SUBNET[number])]})
        reply = parse(answer(bytes(query.pack()), [network], InOrder(), stream=False))
        assert (reply.header.id, str(reply.a.rdata)) == (number, str(SUBNET[number]))
    assert len(parsed) == 1


@pytest.mark.parametrize("name", [b"\x40" + b"a" * 64, b"\x01a" * 130])
def test_a_name_that_is_too_long_makes_a_query_invalid(name: bytes) -> None:
    query = bytes(DNSRecord.question("a").pack()[:12]) + name + b"\0\0\1\0\1"
    assert answer(query, [], InOrder(), stream=False) == failure(query) == b""
