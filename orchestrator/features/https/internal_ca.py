"""Creates the swarm's keys for HTTPS, and signs the certificates of domains with the swarm's internal CA.

The internal CA is separate from the cluster CA, which signs the nodes. So a browser that trusts the internal CA trusts no
node, and a domain's key gives no access to the cluster. The internal CA also survives a rotation of the cluster CA, so
users import it only once.
"""

import base64
import hashlib
import json
from collections.abc import Iterable

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from swarm.v1.acme_pb2 import Issued
from swarm.v1.types_pb2 import SiteKeys

from orchestrator.core.identity.authority import CA_VALIDITY, DAY, key_pem, new_certificate_builder
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Change, Snapshot, Update, copy_of

VALIDITY = 90 * DAY
# Browsers read only the alternative name, and a domain may be too long for a common name.
_SITE = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "swarm site")])


def changes_to_create_missing_keys(snapshot: Snapshot, now: float) -> list[Change]:
    """Returns the change that stores a new internal CA and ACME account key, or no change if the swarm has that CA."""
    cluster = require_cluster(snapshot)
    if cluster.site_keys.ca_pem:
        return []
    key, account = _new_key(), _new_key()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Internal CA of swarm {cluster.id}")])
    certificate = (
        new_certificate_builder(name, name, key.public_key(), now, now + CA_VALIDITY, is_ca=True, path_length=0)
    ).sign(key, hashes.SHA256())
    changed = copy_of(cluster)
    changed.site_keys.ca_pem = certificate.public_bytes(serialization.Encoding.PEM)
    changed.site_keys.ca_key_pem = key_pem(key)
    changed.site_keys.acme_key_pem = key_pem(account)
    changed.site_keys.acme_thumbprint = _jwk_thumbprint(account.public_key())
    return [Update(changed)]


def issue_certificates(keys: SiteKeys, domains: Iterable[str], now: float) -> dict[str, Issued]:
    """Makes a new key for each domain, and signs its certificate with the internal CA. Returns both by domain."""
    ca = x509.load_pem_x509_certificate(keys.ca_pem)
    ca_key = serialization.load_pem_private_key(keys.ca_key_pem, None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)
    issued = {}
    for domain in domains:
        key = _new_key()
        certificate = (
            new_certificate_builder(_SITE, ca.subject, key.public_key(), now, now + VALIDITY, is_ca=False)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(domain)]), critical=False)
            .sign(ca_key, hashes.SHA256())
        )
        issued[domain] = Issued(
            chain_pem=certificate.public_bytes(serialization.Encoding.PEM),
            private_key_pem=key_pem(key),
            expires=certificate.not_valid_after_utc.timestamp(),
        )
    return issued


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _jwk_thumbprint(key: ec.EllipticCurvePublicKey) -> str:
    """The key's JWK thumbprint, as RFC 7638 defines it."""
    point = key.public_numbers()
    members = {
        "crv": "P-256",
        "kty": "EC",
        "x": _base64url(point.x.to_bytes(32)),
        "y": _base64url(point.y.to_bytes(32)),
    }
    return _base64url(hashlib.sha256(json.dumps(members, separators=(",", ":")).encode()).digest())


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
