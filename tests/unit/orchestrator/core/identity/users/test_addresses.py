"""A login address names one swarm, also after rotations of its CA."""

from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from hypothesis import given
from hypothesis import strategies as st
from swarm.basics.errors import InvalidArgument
from swarm.identity.peers import Role
from swarm.identity.succession import with_successors
from swarm.v1.types_pb2 import Succession

from orchestrator.client.login.addresses import LoginAddress, digest_of, parse_address
from orchestrator.core.identity.authority import RootAuthority, Subject

NOW = 1_700_000_000.0
FIRST, SECOND, THIRD, FOREIGN = (RootAuthority.create("cluster", NOW) for _ in range(4))
MANAGERS = st.lists(st.sampled_from(["a.example:2377", "192.0.2.1:99", "[2001:db8::2377]:2377"]), min_size=1).map(tuple)


@given(
    st.builds(LoginAddress, MANAGERS, st.binary(min_size=32, max_size=32), st.sampled_from(["", "t" * 50])), st.text()
)
def test_addresses_are_read_as_printed_and_others_only_refused(address: LoginAddress, text: str) -> None:
    assert parse_address(f" {address}\n") == address
    for other in (text, f"swarm://{text}/{address.digest.hex()}"):
        with suppress(InvalidArgument):
            parse_address(other)


def succession(former: RootAuthority, successor: RootAuthority, signed: bytes = b"") -> Succession:
    signed = signed or former.cross_sign(successor, NOW).state().cross_signed_pem
    return Succession(
        former_pem=former.certificate_pem, cross_signed_pem=signed, successor_pem=successor.certificate_pem
    )


def test_trust_passes_only_forward() -> None:
    history = [succession(FIRST, SECOND), succession(SECOND, THIRD)]
    first, second, third = (each.certificate_pem for each in (FIRST, SECOND, THIRD))
    assert with_successors(digest_of(first), history) == first + second + third
    assert with_successors(digest_of(second), history) == second + third


def test_nobody_else_can_pose_as_a_successor() -> None:
    key = serialization.load_pem_private_key(FOREIGN.state().private_key_pem, None)
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    of_a_user = FIRST.issue(request.public_bytes(serialization.Encoding.PEM), Subject("eve", Role.VIEWER), now=NOW)
    forgeries = (of_a_user, FOREIGN.certificate_pem, succession(FIRST, SECOND).cross_signed_pem, b"garbage")
    history = [succession(THIRD, FOREIGN), *(succession(FIRST, FOREIGN, each) for each in forgeries)]
    assert not with_successors(digest_of(FIRST.certificate_pem), history)
