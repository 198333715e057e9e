"""Runs one job."""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import tldextract
from swarm.specs.domains import WILDCARD
from swarm.v1.acme_pb2 import AcmeJob, AcmeResult, AcmeResults

from orchestrator.https.client import authority, checks, dns_provider
from orchestrator.https.client.problems import Problem

LIFETIME = 900  # seconds; only reached if the leader died, because it ends a job earlier
THREADS = 32
_SUFFIXES = tldextract.TLDExtract(cache_dir=None, suffix_list_urls=())  # the list that it comes with


def _check(job: AcmeJob, domain: str) -> AcmeResult:
    result = AcmeResult(registered_domain=_SUFFIXES(domain).top_domain_under_public_suffix)
    try:
        if domain.startswith(WILDCARD):
            dns_provider.provider(job, domain)
        elif not job.spec.skip_check:
            result.unchecked_address = checks.check_domain(job, domain)
    except Problem as problem:
        result.problem.CopyFrom(problem.result.problem)
    return result


def _check_all(job: AcmeJob) -> dict[str, AcmeResult]:
    with ThreadPoolExecutor(THREADS) as pool:
        results = dict(zip(job.chains, pool.map(partial(_check, job), job.chains), strict=True))
    passed = [domain for domain, result in results.items() if not result.HasField("problem")]
    for domain, at in authority.suggested_renewals(job, passed).items():
        results[domain].renew = at
    return results


def _order(job: AcmeJob, domain: str) -> AcmeResult:
    try:
        return AcmeResult(issued=authority.order(job, domain))
    except Problem as problem:
        return problem.result


def main() -> None:
    signal.alarm(LIFETIME)
    logging.disable()  # the libraries log requests, which contain credentials
    job = AcmeJob.FromString(sys.stdin.buffer.read())
    with tempfile.TemporaryDirectory() as cache, contextlib.redirect_stdout(sys.stderr):
        # Without these, lexicon downloads the list of public suffixes into the home directory.
        os.environ.update(TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS="", TLDEXTRACT_CACHE_PATH=cache)
        results = {domain: _order(job, domain) for domain in job.chains} if job.order else _check_all(job)
    sys.stdout.buffer.write(AcmeResults(domains=results).SerializeToString())


if __name__ == "__main__":
    main()
