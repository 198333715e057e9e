"""Lets a client that knows only a former CA of the swarm verify the current one. Each CA has signed its successor. Pure."""

from collections.abc import Iterable

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from swarm.v1.types_pb2 import Succession


def with_successors(digest: bytes, successions: Iterable[Succession]) -> bytes:
    """The CA with this digest and all that followed it, in PEM. Empty if `successions`, which anybody may have sent, prove
    no successor."""
    trusted: dict[bytes, bytes] = {}
    for each in successions:
        try:
            former, signed, successor = map(
                x509.load_pem_x509_certificate, (each.former_pem, each.cross_signed_pem, each.successor_pem)
            )
            signed.verify_directly_issued_by(former)
            # The former CA has also signed the keys of users and workers.
            is_ca = signed.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
            is_proven = is_ca and signed.public_key() == successor.public_key()
        except (
            ValueError,
            TypeError,
            InvalidSignature,
            UnsupportedAlgorithm,
            x509.ExtensionNotFound,
            x509.InvalidVersion,
        ):
            continue
        if is_proven and former.fingerprint(SHA256()) in (digest, *trusted):
            trusted |= {ca.fingerprint(SHA256()): ca.public_bytes(Encoding.PEM) for ca in (former, successor)}
    return b"".join(trusted.values())
