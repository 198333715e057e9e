"""Runs a job of the ACME client: checks domains, orders their certificates, or updates their address records.

It also chooses the ACME challenge. A wildcard needs DNS-01. Other names use HTTP-01, and DNS-01 if that fails and the swarm
has a DNS provider.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from swarm.specs.networking.domains import WILDCARD
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult, Issued

from orchestrator.features.https.client import authority, checks, dns_provider, lookups
from orchestrator.features.https.client.problems import DomainProblem
from orchestrator.features.https.orders import DEAD_ADDRESS

THREADS = 32


def run_acme_job(job: AcmeJob) -> dict[str, AcmeResult]:
    """Carries out the job, and returns the results by domain."""
    if job.HasField("records"):
        return {name: _update_address_records(job, name) for name in job.records.names}
    if job.order:
        return {domain: _order_certificate_or_report_problem(job, domain) for domain in job.chains}
    with ThreadPoolExecutor(THREADS) as pool:
        results = dict(zip(job.chains, pool.map(partial(_check_domain, job), job.chains), strict=True))
    passed = [domain for domain, result in results.items() if not result.HasField("problem")]
    for domain, at in authority.suggested_renewal_times(job, passed).items():
        results[domain].renew = at
    return results


def _update_address_records(job: AcmeJob, name: str) -> AcmeResult:
    try:
        dns_provider.update_address_records(job, name)
    except DomainProblem as problem:
        return problem.result
    return AcmeResult()


def _check_domain(job: AcmeJob, domain: str) -> AcmeResult:
    result = AcmeResult(registered_domain=lookups.registered_domain(domain))
    try:
        if domain.startswith(WILDCARD):
            dns_provider.check_settings(job, domain)
        elif not job.spec.skip_check:
            result.unchecked_address = _check_http_or_dns_challenge(job, domain)
    except DomainProblem as problem:
        result.problem.CopyFrom(problem.result.problem)
    return result


def _check_http_or_dns_challenge(job: AcmeJob, domain: str) -> str:
    """Checks that the domain can pass HTTP-01, or else DNS-01. Raises DomainProblem if it can pass neither.

    It also raises, without trying DNS-01, if some of the domain's addresses reach a proxy and others do not answer. Returns
    an address of the domain that this host cannot check because it lacks IPv6, or ""."""
    try:
        return checks.check_domain(job, domain)
    except DomainProblem as problem:
        if problem.kind == DEAD_ADDRESS:
            raise
        _fall_back_to_dns(job, problem, partial(dns_provider.check_zone_access, job, domain))
        return ""


def _order_certificate_or_report_problem(job: AcmeJob, domain: str) -> AcmeResult:
    try:
        return AcmeResult(issued=_order_certificate(job, domain))
    except DomainProblem as problem:
        return problem.result


def _order_certificate(job: AcmeJob, domain: str) -> Issued:
    """Orders a certificate: by HTTP-01 unless it is a wildcard, and by DNS-01 if that fails.

    HTTP-01 is tried whatever our own check has found, because the authority may see the domain differently."""
    try:
        return authority.order_certificate(job, domain, by_dns=domain.startswith(WILDCARD))
    except authority.HttpChallengeFailed as problem:
        return _fall_back_to_dns(job, problem, partial(authority.order_certificate, job, domain, by_dns=True))


def _fall_back_to_dns[T](job: AcmeJob, first: DomainProblem, attempt: Callable[[], T]) -> T:
    """Calls `attempt`, which uses DNS-01, after HTTP-01 has failed with the problem `first`.

    Raises `first` if the swarm has no DNS provider. If the provider refuses, `first` stays the main problem, because
    the provider may not host this zone."""
    if not job.dns_settings:
        raise first
    try:
        return attempt()
    except DomainProblem as second:
        if second.kind != dns_provider.KIND:
            raise
        raise DomainProblem(first.kind, f"{first}; and {second}", first.result.problem.advice) from second
