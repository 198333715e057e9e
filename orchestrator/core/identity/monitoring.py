"""Creates and discards the credentials of the port on which managers serve metrics to Prometheus."""

import hmac
import secrets

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from swarm.basics.names import MONITORING_SERVER_NAME
from swarm.v1.types_pb2 import MonitoringKeys

from orchestrator.core.identity.authority import CA_VALIDITY, key_pem, new_certificate_builder
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Change, Snapshot, Update, copy_of


def changes_to_turn_monitoring_on_or_off(snapshot: Snapshot, *, enabled: bool, now: float) -> list[Change]:
    """The changes that create or remove the keys of the monitoring port. Empty if nothing needs to change."""
    cluster = copy_of(require_cluster(snapshot))
    if cluster.HasField("monitoring") == enabled:
        return []
    if enabled:
        cluster.monitoring.CopyFrom(_new_token_and_certificate(now))
    else:
        cluster.ClearField("monitoring")
    return [Update(cluster)]


def token_for_task_metrics(keys: MonitoringKeys) -> str:
    """The token for the Prometheus that swarmctl deploys. Unlike `keys.token`, it also reads the metrics of tasks."""
    return hmac.digest(keys.key_pem, b"tasks", "sha256").hex() if keys.token else ""


def _new_token_and_certificate(now: float) -> MonitoringKeys:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, MONITORING_SERVER_NAME)])
    certificate = (
        new_certificate_builder(name, name, key.public_key(), now, now + CA_VALIDITY, is_ca=False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(MONITORING_SERVER_NAME)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return MonitoringKeys(
        token=secrets.token_hex(),
        certificate_pem=certificate.public_bytes(serialization.Encoding.PEM),
        key_pem=key_pem(key),
    )
