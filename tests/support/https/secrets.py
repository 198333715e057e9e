"""Contents for the secrets that routes name."""

import datetime
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

# The password is "secret".
USERS = b"ann:$2b$04$l6YszGZoAvrjvR/ZJOiCx.ksb3B4Uqyt.M2buX1nPXZRnn/gRfGo2\n"


@cache
def certificate_pem(*domains: str, curve: type[ec.EllipticCurve] = ec.SECP256R1) -> bytes:
    """A self-signed certificate, and then its key."""
    key = ec.generate_private_key(curve())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "site")])
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), 1, datetime.datetime(2020, 1, 1), datetime.datetime(2120, 1, 1)
    )
    if domains:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, domains)), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    return builder.sign(key, hashes.SHA256()).public_bytes(pem) + private
