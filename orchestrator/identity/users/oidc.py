"""Calls OpenID Connect providers: discovery, the code flow with PKCE, and the device flow.

Managers keep nothing between the start of a login and its end; the client carries the `ProviderGrant`. The client's secret
and the provider's tokens never leave the leader. Logins are rare, so each fetches the provider's settings and keys again.

Import it late: its libraries take several MiB.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import secrets
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from ssl import SSLContext
from typing import Any
from urllib.parse import quote_plus, urlencode

from swarm.errors import FailedPrecondition, Unauthenticated
from swarm.host.tls import client_context
from swarm.http import client as http
from swarm.identity.keys import ders_of
from swarm.v1.users_pb2 import IdentityProviderSpec, ProviderGrant, StartLoginResponse

from orchestrator.identity.users.id_tokens import verified_claims
from orchestrator.identity.users.specs import is_secure_url

TIMEOUT = 15.0  # seconds for one request
MAX_BODY = 1 << 20
LOGIN_SECONDS = 600  # for the user to log in
POLL_SECONDS = 5  # the default of RFC 8628

Json = dict[str, Any]


@dataclass
class Pending(Exception):
    """The user has not confirmed the device's code yet."""

    slow_down: bool


@lru_cache(maxsize=8)
def _tls(ca_pem: str) -> SSLContext:
    context = client_context()
    if ca_pem:
        context.load_verify_locations(cadata=b"".join(ders_of(ca_pem.encode())))
    return context


@dataclass
class Issuer:
    """Its methods raise FailedPrecondition if the issuer does not work, and Unauthenticated for a bad token."""

    url: str
    tls: SSLContext
    settings: Json

    @classmethod
    async def discover(cls, url: str, ca_pem: str) -> Issuer:
        issuer = cls(url, await asyncio.to_thread(_tls, ca_pem), {})
        issuer.settings = await issuer.request(f"{url.rstrip('/')}/.well-known/openid-configuration")
        if (own := issuer.settings.get("issuer")) != url:
            raise issuer.failure(f"calls itself {str(own)[:200]!r}")
        return issuer

    def endpoint(self, name: str) -> str:
        url = str(self.settings.get(name))
        if not is_secure_url(url):
            raise self.failure(f"has no {name} with HTTPS")
        return url

    async def verify(self, token: str, audience: str, now: float) -> Json:
        keys = await self.request(self.endpoint("jwks_uri"))
        return verified_claims(token, keys, issuer=self.url, audience=audience, now=now)

    async def request(self, url: str, form: Json | None = None, authorization: str = "") -> Json:
        """The response to a form may be an error of OAuth."""
        headers = {"Accept": "application/json"}
        if authorization:
            headers["Authorization"] = authorization
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        method, body = ("POST", urlencode(form).encode()) if form else ("GET", None)
        try:
            async with asyncio.timeout(TIMEOUT):
                response = await http.fetch(method, url, headers, body, max_body=MAX_BODY, tls=self.tls)
        except http.UnknownAuthority:
            raise self.failure("has a certificate from an unknown CA") from None
        except (TimeoutError, http.HttpError) as error:
            raise self.failure(f"cannot be reached from the leader ({str(error) or 'timed out'})") from None
        with suppress(ValueError, RecursionError):
            document = json.loads(response.body)
            if isinstance(document, dict) and (response.status == 200 or (form and "error" in document)):
                return document
        raise self.failure(f"sent no response of OpenID Connect (HTTP {response.status})")

    def failure(self, problem: str) -> FailedPrecondition:
        return FailedPrecondition(f"the issuer {self.url} {problem}; ask an administrator to check its settings")


async def start_login(spec: IdentityProviderSpec, redirect_uri: str) -> StartLoginResponse:
    """Without a `redirect_uri`, starts the device flow."""
    issuer = await Issuer.discover(spec.issuer, spec.ca_pem)
    grant = ProviderGrant(provider=spec.name, redirect_uri=redirect_uri, verifier=secrets.token_urlsafe(32))
    asked = {
        "client_id": spec.client_id,
        "scope": " ".join(dict.fromkeys(("openid", "profile", "email", *spec.scopes))),
        "code_challenge": _digest(grant.verifier),
        "code_challenge_method": "S256",
    }
    if redirect_uri:
        url, state = issuer.endpoint("authorization_endpoint"), secrets.token_urlsafe(16)
        asked |= {"response_type": "code", "redirect_uri": redirect_uri, "state": state, "nonce": _nonce(grant)}
        url += ("&" if "?" in url else "?") + urlencode(asked)
        return StartLoginResponse(url=url, grant=grant, state=state, valid_seconds=LOGIN_SECONDS)
    device = await _post(issuer, spec, "device_authorization_endpoint", asked)
    try:
        grant.device_code = device["device_code"]
        return StartLoginResponse(
            url=device.get("verification_uri_complete") or device["verification_uri"],
            grant=grant,
            user_code=device["user_code"],
            poll_seconds=max(1, int(device.get("interval", POLL_SECONDS))),
            valid_seconds=int(device.get("expires_in", LOGIN_SECONDS)),
        )
    except (KeyError, TypeError, ValueError):
        raise issuer.failure("sent no code for the device") from None


async def finish_login(spec: IdentityProviderSpec, grant: ProviderGrant, now: float, *, needed_claim: str) -> Json:
    """The user's verified claims. Raises Pending, and the errors of `Issuer`."""
    issuer = await Issuer.discover(spec.issuer, spec.ca_pem)
    if grant.device_code:
        form = {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "device_code": grant.device_code}
    else:
        form = {"grant_type": "authorization_code", "code": grant.code, "redirect_uri": grant.redirect_uri}
    tokens = await _post(issuer, spec, "token_endpoint", {**form, "code_verifier": grant.verifier})
    claims = await issuer.verify(str(tokens.get("id_token")), spec.client_id, now)
    if not grant.device_code and claims.get("nonce") != _nonce(grant):
        raise Unauthenticated("the provider's code belongs to another login; log in again")
    if needed_claim in claims or "userinfo_endpoint" not in issuer.settings:
        return claims
    more = await issuer.request(
        issuer.endpoint("userinfo_endpoint"), authorization=f"Bearer {tokens.get('access_token')}"
    )
    if more.get("sub") != claims["sub"]:
        raise issuer.failure("described another user")
    return more | claims


async def _post(issuer: Issuer, spec: IdentityProviderSpec, endpoint: str, form: Json) -> Json:
    """Sends a form with the client's credentials."""
    form, authorization = {**form, "client_id": spec.client_id}, ""
    methods = issuer.settings.get("token_endpoint_auth_methods_supported")
    if spec.client_secret and isinstance(methods, list) and "client_secret_basic" not in methods:
        form["client_secret"] = spec.client_secret
    elif spec.client_secret:
        pair = f"{quote_plus(spec.client_id)}:{quote_plus(spec.client_secret)}"
        authorization = f"Basic {base64.b64encode(pair.encode()).decode()}"
    response = await issuer.request(issuer.endpoint(endpoint), form, authorization)
    match error := response.get("error"):
        case None:
            return response
        case "authorization_pending" | "slow_down":
            raise Pending(error == "slow_down")
        case "invalid_grant" | "expired_token" | "access_denied":
            raise Unauthenticated(f'provider "{spec.name}" refused the login ({error}); log in again')
    raise issuer.failure(f"refused the request with {str(error)[:80]!r}")


def _nonce(grant: ProviderGrant) -> str:
    """Ties the code to its login even if the provider ignores PKCE."""
    return _digest(f"nonce {grant.verifier}")


def _digest(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=").decode()
