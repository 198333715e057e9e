"""The swarm's CA in Docker's JSON. Pure."""

import base64
from functools import lru_cache
from typing import TYPE_CHECKING

from swarm.v1 import types_pb2 as types

if TYPE_CHECKING:
    from orchestrator.docker.parts import Json


def tls_info(cluster: types.Cluster, node: types.Node | None = None) -> Json:
    """Docker's `TLSInfo` of the swarm, or of one of its nodes.

    `docker swarm ca --rotate` waits until both are equal for each node."""
    trusted = cluster.ca.certificate_pem
    issuers = _issuers(trusted) if trusted else {}
    issuer = next(iter(issuers), "") if node is None else node.description.certificate_authority
    return {"TrustRoot": trusted.decode(), **issuers.get(issuer, {})}


@lru_cache(maxsize=1)
def _issuers(trusted: bytes) -> dict[str, dict[str, str]]:
    """The subject and public key of each trusted CA, by the identifier of its key. The current CA is first."""
    from cryptography import x509  # slow to import, and most commands do not need it
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
    from swarm.identity.peers import authorities

    return {
        identifier: {
            "CertIssuerSubject": base64.b64encode(certificate.subject.public_bytes()).decode(),
            "CertIssuerPublicKey": base64.b64encode(
                certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            ).decode(),
        }
        for identifier, certificate in zip(authorities(trusted), x509.load_pem_x509_certificates(trusted), strict=True)
    }
