"""Orders a certificate only to see whether that works, for `doctor --full`. Nothing is stored."""

from swarm.basics.errors import FailedPrecondition
from swarm.specs.https.proxies import STAGING_DIRECTORY
from swarm.v1.site_certificates_pb2 import SiteProblem

from orchestrator.core.queries.standby import ON_STANDBY, is_on_standby
from orchestrator.core.store import Snapshot
from orchestrator.features.https.issuers import INTERNAL, LETS_ENCRYPT, default_issuer
from orchestrator.features.https.keeper import AcmeClient, new_acme_job, run_acme_client


async def order_test_certificate(
    snapshot: Snapshot, domain: str, directory: str, client: AcmeClient = run_acme_client
) -> SiteProblem:
    """Checks the domain and orders a test certificate. Returns the problem, which is empty after a success.

    For Let's Encrypt it uses the staging service, which has separate rate limits. Raises FailedPrecondition if the swarm is
    on standby or would use its internal CA for the domain, and SwarmError if the ACME client's process fails."""
    if is_on_standby(snapshot.cluster):
        raise FailedPrecondition(ON_STANDBY)
    if default_issuer(domain, directory) == INTERNAL:
        raise FailedPrecondition(
            f"no ACME authority issues certificates for {domain}, because the name is private or ACME is off in this swarm; "
            "name a public domain, and check --acme-directory"
        )
    for order in (False, True):  # our own check explains more than the authority does
        job = new_acme_job(snapshot, STAGING_DIRECTORY if directory == LETS_ENCRYPT else directory, order=order)
        job.chains[domain] = b""
        result = (await client(job))[domain]
        if result.HasField("problem"):
            break
    return result.problem
