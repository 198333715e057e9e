"""Publishes the TXT record that proves the control of a wildcard's domain (DNS-01), through lexicon."""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Iterator

import dns.exception
import dns.resolver
from lexicon.client import Client
from lexicon.config import ConfigResolver
from lexicon.exceptions import ProviderNotAvailableError
from swarm.errors import InvalidArgument
from swarm.specs.domains import WILDCARD
from swarm.specs.env_files import decoded, secret_entries
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.https.client import checks
from orchestrator.https.client.problems import Problem

KIND = "dns-provider"
PROPAGATION_TIMEOUT = 180.0  # seconds; then the authority is asked anyway
_OWN_KEYS = ("delegated", "ttl")  # of lexicon; all others belong to the provider


def provider(job: AcmeJob, wildcard: str) -> Client:
    """Calls nobody yet. Raises Problem."""
    settings = _settings(job)
    name = settings.pop("provider")
    own = {key: settings.pop(key) for key in _OWN_KEYS if key in settings}
    config = {**own, "provider_name": name, "domain": wildcard.removeprefix(WILDCARD), name: settings}
    try:
        return Client(ConfigResolver().with_dict(config))  # type: ignore[no-untyped-call]
    except ProviderNotAvailableError as error:
        problem = (
            f"the provider in the secret {job.spec.dns_secret} is not known, or needs a library that is not included"
        )
        raise Problem(KIND, problem, _correct(job)) from error


def _settings(job: AcmeJob) -> dict[str, str]:
    """Reads the secret's lines KEY=VALUE. Keys may be written as lexicon's flags."""
    if not job.dns_settings:
        secret = job.spec.dns_secret
        raise Problem(
            KIND,
            f"the secret {secret} does not exist"
            if secret
            else "a wildcard needs a DNS provider, and the swarm has none",
            "store lines such as provider=cloudflare and auth_token=TOKEN in a secret, and run: "
            "swarmctl swarm update --acme-dns-secret SECRET",
        )
    problem = f"the secret {job.spec.dns_secret} must have lines KEY=VALUE, and one of them must be provider=NAME"
    try:
        found = secret_entries(decoded(job.dns_settings, errors="replace"))
        settings = {key.lower().lstrip("-").replace("-", "_"): value.text for _, key, value in found}
    except InvalidArgument as error:
        raise Problem(KIND, f"{problem}: {error}", _correct(job)) from None
    if not settings.get("provider"):
        raise Problem(KIND, problem, _correct(job))
    return settings


def _correct(job: AcmeJob) -> str:
    return f"check the provider's settings; swarmctl secret update {job.spec.dns_secret} FILE changes them"


@contextlib.contextmanager
def published(job: AcmeJob, wildcard: str, value: str) -> Iterator[None]:
    """The record exists during the block. Raises Problem."""
    name, client = f"_acme-challenge.{wildcard.removeprefix(WILDCARD)}", provider(job, wildcard)
    try:
        with client as records:
            records.create_record("TXT", name, value)
    except Exception as error:  # each provider raises its own
        problem = f"the DNS provider did not create the TXT record: {_without_credentials(job, error)}"
        raise Problem(KIND, problem, _correct(job)) from error
    try:
        _wait_for(job, name, value)
        yield
    finally:
        with contextlib.suppress(Exception), client as records:  # a record that stays does no harm
            records.delete_record(rtype="TXT", name=name, content=value)


def _without_credentials(job: AcmeJob, error: Exception) -> str:
    """Viewers see the text. Some providers have their token in the URL, where it may be encoded."""
    text = re.sub(r"(url: |\w+://)\S+", "URL", str(error) or type(error).__name__)
    for value in sorted(filter(None, _settings(job).values()), key=len, reverse=True):
        text = text.replace(value, "***")
    return text


def _wait_for(job: AcmeJob, name: str, value: str) -> None:
    deadline = time.monotonic() + PROPAGATION_TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(dns.exception.DNSException):
            answers = [server.resolve(f"{name}.", "TXT") for server in _name_servers(job, name)]
            if all(f'"{value}"' in map(str, answer) for answer in answers):
                return
        time.sleep(2)


def _name_servers(job: AcmeJob, name: str) -> list[dns.resolver.Resolver]:
    """Those of the zone, because a cache would remember that the record is missing."""
    resolver = checks.resolver(job)
    if job.spec.resolver:
        return [resolver]
    hosts = resolver.resolve(dns.resolver.zone_for_name(name, resolver=resolver), "NS")
    return [checks.resolver_at(str(resolver.resolve(str(host), "A")[0])) for host in hosts]
