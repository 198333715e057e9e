"""Logins at a provider that fails or sends wrong responses. No test here opens a connection."""

import asyncio
import json
import time
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from swarm.basics.errors import FailedPrecondition, Unauthenticated
from swarm.http import client as http
from swarm.v1.users_pb2 import IdentityProviderSpec

from orchestrator.core.identity.users import oidc
from tests.support.providers import CLIENT, SECRET, Json, Provider

SPEC = IdentityProviderSpec(name="corp", issuer="https://login.test", client_id=CLIENT, client_secret=SECRET)
SETTINGS = "/.well-known/openid-configuration"


@pytest.fixture
def changes() -> dict[str, Json]:
    """By path: the fields in which the provider's response differs from a correct one."""
    return {}


@pytest.fixture(autouse=True)
def provider(changes: dict[str, Json], monkeypatch: pytest.MonkeyPatch) -> Provider:
    made = Provider(SPEC.issuer)

    async def fetch(method: str, url: str, headers: object, body: bytes | None, **_: Any) -> http.Response:
        path, form = urlsplit(url).path, dict(parse_qsl((body or b"").decode()))
        document = made.answer(path, form, (CLIENT, SECRET)) | changes.get(path, {})
        return http.Response(200, [], json.dumps(document).encode())

    monkeypatch.setattr(http, "fetch", fetch)
    return made


async def log_in(provider: Provider, **query: str) -> Json:
    """In a browser. `query` changes what the provider is asked."""
    started = await oidc.start_login(SPEC, "http://127.0.0.1:8000/callback")
    started.grant.code = provider.authorize(dict(parse_qsl(urlsplit(started.url).query)) | query)["code"]
    return await oidc.finish_login(SPEC, started.grant, time.time(), needed_claims={"roles"})


async def test_the_code_of_another_login_is_refused_although_the_provider_ignores_pkce(provider: Provider) -> None:
    assert (await log_in(provider))["sub"] == "1"
    with pytest.raises(Unauthenticated, match="belongs to another login; log in again"):
        await log_in(provider, nonce="another")


async def test_the_groups_of_another_user_are_not_taken(provider: Provider) -> None:
    provider.userinfo = {"sub": "2", "roles": ["ops"]}
    with pytest.raises(FailedPrecondition, match="another user than the one who logged in; ask an administrator"):
        await log_in(provider)


@pytest.mark.parametrize("url", [None, "http://login.test/token"])
async def test_the_secret_goes_only_to_https(provider: Provider, changes: dict[str, Json], url: str | None) -> None:
    changes[SETTINGS] = {"token_endpoint": url}
    assert await oidc.find_issuer_problem(SPEC) == "the issuer https://login.test has no token_endpoint with HTTPS"
    with pytest.raises(FailedPrecondition, match="has no token_endpoint with HTTPS; ask an administrator"):
        await log_in(provider)


@pytest.mark.parametrize(
    "fields", [{"device_code": None}, {"verification_uri": None}, {"interval": "soon"}, {"expires_in": float("inf")}]
)
async def test_a_wrong_response_for_a_device_is_the_issuers_failure(changes: dict[str, Json], fields: Json) -> None:
    assert (await oidc.start_login(SPEC, "")).user_code == "AB-CD"
    changes["/device"] = fields
    with pytest.raises(FailedPrecondition, match="sent no valid device code; ask an administrator"):
        await oidc.start_login(SPEC, "")


@pytest.mark.parametrize("reason", ["connection refused", "timed out"])
async def test_an_issuer_that_is_down_is_named_with_the_reason(monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    async def fetch(*_: object, **__: object) -> None:
        if reason == "timed out":
            await asyncio.Event().wait()
        raise http.HttpError(reason)

    monkeypatch.setattr(http, "fetch", fetch)
    monkeypatch.setattr(oidc, "TIMEOUT", 0)
    assert (
        await oidc.find_issuer_problem(SPEC)
        == f"the issuer https://login.test cannot be reached from the leader ({reason})"
    )
