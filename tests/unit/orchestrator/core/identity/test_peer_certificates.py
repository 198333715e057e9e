"""Which peer a certificate identifies."""

import datetime
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from swarm.basics.errors import InvalidArgument, Unauthenticated
from swarm.identity.keys import ders_of, expiry, new_key_and_request, pem_of
from swarm.identity.peers import Role, authorities, peer_from_auth_context, peer_from_certificate
from swarm.rpc.channels import open_channel

from orchestrator.core.identity.authority import CA_VALIDITY, RootAuthority, Subject
from tests.support.managers.certificates import TestAuthority

NOW = 1_780_000_000.0
KEY = ec.generate_private_key(ec.SECP256R1())
AUTHORITY = RootAuthority.create("cluster", NOW)
CN, OU, ORG = NameOID.COMMON_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME, NameOID.ORGANIZATION_NAME
ALICE = [(CN, "alice"), (OU, "swarm-viewer"), (ORG, "cluster")]


def certificate(attributes: list[tuple[x509.ObjectIdentifier, str]], serial: int = 1, *extensions: Any) -> bytes:
    subject = x509.Name([x509.NameAttribute(*each) for each in attributes])
    begin, end = datetime.datetime(2026, 1, 1), datetime.datetime(2027, 1, 1)
    builder = x509.CertificateBuilder(subject, subject, KEY.public_key(), serial, begin, end)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(KEY, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def test_an_issued_certificate_names_its_owner_its_times_and_its_ca() -> None:
    chain = AUTHORITY.issue(new_key_and_request("x").csr_pem, Subject("alice", Role.ADMIN), now=NOW, validity=7200)
    peer = peer_from_certificate(chain)
    assert (peer.name, peer.role, peer.cluster_id) == ("alice", Role.ADMIN, "cluster")
    assert (peer.issued_at, peer.expires_at) == (NOW, NOW + 7200)
    assert (peer.authority,) == authorities(AUTHORITY.certificate_pem)
    assert len(peer.authority) == 40
    assert b"".join(map(pem_of, ders_of(chain))) == chain
    assert expiry(AUTHORITY.certificate_pem) == NOW + CA_VALIDITY


@pytest.mark.parametrize(("number", "text"), [(0x7F01, "7f01"), (0x0A01, "0a01"), (0x8001, "008001")])
def test_serial_numbers_are_written_as_released_versions_stored_them(number: int, text: str) -> None:
    """Otherwise an upgrade would make revoked certificates valid again."""
    assert peer_from_certificate(certificate(ALICE, number)).serial == text


@pytest.mark.parametrize(
    "attributes",
    [
        ALICE[1:],
        ALICE[:2],
        [*ALICE, (OU, "swarm-admin")],
        [*ALICE, (CN, "bob")],
        [(CN, "a\x00b"), *ALICE[1:]],
        [(CN, "a\n"), *ALICE[1:]],
        [ALICE[0], (OU, "local"), ALICE[2]],
        [ALICE[0], (OU, "root"), ALICE[2]],
    ],
)
def test_an_incomplete_or_ambiguous_subject_is_refused(attributes: list[tuple[x509.ObjectIdentifier, str]]) -> None:
    with pytest.raises(Unauthenticated):
        peer_from_certificate(certificate(attributes))


def test_a_certificate_that_names_its_ca_only_by_serial_number_is_refused() -> None:
    """The end of a rotation could not tell which CA has signed it."""
    by_serial = x509.AuthorityKeyIdentifier(None, [x509.DNSName("ca.test")], 7)
    with pytest.raises(Unauthenticated, match="'alice' does not name the key of its CA; have it issued again"):
        peer_from_certificate(certificate(ALICE, 1, by_serial))


def test_a_damaged_certificate_cannot_be_converted() -> None:
    with pytest.raises(InvalidArgument, match="not a certificate in PEM"):
        ders_of(AUTHORITY.certificate_pem[:200])
    with pytest.raises(InvalidArgument, match="not a certificate in DER"):
        pem_of(ders_of(AUTHORITY.certificate_pem)[0][:-1])


def test_pem_without_a_certificate_is_refused() -> None:
    chain = AUTHORITY.certificate_pem
    for pem in (
        b"",
        chain.replace(b"BEGIN", b"BEGUN"),
        chain[:200],
        b"-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----",
        chain,  # the CA's own certificate names no role
    ):
        with pytest.raises(Unauthenticated):
            peer_from_certificate(pem)


NAMES = [
    "n1",
    "é" * 32,
    ' "x',
    "#a",
    "a b ",
    'a,b+c"d\\e<f>g;h',
    "a=b/c",
    "日本語😀",
    " ",
    "  ",
    "a#b",
    "a,OU=swarm-admin",
]


async def test_a_caller_is_identified_whatever_the_name() -> None:
    """The names that RFC 2253 writes in a particular way, over real connections."""
    authority = TestAuthority()
    server_tls = authority.node("m1")
    seen: list[tuple[str, Role]] = []

    class Handlers(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[bytes, bytes]:
            async def serve(_: bytes, context: grpc.aio.ServicerContext[bytes, bytes]) -> bytes:
                peer = peer_from_auth_context(context.auth_context())
                seen.append((peer.name, peer.role))
                return b""

            return grpc.unary_unary_rpc_method_handler(serve)

    server = grpc.aio.server()
    server.add_generic_rpc_handlers((Handlers(),))
    credentials = grpc.ssl_server_credentials([(server_tls.key, server_tls.certificate)], server_tls.ca, True)
    port = server.add_secure_port("127.0.0.1:0", credentials)
    await server.start()
    try:
        for name in NAMES:
            tls = authority.person(name, Role.VIEWER)
            async with open_channel(f"127.0.0.1:{port}", tls, "m1") as channel:
                who: Any = channel.unary_unary("/test/Who")
                await who(b"", timeout=10)
    finally:
        await server.stop(None)
    assert seen == [(name, Role.VIEWER) for name in NAMES]


def test_a_caller_needs_exactly_one_certificate() -> None:
    pem = certificate(ALICE)
    assert peer_from_auth_context({"x509_pem_cert": [pem]}).name == "alice"
    for pems in ([], [pem, pem]):
        with pytest.raises(Unauthenticated, match="no certificate"):
            peer_from_auth_context({"x509_pem_cert": pems})
