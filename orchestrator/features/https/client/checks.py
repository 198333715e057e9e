"""Checks that the addresses of a domain lead to a proxy of this swarm. It sends the same HTTP request as the ACME
authority will.

It follows the rules of Let's Encrypt: private addresses are ignored, and redirects may lead to any name on port 80 or
443.
"""

import contextlib
import errno
import http.client
import secrets
import ssl
from typing import NamedTuple
from urllib.parse import urljoin, urlsplit

from dns.exception import DNSException
from swarm.specs.https.proxies import CHALLENGE_PATH
from swarm.text.advice import swarmctl
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.features.https.client import lookups
from orchestrator.features.https.client.problems import DomainProblem, root_cause_text
from orchestrator.features.https.issuers import is_private_host, issuer_host
from orchestrator.features.https.orders import DEAD_ADDRESS, DNS_RECORD

TIMEOUT = 5.0  # seconds
MAX_ADDRESSES = 8  # of each type
MAX_REDIRECTS = 10
SKIP_CHECK_ADVICE = (
    "if only the leader cannot reach the address, as behind some NAT routers, skip this check: "
    + swarmctl("swarm update --no-acme-check")
)
_BY_DNS = "name a DNS provider with " + swarmctl("swarm update --acme-dns-secret SECRET")
_TYPES = ("A", "AAAA")
_NO_IPV6 = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
_REDIRECTS = (301, 302, 303, 307, 308)
_INVALID_ORIGIN_CERTIFICATE = 526  # Cloudflare's status


class _Response(NamedTuple):
    status: int
    location: str
    body: bytes  # its start


def check_domain(job: AcmeJob, domain: str) -> str:
    """Checks that the domain's addresses lead to a proxy of this swarm. Raises DomainProblem if they do not.

    Returns the address of an AAAA record that this host cannot check because it lacks IPv6, or "".

    It first tries the addresses from the resolver, which a private authority may use too. If those fail, it tries the
    addresses from the zone's name servers, which may be newer."""
    cached = _resolve_addresses(job, domain)
    try:
        return _check_addresses(job, domain, cached)
    except DomainProblem:
        with contextlib.suppress(DNSException):
            name = lookups.canonical_name(job, domain)
            fresh = [
                address for type_ in _TYPES for address in lookups.ask_name_servers(job, name, type_)[:MAX_ADDRESSES]
            ]
            if fresh and fresh != cached:
                return _check_addresses(job, domain, fresh)
        raise


def _resolve_addresses(job: AcmeJob, name: str) -> list[str]:
    try:
        return [address for type_ in _TYPES for address in lookups.ask_resolver(job, name, type_)[:MAX_ADDRESSES]]
    except DNSException as error:  # its text has timings, so each check would store a new one
        advice = (
            f"check the domain's name servers; {swarmctl('swarm update --acme-resolver IP')} chooses another resolver"
        )
        raise DomainProblem(DNS_RECORD, f"the lookup of {name} failed", advice) from error


def _addresses_authority_can_reach(job: AcmeJob, addresses: list[str]) -> list[str]:
    """Returns the addresses that the ACME authority can reach.

    For Let's Encrypt, these are the public ones. For any other authority they are all, because it may be in a private
    network."""
    is_public = issuer_host(job.spec.directory).endswith(".letsencrypt.org")
    return [address for address in addresses if not (is_public and is_private_host(address))]


def _describe_record(address: str) -> str:
    return f"its {'AAAA' if ':' in address else 'A'} record leads to {address}"


def _check_addresses(job: AcmeJob, domain: str, addresses: list[str]) -> str:
    """Checks each address that the authority would use. Raises DomainProblem if one fails, or if there is none.

    Returns the first IPv6 address that this host cannot check, or ""."""
    if not addresses:
        advice = f"add an A record for {domain} with the public address of each proxy node"
        raise DomainProblem(DNS_RECORD, "DNS has no A or AAAA record for it", advice)
    if not (usable := _addresses_authority_can_reach(job, addresses)):
        problem = f"{_describe_record(addresses[0])}, a private address that Let's Encrypt does not use"
        advice = (
            f"use a public address, or {_BY_DNS}; if public DNS differs, set --acme-resolver IP to a public resolver"
        )
        raise DomainProblem(DNS_RECORD, problem, advice)
    reached, unchecked, closed = False, "", ""
    for address in usable:
        try:
            _check_address(job, domain, address)
            reached = True
        except OSError as error:
            if ":" in address and error.errno in _NO_IPV6:
                unchecked = unchecked or address
            else:
                closed = (
                    closed
                    or f"{_describe_record(address)}, where port 80 does not answer ({root_cause_text(error).lower()})"
                )
    if closed and reached:
        raise DomainProblem(
            DEAD_ADDRESS, closed, f"correct or remove that record, or open the port there; {SKIP_CHECK_ADVICE}"
        )
    if closed:
        raise DomainProblem(
            "port-closed", closed, f"check the record, and open port 80 in all firewalls; {SKIP_CHECK_ADVICE}"
        )
    return unchecked


def _check_address(job: AcmeJob, domain: str, address: str) -> None:
    """Requests a made-up HTTP-01 challenge from one address of the domain.

    Raises OSError if port 80 does not answer, and DomainProblem if the answer is not from a proxy of this swarm."""
    token = secrets.token_urlsafe(32)
    url = f"http://{domain}{CHALLENGE_PATH}/{token}"
    advice = (
        f"point the record to a proxy node, or make that server forward {CHALLENGE_PATH}/ to one; {SKIP_CHECK_ADVICE}"
    )
    response = _http_get(job, url, address)
    try:
        response = _follow_redirects(job, url, address, response)
    except (OSError, ValueError) as error:
        why = root_cause_text(error).replace(token, "TOKEN")  # or each check would store a new text
        raise DomainProblem(DNS_RECORD, f"{_describe_record(address)}, whose redirect fails ({why})", advice) from error
    if response.status == _INVALID_ORIGIN_CERTIFICATE:
        problem = "Cloudflare sends the challenge with TLS, and refuses the proxy's current certificate (error 526)"
        raise DomainProblem(
            DNS_RECORD,
            problem,
            f'turn off "Always Use HTTPS" at Cloudflare, as the swarm redirects to HTTPS anyway; or {_BY_DNS}',
        )
    if response.body.strip() != f"{token}.{job.thumbprint}".encode():
        status = f"HTTP {response.status}" if response.status else "not HTTP"
        raise DomainProblem(
            DNS_RECORD, f"{_describe_record(address)}, where a server outside this swarm answers ({status})", advice
        )


def _follow_redirects(job: AcmeJob, url: str, address: str, response: _Response) -> _Response:
    """The response after all redirects. Raises OSError, and ValueError for a redirect that the authority would refuse."""
    followed, ports = 0, _ports_by_scheme(job)
    while response.status in _REDIRECTS:
        if (followed := followed + 1) > MAX_REDIRECTS:
            raise ValueError(f"there are more than {MAX_REDIRECTS} redirects")
        previous, url = urlsplit(url).hostname, urljoin(url, response.location)
        target = urlsplit(url)
        if target.scheme not in ports or target.port not in (None, *ports.values()) or not target.hostname:
            raise ValueError(
                f"the certificate authority does not follow redirects to {target.scheme}://{target.netloc}"
            )
        if target.hostname != previous:
            if not (addresses := _addresses_authority_can_reach(job, _resolve_addresses(job, target.hostname))):
                raise ValueError(f"{target.hostname} has no address that the certificate authority can reach")
            address = addresses[0]
        response = _http_get(job, url, address)
    return response


def _ports_by_scheme(job: AcmeJob) -> dict[str, int]:
    return {"http": job.http_port or 80, "https": job.https_port or 443}


def _http_get(job: AcmeJob, url: str, address: str) -> _Response:
    """Gets the URL from this address. The status is 0 if the server does not speak HTTP. Raises OSError."""
    target = urlsplit(url)
    port, path = (
        target.port or _ports_by_scheme(job)[target.scheme],
        target._replace(scheme="", netloc="", fragment="").geturl(),
    )
    with contextlib.closing(http.client.HTTPConnection(address, port, TIMEOUT)) as connection:
        connection.connect()
        if target.scheme == "https":
            unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the site may have no certificate yet
            unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
            connection.sock = unverified.wrap_socket(connection.sock, server_hostname=target.hostname)
        try:
            connection.request("GET", path, headers={"Host": target.netloc, "User-Agent": "swarmctl"})
            with connection.getresponse() as response:
                return _Response(response.status, response.getheader("Location", ""), response.read(1024))
        except http.client.HTTPException:
            return _Response(0, "", b"")
