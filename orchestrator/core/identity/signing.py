"""Signs certificates on a thread, so that many joining hosts do not block the manager's event loop.

A process for each signature would save some memory, but would make joining slow.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache

from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2

from orchestrator.core.identity.authority import MAX_CA_BYTES, VALIDITY, RootAuthority, Subject, create_successor

# Not asyncio's shared threads: other work must not queue behind the renewals of all nodes.
_SIGNER = ThreadPoolExecutor(max_workers=1, thread_name_prefix="signer")
_load_authority = lru_cache(maxsize=1)(RootAuthority)  # loading an RSA key takes far longer than signing with it


async def sign(
    cluster: types_pb2.Cluster,
    csr_pem: bytes,
    subject: Subject,
    *,
    now: float,
    validity: float = VALIDITY,
) -> bytes:
    """Issues a certificate with the cluster's CA, and returns it with the CA's certificate in PEM.

    Raises InvalidArgument if the request or the subject is refused.
    """
    return await asyncio.get_running_loop().run_in_executor(
        _SIGNER, lambda: _authority_of(cluster).issue(csr_pem, subject, now=now, validity=validity)
    )


async def create_replacement_ca(
    cluster: types_pb2.Cluster, certificate_pem: bytes, private_key_pem: bytes, *, now: float
) -> types_pb2.CertificateAuthorityState:
    """Creates the CA that replaces the cluster's: a new one, or the user's own if a certificate and key are given.

    Raises InvalidArgument if the user's own CA is refused.
    """
    if len(certificate_pem) + len(private_key_pem) > MAX_CA_BYTES:
        raise InvalidArgument(
            f"the CA certificate and its key are larger than {MAX_CA_BYTES} bytes; give only the CA's own certificate and key"
        )
    state = await asyncio.get_running_loop().run_in_executor(
        _SIGNER, lambda: create_successor(_authority_of(cluster), certificate_pem, private_key_pem, now).state()
    )
    state.rotated_at.CopyFrom(timestamp(now))
    return state


def _authority_of(cluster: types_pb2.Cluster) -> RootAuthority:
    return _load_authority(
        cluster.id, cluster.ca.certificate_pem, cluster.ca.private_key_pem, cluster.ca.cross_signed_pem
    )
