"""Stand-ins for identity providers, on loopback. Each follows the real one's documentation or source.

The user consents at once: the authorization endpoint redirects straight back, and a device's code is confirmed already.
"""

import base64
import json
import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

from joserfc import jwt
from joserfc.jwk import ECKey, OctKey, OKPKey

CLIENT, SECRET = "swarm", "a secret: 100% + and long enough for HS256"
TV_CLIENT, TV_SECRET = "swarm-tv", "another secret"

Json = dict[str, Any]
Form = dict[str, str]
Basic = tuple[str, str] | None  # the id and the secret in `Authorization`


class Refused(Exception):
    def __init__(self, status: int, **document: str) -> None:
        self.status, self.document = status, document


class Provider:
    algorithm = "ES256"
    key: Any = ECKey.generate_key()
    clients: ClassVar = {CLIENT: SECRET}
    uri_field = "verification_uri"
    usual_claims: ClassVar[Json] = {"preferred_username": "ann", "groups": ["devs"]}

    def __init__(self, issuer: str) -> None:
        self.issuer = issuer
        self.claims = dict(self.usual_claims)
        self.userinfo: Json = {}  # claims that the ID token lacks
        self._grants: dict[str, Form] = {}

    def client_of(self, form: Form, basic: Basic) -> str:
        """Raises Refused."""
        client, secret = basic or (form.get("client_id", ""), form.get("client_secret"))
        if self.clients.get(client) != secret or not secret:
            raise Refused(401, error="invalid_client", error_description=f"The secret {secret} is wrong.")
        return client

    def keys(self) -> Json:
        return {"keys": [self.key.as_dict(private=False)]}

    def signed(self, claims: Json) -> str:
        usual = {"iss": self.issuer, "sub": "1", "exp": int(time.time()) + 600}
        return jwt.encode({"alg": self.algorithm}, usual | claims, self.key, algorithms=[self.algorithm])

    def authorize(self, query: Form) -> Form:
        """The query of the redirect. Raises Refused."""
        self._grants[code := secrets.token_hex()] = query
        return {"code": code}

    def device(self, form: Form, basic: Basic) -> Json:
        self.client_of(form, basic)
        return self.device_code(form)

    def device_code(self, form: Form) -> Json:
        self._grants[code := secrets.token_hex()] = form
        return {"device_code": code, "user_code": "AB-CD", self.uri_field: f"{self.issuer}/confirm", "interval": 1}

    def token(self, form: Form, basic: Basic) -> Json:
        client = self.client_of(form, basic)
        grant = self._grants.pop(form.get("code") or form["device_code"], None)
        if grant is None or grant.get("redirect_uri") != form.get("redirect_uri"):
            raise Refused(400, error="invalid_grant", error_description="The code is not valid.")
        return {
            "access_token": "a",
            "id_token": self.signed({"aud": client, "nonce": grant.get("nonce")} | self.claims),
        }

    def answer(self, path: str, form: Form, basic: Basic) -> Json:
        match path:
            case "/.well-known/openid-configuration":
                paths = {
                    "authorization": "authorize",
                    "device_authorization": "device",
                    "token": "token",
                    "userinfo": "me",
                }
                return {f"{name}_endpoint": f"{self.issuer}/{path}" for name, path in paths.items()} | {
                    "issuer": self.issuer,
                    "jwks_uri": f"{self.issuer}/keys",
                    "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
                }
            case "/keys":
                return self.keys()
            case "/me":
                return {"sub": "1"} | self.claims | self.userinfo
            case "/device":
                return self.device(form, basic)
            case "/token":
                return self.token(form, basic)
        raise Refused(404, error="not_found", error_description="There is no such realm.")


class OnlyBasic(Provider):
    """Offers both methods, but holds each client to the one that it has registered."""

    def client_of(self, form: Form, basic: Basic) -> str:
        return super().client_of({}, basic)


class OnlyPost(Provider):
    def client_of(self, form: Form, basic: Basic) -> str:
        return super().client_of(form, None)


class Okta(Provider):
    def client_of(self, form: Form, basic: Basic) -> str:
        if basic and "client_id" in form:
            raise Refused(401, error="invalid_request", error_description="The request has two credentials.")
        return super().client_of(form, basic)


class Dex(Provider):
    """Checks the secret of a device only in the browser, and reads it only from the form."""

    def device(self, form: Form, basic: Basic) -> Json:
        started = self.device_code(form)
        return started if form.get("client_secret") == SECRET else started | {"device_code": "never confirmed"}


class Google(Provider):
    clients: ClassVar = {CLIENT: SECRET, TV_CLIENT: TV_SECRET}
    uri_field = "verification_url"
    usual_claims: ClassVar[Json] = {"email": "ann@example.com", "email_verified": True, "hd": "example.com"}

    def authorize(self, query: Form) -> Form:
        if "groups" in query["scope"].split():
            return {"error": "invalid_scope", "error_description": "The scope groups is unknown."}
        return super().authorize(query)

    def device(self, form: Form, basic: Basic) -> Json:
        if form.get("client_id") != TV_CLIENT:
            raise Refused(401, error="invalid_client", error_description="This type of client has no device flow.")
        return self.device_code(form)


class Entra(Provider):
    """The registration has the web redirect URIs, and allows public clients."""

    def authorize(self, query: Form) -> Form:
        if query["redirect_uri"].startswith("http://127."):
            raise Refused(400, error="AADSTS50011")
        return super().authorize(query)

    def client_of(self, form: Form, basic: Basic) -> str:
        if "code" in form:
            return super().client_of(form, basic)
        if "device_code" in form and (basic or "client_secret" in form):
            said = "AADSTS700025: A public client must send no secret.\r\nTrace ID: 7"
            raise Refused(401, error="invalid_client", error_description=said)
        return form["client_id"]


class Keycloak(Provider):
    usual_claims: ClassVar[Json] = {"preferred_username": "ann", "groups": ["/devs", "/ops/eu"]}


class PocketId(Provider):
    algorithm, key = "EdDSA", OKPKey.generate_key("Ed25519")


class Authentik(Provider):
    """It has no signing key, and the leader has started its share of device flows."""

    algorithm, key = "HS256", OctKey.import_key(SECRET)

    def keys(self) -> Json:
        return {}

    def device(self, form: Form, basic: Basic) -> Json:
        raise Refused(429, error="slow_down")


@contextmanager
def running(kind: type[Provider]) -> Iterator[Provider]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url, basic, status, headers = urlsplit(self.path), None, 200, {}
            form = dict(parse_qsl(url.query or self.rfile.read(int(self.headers["content-length"] or 0)).decode()))
            scheme, _, pair = self.headers.get("authorization", "").partition(" ")
            if scheme == "Basic":
                client, _, secret = base64.b64decode(pair).decode().partition(":")
                basic = unquote_plus(client), unquote_plus(secret)
            try:
                if url.path == "/authorize":
                    query = urlencode(provider.authorize(form) | {"state": form["state"]})
                    status, headers, document = 302, {"Location": f"{form['redirect_uri']}?{query}"}, {}
                else:
                    document = provider.answer(url.path, form, basic)
            except Refused as refused:
                status, document = refused.status, refused.document
            body = json.dumps(document).encode()
            self.send_response(status)
            for name, value in (headers | {"Content-Type": "application/json", "Content-Length": len(body)}).items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        provider = kind(f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield provider
        finally:
            server.shutdown()
