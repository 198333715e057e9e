"""Calls OpenID Connect providers: discovery, the code flow with PKCE, and the device flow.

Managers keep nothing between the start of a login and its end; the client carries the `ProviderGrant`. The client's secret
and the provider's tokens never leave the leader. Logins are rare, so each fetches the provider's settings and keys again.

Import this module lazily, because its libraries take several MiB.
"""

import asyncio
import base64
import hashlib
import json
import secrets
from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from ssl import SSLContext
from typing import Any, NamedTuple
from urllib.parse import quote_plus, urlencode

from swarm.basics.errors import FailedPrecondition, ResourceExhausted, SwarmError, Unauthenticated
from swarm.host.tls import client_context
from swarm.http import client as http
from swarm.identity.keys import ders_of
from swarm.identity.provider_errors import explanation
from swarm.v1.users_pb2 import IdentityProviderSpec, ProviderGrant, StartLoginResponse

from orchestrator.core.identity.users.id_tokens import verified_claims
from orchestrator.core.identity.users.specs import is_secure_url

TIMEOUT = 15.0  # seconds for one request
MAX_BODY = 1 << 20
LOGIN_SECONDS = 600  # for the user to log in
POLL_SECONDS = 5  # the default of RFC 8628
_CLIENT_ERRORS = ("invalid_client", "unauthorized_client")  # Keycloak sends the second for wrong credentials

type Json = dict[str, Any]


@dataclass
class LoginPending(Exception):
    """The user has not confirmed the code of a device flow yet. `slow_down` is set if the client must poll less often."""

    slow_down: bool


class IssuerFailure(FailedPrecondition):
    def __init__(self, problem: str) -> None:
        super().__init__(f"{problem}; ask an administrator to check the issuer's settings")
        self.problem = problem


class _OAuthClient(NamedTuple):
    id: str
    secret: str
    is_for_devices: bool


@lru_cache(maxsize=8)
def _tls_context(ca_pem: str) -> SSLContext:
    context = client_context()
    if ca_pem:
        context.load_verify_locations(cadata=b"".join(ders_of(ca_pem.encode())))
    return context


@dataclass
class Issuer:
    """A client of one OpenID Connect issuer.

    Its methods raise FailedPrecondition if the issuer does not work, and Unauthenticated for a bad token."""

    url: str
    tls: SSLContext
    settings: Json

    @classmethod
    async def discover(cls, url: str, ca_pem: str) -> Issuer:
        issuer = cls(url, await asyncio.to_thread(_tls_context, ca_pem), {})
        issuer.settings = await issuer.request(f"{url.rstrip('/')}/.well-known/openid-configuration")
        if (own := issuer.settings.get("issuer")) != url:
            raise issuer.failure(
                f"reports its URL as {str(own)[:200]!r}, but the URL configured in the swarm must match that exactly"
            )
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
        """Gets a JSON document from the issuer, or posts a form to it. The response to a form may be an error of OAuth."""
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
        said = ""
        with suppress(ValueError, RecursionError):
            document = json.loads(response.body)
            if isinstance(document, dict):
                if form and "error_code" in document:  # Google's name, if a client starts too many logins
                    document.setdefault("error", document["error_code"])
                if response.status == 200 or (form and "error" in document):
                    return document
                said = explanation(document)
        raise self.failure(f"sent a response that is not OpenID Connect (HTTP {response.status}{said and ', '}{said})")

    def failure(self, problem: str) -> FailedPrecondition:
        return IssuerFailure(f"the issuer {self.url} {problem}")


async def find_issuer_problem(spec: IdentityProviderSpec) -> str:
    """Checks the issuer's settings and keys, and says why no login could work. Empty if it finds no problem."""
    try:
        issuer = await Issuer.discover(spec.issuer, spec.ca_pem)
        issuer.endpoint("token_endpoint")
        if not (await issuer.request(issuer.endpoint("jwks_uri"))).get("keys"):
            raise issuer.failure("publishes no keys, so it needs a signing key")
    except IssuerFailure as failure:
        return failure.problem
    return ""


async def start_login(spec: IdentityProviderSpec, redirect_uri: str) -> StartLoginResponse:
    """Starts a login at the provider. Without a `redirect_uri`, the device flow is used."""
    issuer = await Issuer.discover(spec.issuer, spec.ca_pem)
    client = _oauth_client(spec, device=not redirect_uri)
    if spec.callback_host:
        redirect_uri = redirect_uri.replace("http://127.0.0.1:", f"http://{spec.callback_host}:", 1)
    grant = ProviderGrant(provider=spec.name, redirect_uri=redirect_uri, verifier=secrets.token_urlsafe(32))
    asked = {
        "client_id": client.id,
        "scope": " ".join(dict.fromkeys(("openid", "profile", "email", *spec.scopes))),
        "code_challenge": _base64_sha256(grant.verifier),
        "code_challenge_method": "S256",
    }
    if redirect_uri:
        url, state = issuer.endpoint("authorization_endpoint"), secrets.token_urlsafe(16)
        asked |= {"response_type": "code", "redirect_uri": redirect_uri, "state": state, "nonce": _nonce(grant)}
        url += ("&" if "?" in url else "?") + urlencode(asked)
        return StartLoginResponse(url=url, grant=grant, state=state, valid_seconds=LOGIN_SECONDS)
    device = await _post_as_client(issuer, client, "device_authorization_endpoint", asked)
    if device.get("error"):
        raise _error_for_refusal(issuer, spec, device)
    try:
        grant.device_code = device["device_code"]
        return StartLoginResponse(
            url=device.get("verification_uri_complete") or device.get("verification_uri") or device["verification_url"],
            grant=grant,
            user_code=device["user_code"],
            poll_seconds=max(1, int(device.get("interval", POLL_SECONDS))),
            valid_seconds=int(device.get("expires_in", LOGIN_SECONDS)),
        )
    except KeyError, TypeError, ValueError, OverflowError:
        raise issuer.failure("sent no valid device code") from None


async def finish_login(
    spec: IdentityProviderSpec, grant: ProviderGrant, now: float, *, needed_claims: Set[str]
) -> Json:
    """Exchanges the grant's code for an ID token, and returns the user's verified claims.

    If the token lacks one of `needed_claims`, the claims of the userinfo endpoint are added. Raises `LoginPending` until the
    user has confirmed a device flow, and the errors of `Issuer`."""
    issuer = await Issuer.discover(spec.issuer, spec.ca_pem)
    if grant.device_code:
        form = {"grant_type": "urn:ietf:params:oauth:grant-type:device_code", "device_code": grant.device_code}
    else:
        form = {"grant_type": "authorization_code", "code": grant.code, "redirect_uri": grant.redirect_uri}
    client = _oauth_client(spec, device=bool(grant.device_code))
    tokens = await _post_as_client(issuer, client, "token_endpoint", {**form, "code_verifier": grant.verifier})
    if grant.device_code and tokens.get("error") in ("authorization_pending", "slow_down"):
        raise LoginPending(tokens["error"] == "slow_down")
    if tokens.get("error"):
        raise _error_for_refusal(issuer, spec, tokens)
    claims = await issuer.verify(str(tokens.get("id_token")), client.id, now)
    if not grant.device_code and claims.get("nonce") != _nonce(grant):
        raise Unauthenticated("the provider's code belongs to another login; log in again")
    if needed_claims <= claims.keys() or "userinfo_endpoint" not in issuer.settings:
        return claims
    more = await issuer.request(
        issuer.endpoint("userinfo_endpoint"), authorization=f"Bearer {tokens.get('access_token')}"
    )
    if more.get("sub") != claims["sub"]:
        raise issuer.failure("sent the profile of another user than the one who logged in")
    return more | claims


def _oauth_client(spec: IdentityProviderSpec, *, device: bool) -> _OAuthClient:
    if device and spec.device_client_id:
        return _OAuthClient(spec.device_client_id, spec.device_client_secret, device)
    return _OAuthClient(spec.client_id, spec.client_secret, device)


def _client_auth_options(client: _OAuthClient, methods: object) -> list[tuple[Json, str]]:
    """The ways in which the client can authenticate, in the order in which to try them.

    Each is a pair of form fields and an `Authorization` header. A provider lists the methods of all its clients, and
    may accept only one of them from ours."""
    named = {"client_id": client.id}
    if not client.secret:
        return [(named, "")]
    in_form = (named | {"client_secret": client.secret}, "")
    offered = methods if isinstance(methods, list) else ["client_secret_basic"]
    if "client_secret_basic" not in offered:
        return [in_form]
    pair = f"{quote_plus(client.id)}:{quote_plus(client.secret)}"
    basic = f"Basic {base64.b64encode(pair.encode()).decode()}"
    if not client.is_for_devices:
        return [({}, basic), in_form]  # Okta refuses `client_id` beside the header
    # Dex reads only the form, and reports a missing secret only to the browser.
    return [in_form, (named, basic)] if "client_secret_post" in offered else [(named, basic)]


async def _post_as_client(issuer: Issuer, client: _OAuthClient, endpoint: str, form: Json) -> Json:
    """Sends a form with the client's credentials. If the provider refuses each way to send them, returns its first error."""
    refusals = []
    for fields, authorization in _client_auth_options(
        client, issuer.settings.get("token_endpoint_auth_methods_supported")
    ):
        response = await issuer.request(issuer.endpoint(endpoint), form | fields, authorization)
        if response.get("error") not in _CLIENT_ERRORS:
            return response
        refusals.append(response)
    return refusals[0]


def _error_for_refusal(issuer: Issuer, spec: IdentityProviderSpec, response: Json) -> SwarmError:
    said = explanation(response, hidden=(spec.client_secret, spec.device_client_secret))
    match response["error"]:
        case "slow_down" | "rate_limit_exceeded":
            return ResourceExhausted(
                f'provider "{spec.name}" limits how many logins the swarm may start ({said}); repeat later'
            )
        case "invalid_grant" | "expired_token" | "access_denied":
            return Unauthenticated(f'provider "{spec.name}" refused the login ({said}); log in again')
    return issuer.failure(f"refused the request ({said})")


def _nonce(grant: ProviderGrant) -> str:
    """The login's nonce, which ties the authorization code to this login, even if the provider ignores PKCE."""
    return _base64_sha256(f"nonce {grant.verifier}")


def _base64_sha256(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=").decode()
