"""Changes DNS records at the user's DNS provider, through the library lexicon.

These are the TXT record of the ACME challenge DNS-01, and the address records of the proxies. A secret has the provider's
name and credentials.
"""

import argparse
import contextlib
import re
import time
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import Any

from dns.exception import DNSException
from lexicon.client import Client
from lexicon.config import ConfigResolver
from lexicon.exceptions import ProviderNotAvailableError
from lexicon.interfaces import Provider
from swarm.basics.errors import InvalidArgument
from swarm.specs.networking.domains import WILDCARD
from swarm.specs.syntax.env_files import secret_entries
from swarm.specs.syntax.quantities import truth
from swarm.text.advice import swarmctl
from swarm.text.decoding import decoded, has_invalid_bytes
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.features.https.client import lookups
from orchestrator.features.https.client.problems import DomainProblem

KIND = "dns-provider"
PROPAGATION_TIMEOUT = 1800.0  # seconds; then the authority is asked anyway. NameSilo needs over 15 minutes
ADDRESS_TTL = 60  # seconds, for the first record of a name, unless the secret names one
_APEX_IS_AT = ("digitalocean", "hetzner")  # they call a bare domain "@", and lexicon does not translate that
_LABEL = "_acme-challenge"
_EXPLANATION = re.compile(r'"(?:message|error|detail)"\s*:\s*"((?:[^"\\]|\\.)+)"')  # in the JSON of a refusal

type Record = Mapping[str, Any]  # as lexicon lists it


def check_settings(job: AcmeJob, domain: str) -> None:
    """Checks the provider's settings without calling it. Raises DomainProblem."""
    _lexicon_client(job, _challenge_record_name(job, domain))


def check_zone_access(job: AcmeJob, domain: str) -> None:
    """Logs in to the provider, and reads the zone that would get the record. Raises DomainProblem."""
    name = _challenge_record_name(job, domain)
    client = _lexicon_client(job, name)
    with _provider_errors_as_problems(job, "gives no access to the zone"), client as records:
        records.list_records("TXT", name)


def _challenge_record_name(job: AcmeJob, domain: str) -> str:
    """Returns the name of the domain's TXT record for DNS-01.

    If `_acme-challenge` has a CNAME, its target is returned. A CNAME that comes from a wildcard record is ignored, because
    it was not meant for ACME."""
    parent = domain.removeprefix(WILDCARD)
    name = f"{_LABEL}.{parent}"
    with contextlib.suppress(DNSException):  # the authority may still see the record
        if lookups.ask_name_servers(job, name, "CNAME") not in (
            [],
            lookups.ask_name_servers(job, f"_swarm-unused.{parent}", "CNAME"),
        ):
            return lookups.canonical_name(job, name)
    return name


def _lexicon_client(job: AcmeJob, name: str, default_ttl: int | None = None, like: Record | None = None) -> Client:
    """Lexicon's client for the zone of the record `name`. New records get the TTL of the record `like`, if it has one.

    Raises DomainProblem if the provider's settings are invalid, or if a change at Namecheap could delete MX records."""
    settings = _provider_settings(job)
    provider, delegated = settings.pop("provider"), settings.pop("delegated", "").lower().strip(".")
    is_below = f".{name}".endswith((f".{delegated}", f".{delegated}.{lookups.registered_domain(name)}"))
    config = {"provider_name": provider, "domain": name, "delegated": delegated if is_below else ""}
    try:
        client = Client(ConfigResolver().with_dict(config))  # type: ignore[no-untyped-call]
    except ProviderNotAvailableError as error:
        problem = (
            f"the provider in the secret {job.spec.dns_secret} is not known, or needs a library that is not included"
        )
        raise DomainProblem(KIND, problem, _settings_advice(job)) from error
    options = _provider_options(job, client, settings)
    ttl = options.pop("ttl") or default_ttl
    if like is not None:
        # At Hetzner, a record without a TTL has the zone's. Only "0" keeps lexicon from sending another.
        ttl = like.get("ttl") or ("0" if provider == "hetzner" else ttl)
    client.config.with_dict({"ttl": ttl, provider: options})
    if provider == "namecheap":
        _refuse_zone_with_mail(job, str(client.config.resolve("lexicon:domain")))
    return client


def _provider_options(job: AcmeJob, client: Client, settings: dict[str, str]) -> dict[str, object]:
    """Converts the settings into the provider's options.

    Providers expect the types and defaults that lexicon's command gives to their flags."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--ttl", type=int)
    client.provider_class.configure_parser(parser)
    options: dict[str, object] = dict(settings)
    for flag in parser._actions:
        try:
            if not (text := settings.get(flag.dest)):
                options[flag.dest] = flag.default
            elif isinstance(flag.default, bool):
                options[flag.dest] = truth(text, flag.dest)
            elif callable(flag.type):
                options[flag.dest] = flag.type(text)
        except InvalidArgument, ValueError:
            wanted = "true or false" if isinstance(flag.default, bool) else "a number"
            problem = f"{flag.dest} in the secret {job.spec.dns_secret} must be {wanted}"
            raise DomainProblem(KIND, problem, _settings_advice(job)) from None
    return options


def _refuse_zone_with_mail(job: AcmeJob, zone: str) -> None:
    """Raises DomainProblem if the zone has MX records, or if their lookup fails.

    At Namecheap, lexicon rewrites all records of the zone without its mail setting, which could delete the MX records."""
    with contextlib.suppress(DNSException):
        if not lookups.ask_name_servers(job, zone, "MX"):
            return
    advice = f"point {_LABEL} with a CNAME to a zone without mail, or to one at another provider"
    raise DomainProblem(KIND, f"a change at Namecheap could delete the MX records of {zone}", advice)


def _provider_settings(job: AcmeJob) -> dict[str, str]:
    """Reads the provider's settings from the lines KEY=VALUE of its secret. `--auth-token` and `auth_token` are the same
    key."""
    if not job.dns_settings:
        secret = job.spec.dns_secret
        raise DomainProblem(
            KIND,
            f"the secret {secret} does not exist"
            if secret
            else "a wildcard certificate needs a DNS provider, and the swarm has none",
            "store lines such as provider=cloudflare and auth_token=TOKEN in a secret, and run: "
            + swarmctl("swarm update --acme-dns-secret SECRET"),
        )
    problem = f"the secret {job.spec.dns_secret} must have lines KEY=VALUE, and one of them must be provider=NAME"
    try:
        found = secret_entries(
            decoded(job.dns_settings, "its content", "surrogateescape")
        )  # comments may have any bytes
        settings = {key.lower().lstrip("-").replace("-", "_"): value.text for _, key, value in found}
    except InvalidArgument as error:
        raise DomainProblem(KIND, f"{problem}: {error}", _settings_advice(job)) from None
    if any(map(has_invalid_bytes, settings.values())):
        raise DomainProblem(
            KIND, f"a value in the secret {job.spec.dns_secret} is not valid UTF-8", _settings_advice(job)
        )
    if not settings.get("provider"):
        raise DomainProblem(KIND, problem, _settings_advice(job))
    return settings


def _settings_advice(job: AcmeJob) -> str:
    return f"check the provider's settings; {swarmctl('secret update {} FILE', job.spec.dns_secret)} changes them"


@contextlib.contextmanager
def publish_txt_record(job: AcmeJob, domain: str, value: str) -> Iterator[None]:
    """Publishes the domain's TXT record for DNS-01, waits for the name servers to have it, and deletes it after the
    block.

    Raises DomainProblem."""
    name = _challenge_record_name(job, domain)
    client = _lexicon_client(job, name)
    with _provider_errors_as_problems(job, "did not create the TXT record"), client as records:
        if records.create_record("TXT", name, value) is False:  # some providers return None for a success
            raise RuntimeError("it gave no reason")
    try:
        _wait_for_propagation(job, name, value)
        yield
    finally:
        with contextlib.suppress(Exception), client as records:  # a record that stays does no harm
            records.delete_record(rtype="TXT", name=name, content=value)


def update_address_records(job: AcmeJob, name: str) -> None:
    """Adds the addresses of healthy proxies to the name's DNS records, and then removes the unwanted addresses.

    Those are the addresses of failed proxies and of the swarm's other nodes. It makes all changes that it can, and then
    raises the first DomainProblem if there was one."""
    problems: list[DomainProblem] = []
    for type_, version in (("A", 4), ("AAAA", 6)):
        if healthy := [address for address in job.records.healthy if ip_address(address).version == version]:
            problems += _update_records_of_type(job, name, type_, healthy)
    if problems:
        raise problems[0]


def _update_records_of_type(job: AcmeJob, name: str, type_: str, healthy: list[str]) -> Iterator[DomainProblem]:
    """Adds the healthy addresses to the name's A or AAAA records, and removes the unwanted ones. Yields the problems.

    A record is removed only while the provider lists a healthy one. So one record always stays, and new ones copy its
    attributes, such as the TTL. A record is deleted by its address, and never updated, because lexicon could otherwise
    change the name's other records."""
    try:
        current = _list_address_records(job, name, type_)
        missing = [address for address in healthy if address not in current]
        for address in missing:
            try:
                with _provider_session(job, name, like=next(iter(current.values()), None)) as (provider, label):
                    _create_address_record(provider, type_, label, address)
            except DomainProblem as problem:  # the record of a dead host must go anyway
                yield problem
        if missing:
            current = _list_address_records(job, name, type_)
        if current.keys() & healthy:
            for address in sorted(current.keys() & job.records.unwanted):
                with _provider_session(job, name) as (provider, label):
                    if provider.delete_record(None, type_, label, current[address]["content"]) is False:
                        raise RuntimeError(f"it did not delete {address}")
        if absent := [address for address in healthy if address not in current]:
            yield DomainProblem(
                KIND, f"the DNS provider does not list {absent[0]} after it was added", _settings_advice(job)
            )
    except DomainProblem as problem:
        yield problem


@contextlib.contextmanager
def _provider_session(job: AcmeJob, name: str, like: Record | None = None) -> Iterator[tuple[Provider, str]]:
    """Logs in to the DNS provider. Yields the provider, and the record's name in the form that the provider expects.

    Some providers expect "@" for the zone's apex. Turns the errors of the login and of the block into a DomainProblem."""
    client = _lexicon_client(job, name, ADDRESS_TTL, like)
    with _provider_errors_as_problems(job, "did not update the records"), client as records:
        is_at = client.provider_name in _APEX_IS_AT and name == records.provider.domain
        yield records.provider, "@" if is_at else name


def _list_address_records(job: AcmeJob, name: str, type_: str) -> dict[str, Record]:
    """The name's records of this type, by address."""
    with _provider_session(job, name) as (provider, label):
        found = provider.list_records(type_, label)
        return {str(ip_address(each["content"])): each for each in found if each["type"] == type_}


def _create_address_record(provider: Provider, type_: str, name: str, address: str) -> None:
    """Creates an address record, behind Cloudflare's proxy if the name's other records are.

    Lexicon neither reads nor writes whether a record is behind Cloudflare's proxy."""
    if provider.provider_name == "cloudflare":
        url = f"/zones/{provider.domain_id}/dns_records"
        if any(each.get("proxied") for each in provider._get(url, {"name": name})["result"]):
            provider._post(url, {"type": type_, "name": name, "content": address, "proxied": True, "ttl": 1})  # "auto"
            return
    provider.create_record(type_, name, address)


@contextlib.contextmanager
def _provider_errors_as_problems(job: AcmeJob, failure: str) -> Iterator[None]:
    """Turns all errors of the block into a DomainProblem.

    Of the provider's response it quotes only the error messages, because the response may contain tokens."""
    try:
        yield
    except Exception as error:  # each provider raises its own
        body = getattr(getattr(error, "response", None), "text", "")
        texts = (str(error) or type(error).__name__, *_EXPLANATION.findall(body))
        shown = ": ".join(_without_credentials(job, text.replace("\\/", "/")) for text in texts)
        raise DomainProblem(KIND, f"the DNS provider {failure}: {shown}", _settings_advice(job)) from error


def _without_credentials(job: AcmeJob, text: str) -> str:
    """Removes URLs and the provider's settings from an error text, which users without rights to the secret can read.

    Some providers have their token in the URL, where it may be encoded."""
    text = re.sub(r"(url: |\w+://)\S+", "URL", text)
    for value in sorted(filter(None, _provider_settings(job).values()), key=len, reverse=True):
        text = text.replace(value, "***")
    return text


def _wait_for_propagation(job: AcmeJob, name: str, value: str) -> None:
    deadline = time.monotonic() + PROPAGATION_TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(DNSException):
            if all(f'"{value}"' in answer for answer in lookups.answers_from_each_name_server(job, name, "TXT")):
                return
        time.sleep(2)
