"""How a manager signs certificates."""

import asyncio
import time

import pytest
from cryptography import x509
from swarm.basics.errors import InvalidArgument
from swarm.identity.keys import check_issued, new_key_and_request
from swarm.identity.peers import Role, peer_from_certificate
from swarm.v1 import types_pb2

from orchestrator.core.identity import signing
from orchestrator.core.identity.authority import MAX_CA_BYTES, RootAuthority, Subject

NOW = time.time()
AUTHORITY = RootAuthority.create("c1", NOW)
CLUSTER = types_pb2.Cluster(id="c1", ca=AUTHORITY.state())
KEYS = new_key_and_request("x")


async def test_nodes_users_and_servers_get_their_certificates() -> None:
    csr = KEYS.csr_pem
    node, person, server = await asyncio.gather(
        signing.sign(CLUSTER, csr, Subject("n1", Role.MANAGER), now=NOW, validity=7200.5),
        signing.sign(CLUSTER, csr, Subject("Ann Ö", Role.VIEWER), now=NOW),
        signing.sign(CLUSTER, csr, Subject("registry", Role.SERVER, ("registry.lab", "10.0.0.1")), now=NOW),
    )
    for chain, role in ((node, Role.MANAGER), (person, Role.VIEWER), (server, Role.SERVER)):
        check_issued(KEYS.key_pem, chain, AUTHORITY.certificate_pem)
        assert peer_from_certificate(chain).role is role
    assert peer_from_certificate(node).expires_at == int(NOW + 7200.5)
    assert peer_from_certificate(person).name == "Ann Ö"
    names = x509.load_pem_x509_certificate(server).extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert len(names.value) == 2


@pytest.mark.parametrize(
    ("csr", "problem"),
    [(b"", "not a PKCS 10"), (b"\xff\xfe", "not a PKCS 10"), (b"x" * (1 << 21), "larger than")],
)
async def test_a_refusal_comes_back_as_one(csr: bytes, problem: str) -> None:
    with pytest.raises(InvalidArgument, match=problem):
        await signing.sign(CLUSTER, csr, Subject("Ann", Role.VIEWER), now=NOW)


async def test_a_line_feed_in_an_address_makes_no_second_name() -> None:
    """A server got the name `swarm-manager` this way, and with it every node's trust."""
    subject = Subject("registry", Role.SERVER, ("registry.lab\nswarm-manager",))
    with pytest.raises(InvalidArgument, match="neither a host name nor an IP address"):
        await signing.sign(CLUSTER, KEYS.csr_pem, subject, now=NOW)


async def test_only_the_certificate_in_a_users_file_becomes_the_ca() -> None:
    own = RootAuthority.create("other", NOW).state()
    file = b"friendlyName: M\xfcller\n" + own.certificate_pem + own.private_key_pem
    ca = await signing.create_replacement_ca(CLUSTER, file, file, now=NOW)
    assert ca.certificate_pem == own.certificate_pem + AUTHORITY.certificate_pem


async def test_a_bundle_is_too_large_for_a_ca() -> None:
    with pytest.raises(InvalidArgument, match="larger than 32768 bytes; give only the CA's own certificate and key"):
        await signing.create_replacement_ca(CLUSTER, bytes(MAX_CA_BYTES), CLUSTER.ca.private_key_pem, now=NOW)


async def test_the_next_ca_is_made_by_the_former_one() -> None:
    ca = await signing.create_replacement_ca(CLUSTER, b"", b"", now=NOW)
    assert ca.certificate_pem.endswith(AUTHORITY.certificate_pem) and ca.cross_signed_pem
    rotating = types_pb2.Cluster(id="c1", ca=ca)
    chain = await signing.sign(rotating, KEYS.csr_pem, Subject("n1", Role.MANAGER), now=NOW)
    assert chain.endswith(ca.cross_signed_pem + ca.certificate_pem)
    with pytest.raises(InvalidArgument, match="certificate and its private key"):
        await signing.create_replacement_ca(CLUSTER, AUTHORITY.certificate_pem, b"x", now=NOW)
