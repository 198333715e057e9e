"""Talks to one repository of a registry, through its HTTP API (OCI distribution, version 2).

A HEAD request gives an image's digest. Unlike a GET of the manifest, Docker Hub does not count it as a pull. The documents
of a digest never change, so lookups cache them. The requests of one client share a token, and may run at the same time.
"""

import asyncio
import base64
import contextlib
import hashlib
import json
import os
import re
import ssl
import urllib.parse
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InternalError, PermissionDenied, SwarmError, Unavailable
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.host.tls import client_context
from swarm.http import client as http
from swarm.identity.peers import TlsFiles
from swarm.images.documents import MANIFEST, digest_of
from swarm.specs.images.registries import PUBLIC_HOST, PUBLIC_REGISTRY
from swarm.v1.types_pb2 import LoginSpec

from agent.images.messages import ImageNotFound, RegistryDenied, Unsupported, rate_limited, untrusted
from agent.images.reference import is_loopback
from agent.images.registry.blobs import BlobFile
from agent.images.registry.challenges import Challenge, parse_challenges
from agent.images.registry.links import Link
from agent.images.registry.manifests import MANIFESTS, SHA256, config_digest, require_known_format, variants_of
from agent.images.registry.proxies import proxy_for
from agent.images.registry.sources import PullSource, certificates_of

MAX_BODY = 4 << 20  # bytes; registries have the same limit for manifests
MAX_REDIRECTS = 5
MAX_CACHED = 2 << 20  # bytes of manifests and configurations; about a hundred images
DOWNLOAD_IDLE_TIMEOUT = 120.0  # seconds; a caching registry may first fetch the whole layer itself
PLUGIN_CONFIG = "application/vnd.docker.plugin.v1+json"


@dataclass(frozen=True)
class _Request:
    method: str
    path: str  # below the repository, unless it begins with a slash; empty for the root of the API
    headers: Mapping[str, str] = field(default_factory=lambda: {"Accept": MANIFESTS})
    body: bytes | BlobFile | None = None
    blob: BlobFile | None = None  # takes the body of the response


class Documents:
    """The newest documents by their URLs, so that no registry can answer for another."""

    def __init__(self) -> None:
        self._bodies: dict[str, bytes] = {}

    def get(self, url: str) -> bytes | None:
        return self._bodies.get(url)

    def add(self, url: str, body: bytes) -> None:
        self._bodies[url] = body
        while sum(len(key) + len(value) for key, value in self._bodies.items()) > MAX_CACHED:
            del self._bodies[next(iter(self._bodies))]


class Client:
    """Asks one registry about one image. Only the registry itself and its token service get the credentials."""

    def __init__(
        self,
        source: PullSource,
        login: LoginSpec | None,
        tls: TlsFiles | None,
        idle_timeout: float,
        documents: Documents,
        *,
        link: Link,
    ) -> None:
        self._documents, self._link = documents, link
        self._idle_timeout = idle_timeout
        self._reference = source.reference
        self._subject = f"image {source.reference}"
        self._login = login
        self._tls = tls
        self._host = PUBLIC_HOST if self._reference.registry == PUBLIC_REGISTRY else self._reference.registry
        self._manifest_path = f"manifests/{self._reference.digest or self._reference.tag}"
        self.manifest_size = 0  # in bytes, once `digest` has asked
        self.allows_plain_blobs = False  # whether blobs may come from a server without TLS; their digests protect them
        self._authorization = ""  # what the registry accepted
        self._is_marked_insecure = source.insecure
        # A registry on this host may work without TLS.
        self._insecure = source.insecure or (tls is None and is_loopback(self._reference.registry))

    async def digest(self) -> str:
        head = await self._request(_Request("HEAD", self._manifest_path))
        found, length = head.get("Docker-Content-Digest"), head.get("Content-Length")
        self.manifest_size = int(length) if re.fullmatch(r"[0-9]{1,9}", length) else 0
        if not SHA256.fullmatch(found):
            found = digest_of((await self._request(_Request("GET", self._manifest_path))).body)
        return found

    async def manifest(self) -> bytes:
        """The image's index or manifest, for a pull. Also raises UnknownFormat.

        It logs in first if it can, because some registries tell strangers that a private image does not exist."""
        challenges = await self._challenges() if self._login is not None else []
        body = (await self._request(_Request("GET", self._manifest_path), challenges)).body
        require_known_format(body, self._subject)  # the digest of the oldest format does not cover all its bytes
        return self._verified(self._manifest_path, body)

    async def put_manifest(self, manifest: bytes) -> None:
        """Stores a manifest under the image's tag. The repository must have its blobs."""
        headers = {"Content-Type": json.loads(manifest).get("mediaType") or MANIFEST}
        challenges = await self._challenges() if self._authorization else []  # a token for reading is not enough
        await self._request(_Request("PUT", f"manifests/{self._reference.tag}", headers, manifest), challenges)

    async def has_blob(self, digest: str) -> bool:
        with contextlib.suppress(ImageNotFound):
            await self._request(_Request("HEAD", f"blobs/{digest}"))
            return True
        return False

    async def mount(self, digest: str, repository: str) -> bool:
        """Asks the registry to take a blob from another of its repositories. Returns whether it did."""
        request = _Request("POST", f"blobs/uploads/?{urllib.parse.urlencode({'mount': digest, 'from': repository})}")
        scope = f"repository:{self._reference.path}:pull,push repository:{repository}:pull"
        with contextlib.suppress(PermissionDenied, ImageNotFound, Unsupported):
            return (await self._request(request, await self._challenges(scope))).status == 201
        return False

    async def upload(self, blob: BlobFile | bytes) -> None:
        """Sends a blob in one request. Raises Unsupported if the registry wants it otherwise, or on another server."""
        digest, size = (digest_of(blob), len(blob)) if isinstance(blob, bytes) else (blob.digest, blob.size)
        location = (await self._request(_Request("POST", "blobs/uploads/"))).get("Location")
        origin = self._url(self._link.scheme, "/")
        path = "/" + location.removeprefix(origin) if location.startswith(origin) else location
        if not path.startswith("/"):
            raise Unsupported(f"{self._subject}: the registry takes uploads at another address")
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(size)}
        await self._request(_Request("PUT", f"{path}{'&' if '?' in path else '?'}digest={digest}", headers, blob))

    async def check_login(self) -> None:
        """Raises PermissionDenied if the registry refuses the login."""
        await self._request(_Request("GET", ""), await self._challenges())

    async def documents(self, digest: str) -> tuple[Any, Any]:
        """Returns the manifest, and the configuration unless the manifest is an index."""
        manifest = await self._json(f"manifests/{digest}")
        config = config_digest(manifest)
        return manifest, await self._json(f"blobs/{config}") if config else None

    async def config(self, digest: str) -> Any:
        """Returns the settings for containers in the image, or in its first variant for Linux. For a plugin,
        its whole configuration is under the key `Plugin`."""
        manifest, document = await self.documents(digest)
        own = [own for own, platform in variants_of(digest, manifest, None) if platform.get("os") == "linux"]
        if own and SHA256.fullmatch(own[0]):
            manifest, document = await self.documents(own[0])
        if config_digest(manifest) and manifest["config"].get("mediaType") == PLUGIN_CONFIG:
            return {"Plugin": document}
        return (document.get("config") if isinstance(document, dict) else None) or {}

    async def read(self, path: str) -> bytes:
        """A document of the repository. One that `path` names by its digest must have that digest."""
        return self._verified(path, (await self._request(_Request("GET", path))).body)

    def _verified(self, path: str, body: bytes) -> bytes:
        kind, _, name = path.partition("/")
        algorithm, is_digest, expected = name.partition(":")
        hashed = hashlib.sha512 if algorithm == "sha512" else hashlib.sha256
        if is_digest and kind != "referrers" and hashed(body).hexdigest() != expected:
            raise Unavailable(f"{self._subject}: the registry sent other content than {name[:19]}")
        return body

    async def download(self, blob: BlobFile) -> None:
        """Like `read`, for a blob of any size. After an error, another call continues where this one stopped."""
        rest = {"Range": f"bytes={blob.size}-"} if blob.size else {}
        await self._request(_Request("GET", f"blobs/{blob.digest}", rest, blob=blob))
        if not blob.is_complete():
            blob.start_again()
            raise Unavailable(f"{self._subject}: the registry sent other content than {blob.digest[:19]}")

    async def _json(self, path: str) -> Any:
        """Reads a JSON document, from the cache if possible. `path` ends with a digest."""
        url = self._url("https", path)
        body = self._documents.get(url) or await self.read(path)
        try:
            document = json.loads(body)
        except (ValueError, RecursionError) as error:
            raise Unavailable(f"{self._subject}: the registry's response is not JSON: {error}") from error
        self._documents.add(url, body)
        return document

    # ------------------------------------------------------------------------------------------------------- requests

    async def _request(self, request: _Request, challenges: Sequence[Challenge] = ()) -> http.Response:
        """Sends a request, and logs in if the registry requires it or has sent `challenges`. Raises SwarmErrors."""
        if challenges:
            response = await self._log_in(request, challenges)
        elif (response := await self._send(request, self._authorization)).status == 401:
            response = await self._log_in(request, parse_challenges(response.all("WWW-Authenticate")))
        if 200 <= response.status < 300:
            return response
        if response.status == 404 and request.path:
            raise ImageNotFound(f"{self._subject} was not found; push it to that registry first, or check its name")
        if response.status in (401, 403):
            raise self._refused()
        if response.status == 429:
            raise rate_limited(self._subject, self._reference.registry)
        kind = Unsupported if response.status in (400, 405, 406, 415, 501) else Unavailable
        raise kind(f"{self._subject}: the registry answered with status {response.status}; try again later")

    async def _challenges(self, scope: str = "") -> list[Challenge]:
        """How the registry wants clients to log in. `scope` replaces the one in its answer, which is only an example."""
        response = await self._send(_Request("GET", ""), "")
        found = parse_challenges(response.all("WWW-Authenticate")) if response.status == 401 else []
        return [replace(each, parameters={**each.parameters, "scope": scope}) for each in found]

    async def _log_in(self, request: _Request, challenges: Sequence[Challenge]) -> http.Response:
        """Repeats a request with each authentication scheme that the registry offers. If none works, raises the first error."""
        problem: SwarmError | None = None
        for challenge in challenges:
            try:
                authorization = await self._authorization_for(challenge, request)
                response = await self._send(request, authorization)
                if response.status != 401:
                    self._authorization = authorization
                    return response
                raise self._refused()
            except SwarmError as error:
                problem = problem or error
        raise problem or self._refused()

    async def _send(self, request: _Request, authorization: str) -> http.Response:
        """Sends a request to the registry. The first one finds out whether an insecure registry speaks TLS."""
        if self._link.scheme != "http":
            try:
                response = await self._follow(request, self._url("https", request.path), authorization)
            except (http.NotTls, Unavailable) as error:
                if self._link.scheme or not self._insecure:
                    if isinstance(error, http.NotTls):
                        advice = "mark it as insecure in /etc/containers/registries.conf on all hosts"
                        raise Unavailable(f"{self._subject}: the registry does not speak TLS; {advice}") from None
                    raise
            else:
                self._link.scheme = "https"
                return response
        response = await self._follow(request, self._url("http", request.path), authorization)
        self._link.scheme = "http"
        return response

    def _url(self, scheme: str, path: str) -> str:
        if path.startswith("/"):
            return f"{scheme}://{self._host}{path}"
        return f"{scheme}://{self._host}/v2/{self._reference.path}/{path}" if path else f"{scheme}://{self._host}/v2/"

    async def _follow(self, request: _Request, url: str, authorization: str) -> http.Response:
        """Sends a request and follows redirects. Another server gets no authorization, and cannot ask for any."""
        elsewhere = False
        allows_plain = self._insecure or (self.allows_plain_blobs and request.path.startswith("blobs/"))
        for _ in range(MAX_REDIRECTS + 1):
            response = await self._fetch(request, url, authorization)
            if response.status == 401 and elsewhere:
                raise PermissionDenied(
                    f"{self._subject}: {_server(url)[1]}, where the registry redirects to, refused access"
                )
            if response.status not in (301, 302, 303, 307, 308):
                return response
            try:
                target = urllib.parse.urljoin(url, response.get("Location"))
            except ValueError:
                raise Unavailable(f"{self._subject}: the registry redirects to an invalid URL") from None
            if not target.startswith("https://") and not (allows_plain and target.startswith("http://")):
                raise Unavailable(f"{self._subject}: the registry redirects to an address without TLS: {target}")
            if _server(target) != _server(url):
                authorization, elsewhere = "", True
            url = target
        raise Unavailable(f"{self._subject}: the registry redirects more than {MAX_REDIRECTS} times")

    async def _fetch(self, request: _Request, url: str, authorization: str = "") -> http.Response:
        """Sends one HTTP request. Raises `http.NotTls` and SwarmErrors."""
        only_cluster = self._link.only_cluster
        try:
            unverified = self._is_insecure(url)
            tls = self._link.contexts.get(unverified) or await asyncio.to_thread(
                self._ssl_context, unverified=unverified
            )
            proxy = proxy_for(url, os.environ)
            return await http.fetch(
                request.method,
                url,
                {**request.headers, **({"Authorization": authorization} if authorization else {})},
                request.body,
                max_body=MAX_BODY,
                receive=request.blob.receive if request.blob else None,
                idle_timeout=DOWNLOAD_IDLE_TIMEOUT if request.blob else self._idle_timeout,
                tls=tls,
                proxy=proxy,
                connections=self._link.connections,
            )
        except http.NotTls:
            raise
        except http.TooLarge:
            raise Unavailable(f"{self._subject}: the registry's response has more than {MAX_BODY >> 20} MiB") from None
        except (http.HttpError, OSError, ValueError) as error:  # ValueError: a malformed URL
            if isinstance(error, http.BadCertificate) and only_cluster:
                self._link.only_cluster, self._link.contexts = False, {}
                return await self._fetch(request, url, authorization)
            if isinstance(error, http.UnknownAuthority):
                raise Unavailable(f"{self._subject}: {untrusted(self._reference.registry)}") from error
            raise Unavailable(f"{self._subject}: the registry cannot be reached: {error}") from error

    # ----------------------------------------------------------------------------------------------------------- TLS

    def _is_insecure(self, url: str) -> bool:
        """Whether TLS is optional for a URL: the host's configuration says so, or both it and the registry are on this host.

        A registry on this host may use a token service on another. That service gets the password and must use TLS.
        """
        with contextlib.suppress(ValueError):  # an invalid URL; the request will fail
            is_local = is_loopback(urllib.parse.urlsplit(url).netloc)
            return self._is_marked_insecure or (self._insecure and is_local)
        return self._insecure

    def _ssl_context(self, *, unverified: bool) -> ssl.SSLContext:
        """Returns the TLS settings. With `unverified`, any server certificate is accepted.

        For the default registry, only the cluster's CA is loaded at first. Loading the host's CAs takes 5 MB and 20 ms
        per query.
        """
        only_cluster = self._link.only_cluster
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if unverified or only_cluster else client_context()
        if unverified:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if self._tls is not None:
            try:
                context.load_verify_locations(self._tls.ca)
                context.load_cert_chain(self._tls.certificate, self._tls.key)
            except (OSError, ssl.SSLError) as error:
                raise InternalError(f"the node's certificate cannot be used for the registry: {error}") from error
        if not only_cluster and (directory := certificates_of(self._reference.registry)) is not None:
            _load_certificates(context, directory)
        return self._link.contexts.setdefault(unverified, context)

    # ------------------------------------------------------------------------------------------------ authentication

    async def _authorization_for(self, challenge: Challenge, request: _Request) -> str:
        """Returns the Authorization header for a challenge. Raises PermissionDenied if there are no credentials for it."""
        if challenge.scheme == "bearer" and "realm" in challenge.parameters:
            return f"Bearer {await self._token(challenge.parameters, request)}"
        if challenge.scheme == "basic" and self._basic():
            return self._basic()
        raise self._refused()

    def _refused(self) -> SwarmError:
        return RegistryDenied(
            f"{self._subject}: the registry refused access; log in with `swarmctl login {self._reference.registry}`, or "
            "check the image's name"
        )

    def _basic(self) -> str:
        if self._login is None or self._login.username == IDENTITY_TOKEN:
            return ""
        return "Basic " + base64.b64encode(f"{self._login.username}:{self._login.password}".encode()).decode()

    async def _token(self, parameters: dict[str, str], request: _Request) -> str:
        """Asks the registry's token service, which gets the credentials."""
        realm = parameters["realm"]
        if not realm.startswith("https://") and not (self._is_insecure(realm) and realm.startswith("http://")):
            raise Unavailable(f"{self._subject}: the registry names a token service without TLS: {realm}")
        query = {"service": parameters.get("service", "")}
        if request.path:
            actions = "pull,push" if request.method in ("PUT", "POST") else "pull"
            query["scope"] = parameters.get("scope") or f"repository:{self._reference.path}:{actions}"
        try:
            if self._login is not None and self._login.username == IDENTITY_TOKEN:
                query |= {"grant_type": "refresh_token", "refresh_token": self._login.password, "client_id": "swarmctl"}
                form = {"Content-Type": "application/x-www-form-urlencoded"}
                response = await self._fetch(_Request("POST", "", form, urllib.parse.urlencode(query).encode()), realm)
            else:
                query |= {"account": self._login.username} if self._login is not None else {}
                repeated = query | {"scope": query.get("scope", "").split()}  # only a form has them all in one field
                url = f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(repeated, doseq=True)}"
                response = await self._follow(_Request("GET", "", {}), url, self._basic())
        except http.NotTls:
            raise Unavailable(f"{self._subject}: the registry's token service does not speak TLS: {realm}") from None
        if response.status in (401, 403):
            raise self._refused()
        with contextlib.suppress(ValueError, AttributeError, RecursionError):  # the response is untrusted
            fields = json.loads(response.body)
            token = fields.get("token") or fields.get("access_token")
            if isinstance(token, str) and token.isascii() and token.isprintable():
                return token
        raise Unavailable(f"{self._subject}: the registry's token service gave no token (status {response.status})")


def _server(url: str) -> tuple[str, str]:
    parts = urllib.parse.urlsplit(url)
    return parts.scheme, parts.netloc.lower()


def _load_certificates(context: ssl.SSLContext, directory: Path) -> None:
    """Loads the files of certs.d: *.crt are CAs, *.cert and *.key this host's certificates. Raises FailedPrecondition."""
    try:
        for path in sorted(directory.iterdir()):
            if path.suffix == ".crt":
                context.load_verify_locations(path)
            elif path.suffix == ".cert":
                context.load_cert_chain(path, path.with_suffix(".key"))
    except OSError as error:  # also those of ssl
        raise FailedPrecondition(f"the certificates in {directory} cannot be used: {error}") from error
