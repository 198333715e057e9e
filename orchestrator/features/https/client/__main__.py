"""Reads one `AcmeJob` from the standard input, runs it, and writes its results to the standard output."""

import contextlib
import logging
import os
import signal
import sys
import tempfile

from swarm.v1.acme_pb2 import AcmeJob, AcmeResults

from orchestrator.features.https.client import trust
from orchestrator.features.https.client.jobs import run_acme_job

LIFETIME = 3600  # seconds; only reached if the leader died, because it ends a job earlier


def main() -> None:
    signal.alarm(LIFETIME)
    logging.disable()  # the libraries log requests, which contain credentials
    trust.install_default_adapter()
    job = AcmeJob.FromString(sys.stdin.buffer.read())
    with tempfile.TemporaryDirectory() as cache, contextlib.redirect_stdout(sys.stderr):
        # Without these, lexicon downloads the list of public suffixes into the home directory.
        os.environ.update(TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS="", TLDEXTRACT_CACHE_PATH=cache)
        results = run_acme_job(job)
    sys.stdout.buffer.write(AcmeResults(domains=results).SerializeToString())


if __name__ == "__main__":
    main()
