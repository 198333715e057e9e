"""Join tokens: one word that holds everything a host needs to join a swarm.

The form is Docker Swarm's: `SWMTKN-1-<digest>-<secret>`, both parts in base 36. The digest is the SHA-256 of the
cluster's CA certificate (DER). With it the joining host recognises the cluster before it sends the secret. The secret
decides whether the host joins as a worker or a manager.
"""

import hashlib
import random
from dataclasses import dataclass

from swarm.basics.errors import InvalidArgument

PREFIX = "SWMTKN"
VERSION = "1"
DIGEST_LENGTH = 50  # 36**50 > 2**256
SECRET_LENGTH = 25  # 36**25 > 2**128
_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"


@dataclass(frozen=True)
class JoinToken:
    """The token with which a host joins a swarm.

    `digest` is the SHA-256 of the CA certificate in DER. The managers check `secret`."""

    digest: bytes
    secret: str

    def __str__(self) -> str:
        return f"{PREFIX}-{VERSION}-{_base36(int.from_bytes(self.digest), DIGEST_LENGTH)}-{self.secret}"

    def __repr__(self) -> str:  # hides the secret, because tokens can end up in logs
        return f"JoinToken(digest={self.digest.hex()[:12]}…)"


def parse_token(text: str) -> JoinToken:
    """Parses a join token. Raises InvalidArgument, with the reason, if `text` is malformed."""
    parts = text.strip().split("-")
    if len(parts) != 4 or parts[0] != PREFIX:
        raise InvalidArgument(
            f"the join token is malformed: it reads {PREFIX}-{VERSION}-<digest>-<secret>; "
            "`swarmctl swarm join-token worker` on a manager prints the whole of it"
        )
    if parts[1] != VERSION:
        raise InvalidArgument(f"the join token is of version {parts[1]!r}, which this program does not know")
    for name, part, length in (("digest", parts[2], DIGEST_LENGTH), ("secret", parts[3], SECRET_LENGTH)):
        if len(part) != length or not set(part) <= set(_ALPHABET):
            raise InvalidArgument(
                f"the join token is malformed: its {name} must be {length} characters of 0-9 and a-z; was it cut short?"
            )
    number = int(parts[2], 36)
    if number >= 1 << 256:
        raise InvalidArgument("the join token is malformed: its digest is too large")
    return JoinToken(number.to_bytes(32), parts[3])


def ca_digest(ca_der: bytes) -> bytes:
    """The digest that join tokens carry, from a CA certificate in DER."""
    return hashlib.sha256(ca_der).digest()


def new_secret(rng: random.Random | None = None) -> str:
    """A secret of 128 random bits. Without `rng` it uses the system's random generator."""
    generator = rng if rng is not None else random.SystemRandom()
    return _base36(generator.getrandbits(128), SECRET_LENGTH)


def _base36(number: int, length: int) -> str:
    digits = []
    for _ in range(length):
        number, digit = divmod(number, 36)
        digits.append(_ALPHABET[digit])
    return "".join(reversed(digits))
