"""How a node whose certificate has expired gets a new one: the node's side.

TLS refuses that certificate, so the node calls the enrolment port with a join token, like a new host. It also signs its
request with its old key, which shows what node it is. `orchestrator.core.identity.rejoins` decides.

A certificate that is not valid yet is replaced in the same way, but without a token.
"""

import asyncio
import random
from collections.abc import Sequence

import grpc
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarm.basics.errors import from_rpc
from swarm.basics.names import MANAGER_TLS_NAME
from swarm.enrolment.joining import send_request, store_certificate
from swarm.enrolment.renewal import CALL_TIMEOUT, CertificateStore
from swarm.identity.keys import check_issued, new_key_and_request
from swarm.identity.peers import TlsMaterial
from swarm.identity.tokens import parse_token
from swarm.network.addresses import with_default_port
from swarm.rpc.channels import open_enrolment_channel
from swarm.v1.enrolment_pb2 import RejoinRequest
from swarm.v1.enrolment_pb2_grpc import EnrolmentStub


async def rejoin(token: str, addresses: Sequence[str], files: CertificateStore) -> list[str]:
    """Replaces the key and the certificates in `files`. Returns the managers' cluster ports. Raises what `join` raises."""
    parsed = parse_token(token)
    request, key_pem = _request(files.read(), parsed.secret)
    response = await send_request([with_default_port(each) for each in addresses], parsed, request, random.Random())
    await store_certificate(files, key_pem, response, parsed)
    return list(response.managers)


async def redate(address: str, files: CertificateStore) -> None:
    """Replaces a certificate that is not valid yet. `address` is a manager's enrolment port. Raises SwarmError."""
    old = files.read()
    request, key_pem = _request(old, "")
    async with open_enrolment_channel(address, old.ca, MANAGER_TLS_NAME) as channel:
        try:
            response = await EnrolmentStub(channel).Rejoin(request, timeout=CALL_TIMEOUT)
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, f"manager {address}") from error
    check_issued(key_pem, response.certificate_pem, response.ca_pem)
    await asyncio.to_thread(files.write, key_pem, response.certificate_pem, response.ca_pem)


def _request(old: TlsMaterial, secret: str) -> tuple[RejoinRequest, bytes]:
    """A rejoin request that is signed with the old key, and the new key."""
    old_key, keys = serialization.load_pem_private_key(old.key, None), new_key_and_request(old.peer.name)
    assert isinstance(old_key, ec.EllipticCurvePrivateKey)  # as `new_key_and_request` made it
    request = RejoinRequest(
        secret=secret,
        csr_pem=keys.csr_pem,
        certificate_pem=old.certificate,
        signature=old_key.sign(keys.csr_pem, ec.ECDSA(hashes.SHA256())),
    )
    return request, keys.key_pem
