"""A node's private key, and the certificate signing request for it. The key never leaves the node.

`cryptography` is imported late, because most commands do not need it and should start quickly.
"""

from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache

from swarm.basics.errors import InternalError, InvalidArgument


@dataclass(frozen=True)
class KeyAndRequest:
    """A private key and its certificate request, both in PEM. The key is unencrypted (PKCS 8)."""

    key_pem: bytes
    csr_pem: bytes


def new_key_and_request(common_name: str) -> KeyAndRequest:
    """A new ECDSA P-256 key and a signing request. `common_name` is only a hint: the manager chooses the names."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    hint = common_name.encode()[:64].decode(errors="ignore") or "swarm"  # 64 bytes: the library's limit
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, hint)])
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    return KeyAndRequest(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        request.public_bytes(serialization.Encoding.PEM),
    )


def ders_of(pem: bytes) -> list[bytes]:
    """All certificates in `pem`, as DER. Raises InvalidArgument if there is none."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        return [certificate.public_bytes(Encoding.DER) for certificate in x509.load_pem_x509_certificates(pem)]
    except (ValueError, x509.InvalidVersion) as error:
        raise InvalidArgument("not a certificate in PEM: there is none, or it is damaged") from error


def pem_of(der: bytes) -> bytes:
    """Converts one certificate. Raises InvalidArgument if `der` is not a certificate."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        return x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM)
    except (ValueError, x509.InvalidVersion) as error:
        raise InvalidArgument(f"not a certificate in DER: {error}") from error


@lru_cache(maxsize=16)
def expiry(pem: bytes) -> float:
    """When the first certificate in `pem` expires, in seconds since the epoch. Raises ValueError if there is none."""
    from cryptography import x509

    return x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp()


def check_issued(key_pem: bytes, certificate_pem: bytes, ca_pem: bytes) -> None:
    """Checks a new certificate before it replaces the old one. Raises InternalError unless it belongs to this key
    and this CA signed it."""
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives import serialization

    try:
        certificate = x509.load_pem_x509_certificate(certificate_pem)
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca_pem))
        key = serialization.load_pem_private_key(key_pem, None)
    except (ValueError, TypeError, InvalidSignature) as error:
        raise InternalError(f"the manager answered with a certificate that its CA did not sign: {error}") from error
    encoding = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    if certificate.public_key().public_bytes(*encoding) != key.public_key().public_bytes(*encoding):
        raise InternalError("the manager answered with a certificate for another key")


def is_signed_by_holder(data: bytes, signature: bytes, certificate_pem: bytes, ca_pem: bytes) -> bool:
    """Whether a CA in `ca_pem` issued the certificate, and its key signed `data`. The certificate may have expired."""
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    for authority in x509.load_pem_x509_certificates(ca_pem):
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
            certificate = x509.load_pem_x509_certificate(certificate_pem)
            certificate.verify_directly_issued_by(authority)
            if isinstance(key := certificate.public_key(), ec.EllipticCurvePublicKey):
                key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
                return True
    return False
