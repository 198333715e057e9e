"""Checks that every address of a domain leads to a proxy of this swarm, by the request that the authority will make."""

from __future__ import annotations

import errno
import http.client
import secrets
import socket
import ssl

import dns.exception
import dns.resolver
from swarm.v1.acme_pb2 import AcmeJob

from orchestrator.https.client.problems import Problem, reason
from orchestrator.validation.acme import parse_resolver

TIMEOUT = 5.0  # seconds
MAX_ADDRESSES = 8  # of each type
ANYWAY = "if only the leader cannot reach it, as behind some NAT routers: swarmctl swarm update --no-acme-check"
_NO_IPV6 = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


def resolver_at(address: str, port: int = 53) -> dns.resolver.Resolver:
    found = dns.resolver.Resolver(configure=False)
    found.port, found.nameservers = port, [address]
    return found


def resolver(job: AcmeJob) -> dns.resolver.Resolver:
    """It ignores /etc/hosts, as the authority does."""
    return resolver_at(*parse_resolver(job.spec.resolver)) if job.spec.resolver else dns.resolver.Resolver()


def check_domain(job: AcmeJob, domain: str) -> str:
    """Returns the address of an AAAA record if this host lacks IPv6 to check it. Raises Problem."""
    records = [(type_, address) for type_ in ("A", "AAAA") for address in _addresses(job, domain, type_)]
    if not records:
        advice = f"add an A record for {domain} with the public address of each proxy node"
        raise Problem("dns-record", "DNS has no A or AAAA record for it", advice)
    closed: list[tuple[str, str, str]] = []
    reached, unchecked = False, ""
    for type_, address in records:
        try:
            is_ours = _is_ours(job, domain, address)
        except http.client.HTTPException:
            is_ours = False
        except OSError as error:
            if type_ == "AAAA" and error.errno in _NO_IPV6:
                unchecked = unchecked or address
            else:
                closed.append((type_, address, reason(error).lower()))
            continue
        if not is_ours:
            problem = f"its {type_} record leads to {address}, where a server outside this swarm answers on port 80"
            advice = (
                f"point the record to a proxy node, or let that server forward /.well-known/acme-challenge/; {ANYWAY}"
            )
            raise Problem("dns-record", problem, advice)
        reached = True
    if closed:
        type_, address, why = closed[0]
        problem = f"its {type_} record leads to {address}, where port 80 does not answer ({why})"
        if reached:
            raise Problem("dns-record", problem, f"correct or remove that record, or open the port there; {ANYWAY}")
        raise Problem("port-closed", problem, f"check the record, and open port 80 in all firewalls; {ANYWAY}")
    return unchecked


def _addresses(job: AcmeJob, domain: str, type_: str) -> list[str]:
    try:
        answer = resolver(job).resolve(f"{domain}.", type_, raise_on_no_answer=False)
    except dns.resolver.NXDOMAIN:
        return []
    except dns.exception.DNSException as error:  # its text has timings, so each check would store a new one
        advice = "check the domain's name servers; swarmctl swarm update --acme-resolver IP chooses another resolver"
        raise Problem("dns-record", f"the lookup of its {type_} records failed", advice) from error
    return sorted(record.to_text() for record in answer)[:MAX_ADDRESSES]


def _is_ours(job: AcmeJob, domain: str, address: str) -> bool:
    """Follows a redirect to HTTPS, which outer load balancers often send. Raises OSError, HTTPException."""
    token = secrets.token_urlsafe(32)
    path = f"/.well-known/acme-challenge/{token}"
    with socket.create_connection((address, job.http_port or 80), TIMEOUT) as plain:
        location, body = _get(plain, domain, path)
    if location == f"https://{domain}{path}":
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # the site may have no certificate yet
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        try:
            with unverified.wrap_socket(
                socket.create_connection((address, 443), TIMEOUT), server_hostname=domain
            ) as tls:
                _, body = _get(tls, domain, path)
        except OSError:
            return False
    return body.strip() == f"{token}.{job.thumbprint}".encode()


def _get(connected: socket.socket, domain: str, path: str) -> tuple[str, bytes]:
    """Where the response redirects to, and the start of its body."""
    connection = http.client.HTTPConnection(domain)
    connection.sock = connected
    connection.request("GET", path, headers={"User-Agent": "swarmctl"})
    with connection.getresponse() as response:
        return response.getheader("Location", ""), response.read(1024)
