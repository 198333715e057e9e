"""Checks the swarm's settings for ACME."""

import ipaddress
import re

from swarm.identity.keys import ders_of, pem_of
from swarm.specs.syntax.checks import check_name, in_field, refuse
from swarm.v1.routes_pb2 import AcmeSpec

OFF = "off"  # as the directory
MAX_TEXT = 255  # characters of a URL or an address
MAX_CA_BYTES = 32 << 10
_DIRECTORY = re.compile(r"https://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?(/[!-~]*)?")
_EMAIL = re.compile(r"[A-Za-z0-9._+'=-]+@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)+")


def check_acme_spec(spec: AcmeSpec) -> None:
    """Raises InvalidArgument for the first invalid field."""
    directory, email = spec.directory[: MAX_TEXT + 1], spec.email[: MAX_TEXT + 1]
    if directory not in ("", OFF) and not _is_directory(directory):
        raise refuse("acme.directory", f"{directory!r} is not a URL such as https://ca.example.com/directory")
    if email and (len(email) > MAX_TEXT or not _EMAIL.fullmatch(email)):
        raise refuse("acme.email", f"{email!r} is not one address such as admin@example.com")
    if spec.ca_pem and certificates_in(spec.ca_pem, "acme.ca_pem") != spec.ca_pem:
        raise refuse("acme.ca_pem", "it must contain only certificates, because viewers can read it")
    if spec.dns_secret:
        check_name("acme.dns_secret", spec.dns_secret, dots=True)
    if spec.resolver:
        parse_resolver(spec.resolver)


def _is_directory(url: str) -> bool:
    found = _DIRECTORY.fullmatch(url)
    try:
        if found and found[1].startswith("["):
            ipaddress.IPv6Address(found[1][1:-1])
    except ValueError:
        return False
    return found is not None and len(url) <= MAX_TEXT


def certificates_in(text: str, where: str) -> str:
    """The certificates in PEM, without any other text. Raises InvalidArgument."""
    if len(text) > MAX_CA_BYTES:
        raise refuse(where, f"it is larger than {MAX_CA_BYTES >> 10} KiB; give only the CA of the ACME server")
    with in_field(where):
        return b"".join(map(pem_of, ders_of(text.encode()))).decode()


def parse_resolver(text: str) -> tuple[str, int]:
    """The address and port of `10.0.0.2`, `10.0.0.2:5353` or `[fd00::2]:5353`. Raises InvalidArgument."""
    found = re.fullmatch(r"([0-9.]+|\[.*\]):([0-9]{1,5})", text)
    address, port = (found[1].strip("[]"), int(found[2])) if found else (text, 53)
    try:
        if 0 < port < 65536:
            return str(ipaddress.ip_address(address)), port
    except ValueError:
        pass
    raise refuse("acme.resolver", f"{text[:MAX_TEXT]!r} is not a DNS server as IP or IP:PORT")
