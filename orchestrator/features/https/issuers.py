"""Decides who signs a domain's certificate: an ACME authority, or the swarm's internal CA. Pure.

An *issuer* is the URL of an ACME authority's directory, or `INTERNAL` for the internal CA.
"""

import ipaddress
from urllib.parse import urlsplit

from swarm.specs.https.proxies import INTERNAL_ISSUER
from swarm.specs.networking.domains import WILDCARD
from swarm.v1.routes_pb2 import AcmeSpec

from orchestrator.validation.acme import OFF

INTERNAL = INTERNAL_ISSUER
LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"

# Reserved names (RFC 6761, 6762, 7686, 8375, 9476), and top-level domains that are common in private networks.
_PRIVATE_ENDINGS = (
    ".localhost", ".test", ".example", ".invalid", ".local", ".onion", ".arpa", ".alt", ".internal",
    ".lan", ".home", ".corp", ".intranet", ".private", ".localdomain",
)  # fmt: skip


def acme_directory_url(spec: AcmeSpec, *, in_lab: bool) -> str:
    """Returns the URL of the swarm's ACME authority, or "" if it has none.

    A lab (a test swarm on one machine) never uses a public authority, even if it was restored from the backup of a real
    swarm."""
    url = spec.directory or LETS_ENCRYPT
    return "" if url == OFF or (in_lab and not is_private_host(issuer_host(url))) else url


def default_issuer(domain: str, directory: str) -> str:
    """Returns the default issuer of a domain: the ACME authority at `directory` for a public name, and otherwise the
    internal CA."""
    return directory if directory and not is_private_host(domain) else INTERNAL


def is_private_host(host: str) -> bool:
    """Whether the host is a private IP address, or a name that public DNS cannot have, such as `shop.test` or `db`."""
    try:
        return not ipaddress.ip_address(host).is_global
    except ValueError:
        return "." not in host or host.endswith(_PRIVATE_ENDINGS)


def issuer_host(issuer: str) -> str:
    """Returns the name under which users see an issuer: the host of its URL, or the issuer itself if that is no URL."""
    return urlsplit(issuer).hostname or issuer


def wildcard_of(domain: str) -> str:
    """Returns the wildcard that covers a domain: `*.example.com` for `shop.example.com`."""
    return WILDCARD + domain.partition(".")[2]
