"""Login addresses: one word that lets a user find a swarm and verify it. Pure.

The form is `swarm://HOST[:PORT],…/DIGEST[/TOKEN]`. The digest is that of the swarm's CA. With a token, it is an invitation.
"""

import re
from dataclasses import dataclass, field

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import ENROLMENT_PORT
from swarm.identity.keys import ders_of
from swarm.identity.tokens import ca_digest
from swarm.network.addresses import with_default_port

_ADDRESS = re.compile(r"swarm://([^/]+)/([0-9a-f]{64})(?:/([0-9a-z]{50}))?")
_MANAGER = re.compile(r"([A-Za-z0-9][A-Za-z0-9_.-]*|\[[0-9A-Fa-f:.]+\]):[0-9]+")


@dataclass(frozen=True)
class LoginAddress:
    managers: tuple[str, ...]  # HOST:PORT of their enrolment ports
    digest: bytes
    token: str = field(default="", repr=False)

    def __str__(self) -> str:
        managers = ",".join(each.removesuffix(f":{ENROLMENT_PORT}") for each in self.managers)
        return f"swarm://{managers}/{self.digest.hex()}/{self.token}".removesuffix("/")


def parse_address(text: str) -> LoginAddress:
    """Parses an invitation or a login address. Raises InvalidArgument, which does not quote the token."""
    if text.startswith("https://"):
        raise InvalidArgument("this link is for a browser; give the invitation or address that begins with swarm://")
    found = _ADDRESS.fullmatch(text.strip())
    if found is None:
        raise InvalidArgument("this is no complete invitation or login address; copy all of it, from swarm:// on")
    return LoginAddress(tuple(map(parse_manager, found[1].split(","))), bytes.fromhex(found[2]), found[3] or "")


def parse_manager(text: str) -> str:
    """HOST or HOST:PORT → HOST:PORT. Raises InvalidArgument."""
    address = with_default_port(text)
    if not _MANAGER.fullmatch(address):
        raise InvalidArgument(f"{text!r} is no address of a manager; write HOST or HOST:PORT, as in swarm.example.com")
    return address


def digest_of(ca_pem: bytes) -> bytes:
    """The digest by which a login address names the swarm's CA.

    During a rotation this names the former CA, because some managers still have their certificates from it."""
    return ca_digest(ders_of(ca_pem)[-1])
