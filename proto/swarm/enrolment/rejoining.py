"""How a node whose certificate has expired gets a new one: the node's side.

TLS refuses that certificate, so the node calls the enrolment port with a join token, like a new host. It also signs its
request with its old key, which shows what node it is. `orchestrator.identity.rejoins` decides.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.addresses import with_default_port
from swarm.enrolment.joining import send_request, store_certificate
from swarm.enrolment.renewal import Files
from swarm.identity.keys import new_key_and_request
from swarm.identity.tokens import parse_token
from swarm.v1.enrolment_pb2 import RejoinRequest


async def rejoin(token: str, addresses: Sequence[str], files: Files) -> list[str]:
    """Replaces the key and the certificates in `files`. Returns the managers' cluster ports. Raises what `join` raises."""
    parsed, old = parse_token(token), files.read()
    old_key, keys = serialization.load_pem_private_key(old.key, None), new_key_and_request(old.peer.name)
    assert isinstance(old_key, ec.EllipticCurvePrivateKey)  # as `new_key_and_request` made it
    request = RejoinRequest(
        secret=parsed.secret,
        csr_pem=keys.csr_pem,
        certificate_pem=old.certificate,
        signature=old_key.sign(keys.csr_pem, ec.ECDSA(hashes.SHA256())),
    )
    response = await send_request([with_default_port(each) for each in addresses], parsed, request, random.Random())
    await store_certificate(files, keys.key_pem, response, parsed)
    return list(response.managers)
