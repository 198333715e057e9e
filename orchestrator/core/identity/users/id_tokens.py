"""Verifies the tokens that an OIDC issuer has signed. Errors never quote a token. Pure."""

import json
import re
import warnings
from contextlib import suppress
from typing import Any

from joserfc import jwk, jws, jwt
from joserfc.errors import ExpiredTokenError, JoseError
from swarm.basics.errors import Unauthenticated

# Only algorithms with public keys. With HS256, whoever knows the issuer's public key could sign.
ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "Ed25519", "EdDSA")
LEEWAY = 60  # seconds by which clocks may differ
_MALFORMED = (JoseError, ValueError, TypeError, LookupError, AttributeError, RecursionError)

warnings.filterwarnings("ignore", "EdDSA is deprecated")  # only its name is; providers still send it


def unverified_claims(token: str) -> dict[str, Any]:
    """Reads the token's claims without checking them, to find its issuer. Raises Unauthenticated if the token is no JWT."""
    with suppress(*_MALFORMED):
        claims = json.loads(jws.extract_compact(token.encode()).payload)
        if isinstance(claims, dict):
            return claims
    raise Unauthenticated("the token is not a JWT; give the OIDC token as the CI system provides it")


def verified_claims(token: str, key_set: dict[str, Any], *, issuer: str, audience: str, now: float) -> dict[str, Any]:
    """The token's claims, after checking its signature, issuer, audience and expiry.

    `key_set` is the issuer's JWKS. Raises Unauthenticated."""
    _check_algorithm(token, issuer)
    claims = _signed_claims(token, key_set)
    if claims is None or claims.get("iss") != issuer:
        raise Unauthenticated(f"the token is not signed by {issuer}; request a new one from that issuer")
    audiences = claims.get("aud")
    if audience not in (audiences if isinstance(audiences, list) else [audiences]):
        raise Unauthenticated(f"the token is meant for another audience; request it for the audience {audience}")
    required = jwt.JWTClaimsRegistry(int(now), LEEWAY, exp={"essential": True}, sub={"essential": True})
    try:
        required.validate(claims)
    except ExpiredTokenError:
        raise Unauthenticated("the token has expired; request a new one") from None
    except _MALFORMED:
        raise Unauthenticated(
            'the token lacks the claim "sub" or "exp", or is not valid yet; check the clocks of the managers and the issuer'
        ) from None
    return claims


def _check_algorithm(token: str, issuer: str) -> None:
    """Raises Unauthenticated if the token's algorithm is not accepted.

    This only explains a refusal; `_signed_claims` enforces the list."""
    name = ""
    with suppress(*_MALFORMED):
        name = str(jws.extract_compact(token.encode()).headers()["alg"])
    if name not in ALGORITHMS and re.fullmatch(r"[A-Za-z0-9-]{1,16}", name):
        raise Unauthenticated(
            f"the token's algorithm {name} is not accepted; an administrator must configure {issuer} to sign tokens with "
            "an asymmetric algorithm, such as RS256"
        )


def _signed_claims(token: str, key_set: dict[str, Any]) -> dict[str, Any] | None:
    """The token's claims, or None if no key of the set verifies its signature.

    Each key is tried, because a token need not name its key, and the set may have keys of unknown types."""
    registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
    keys = key_set.get("keys")
    if isinstance(keys, list):
        for key in keys:
            with suppress(*_MALFORMED):
                return dict(jwt.decode(token, jwk.import_key(key), registry=registry).claims)
    return None
