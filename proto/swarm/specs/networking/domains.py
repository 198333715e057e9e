"""Domains and subnets, as routes and proxies use them. Pure.

Each value has one stored form. Proxies compare these forms and write them into their configuration.
"""

import ipaddress
import re

from swarm.basics.errors import InvalidArgument
from swarm.text.host_names import in_ascii

MAX_DOMAIN = 253  # characters, the limit of DNS
MAX_SUBNETS = 256  # in one list
WILDCARD = "*."
_PART = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")


def parse_domain(text: str) -> str:
    """The stored form: `*.xn--bcher-kva.example` from `*.Bücher.example.`. Raises InvalidArgument."""
    if len(text) > MAX_DOMAIN + 1:
        raise InvalidArgument(f"the domain has {len(text)} characters; at most {MAX_DOMAIN} are allowed")
    prefix = WILDCARD if text.startswith(WILDCARD) else ""
    name = _in_ascii(text.removeprefix(prefix)).removesuffix(".")
    parts = name.split(".")
    if name.startswith("[") or re.fullmatch(r"[0-9.]+(:[0-9]+)?", name):
        raise InvalidArgument(f"{text!r} is an address; a route needs a domain, such as shop.example.com")
    if re.fullmatch(r"[^:]+:[0-9]+", name):
        raise InvalidArgument(
            f"a domain has no port; for a port of the containers write {text.replace(':', ',port=')!r}"
        )
    if "*" in name or (prefix and len(parts) < 2):
        raise InvalidArgument(f"{text!r} is not a wildcard that browsers accept; write it as *.example.com")
    if not all(map(_PART.fullmatch, parts)) or parts[-1].isdigit():
        raise InvalidArgument(
            f"{text!r} is not a domain; write it as shop.example.com, with 1 to 63 letters, digits and '-' in each part"
        )
    if len(prefix + name) > MAX_DOMAIN:
        raise InvalidArgument(f"the domain has {len(prefix + name)} characters; at most {MAX_DOMAIN} are allowed")
    return prefix + name


def _in_ascii(name: str) -> str:
    try:
        return in_ascii(name).lower()
    except UnicodeError:
        raise InvalidArgument(f"{name!r} is not a domain: it has characters that domains cannot have") from None


def parse_subnet(text: str) -> str:
    """The stored form of an IPv4 or IPv6 address or subnet. Raises InvalidArgument."""
    try:
        found = ipaddress.ip_interface(text.strip().replace("%", " "))  # Python accepts any text after a %
    except ValueError:
        raise InvalidArgument(
            f"{text[:80]!r} is not an address or subnet; write it as 192.0.2.7, 10.0.0.0/8 or 2001:db8::/32"
        ) from None
    if found.ip != found.network.network_address:
        raise InvalidArgument(f"{text!r} is not the start of a subnet; write {found.network} or {found.ip}")
    return str(found.network).removesuffix(f"/{found.max_prefixlen}")


def check_stored(text: str, stored: str) -> None:
    """Raises InvalidArgument if a request has another form of a value than the stored one."""
    if text != stored:
        raise InvalidArgument(f"write {text!r} as {stored!r}")
