"""Only a current token that the issuer has signed for this audience is accepted."""

import base64
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey
from swarm.basics.errors import Unauthenticated

from orchestrator.core.identity.users.id_tokens import unverified_claims, verified_claims

KEY, SHARED = ECKey.generate_key(), OctKey.generate_key()
KEY_SET = {
    "keys": [{"kty": "new"}, SHARED.as_dict(), ECKey.generate_key().as_dict(private=False), KEY.as_dict(private=False)]
}
CLAIMS = {"iss": "https://issuer", "aud": "swarm", "sub": "ann", "exp": 2000}


def signed(key: Any = KEY, algorithm: str = "ES256", **changes: Any) -> str:
    return jwt.encode(
        {"alg": algorithm}, {name: value for name, value in (CLAIMS | changes).items() if value is not None}, key
    )


def encoded(part: bytes) -> str:
    return base64.urlsafe_b64encode(part).decode().rstrip("=")


def verify(token: str) -> dict[str, Any]:
    return verified_claims(token, KEY_SET, issuer="https://issuer", audience="swarm", now=1000.0)


def test_any_key_of_the_issuer_may_sign() -> None:
    assert verify(signed()) == CLAIMS
    assert verify(signed(aud=["swarm", "other"]))


REFUSED = {
    "expired": signed(exp=900),
    "early": signed(nbf=1100),
    "endless": signed(exp=None),
    "expiry as text": signed(exp="2000"),
    "no subject": signed(sub=None),
    "empty subject": signed(sub=""),
    "subject as number": signed(sub=7),
    "other issuer": signed(iss="https://other"),
    "other audience": signed(aud="swarm2"),
    "no audience": signed(aud=None),
    "foreign key": signed(ECKey.generate_key()),
    "published secret": signed(SHARED, "HS256"),
    "unsigned": ".".join((encoded(b'{"alg":"none"}'), signed().split(".")[1], "")),
    "altered": ".".join((*signed(sub="root").split(".")[:2], signed().split(".")[2])),
}


@pytest.mark.parametrize("case", REFUSED)
def test_other_tokens_are_refused(case: str) -> None:
    with pytest.raises(Unauthenticated):
        verify(REFUSED[case])


PARTS = st.sampled_from([b"[]", b"1", b'"alg"', b'{"alg":[]}', b'{"alg":"ES256","crit":1}', b"[" * 5000]) | st.binary()


@given(st.text() | st.tuples(PARTS, PARTS, PARTS).map(lambda parts: ".".join(map(encoded, parts))))
def test_garbage_is_only_refused(token: str) -> None:
    with suppress(Unauthenticated):
        unverified_claims(token)
    with pytest.raises(Unauthenticated):
        verify(token)
