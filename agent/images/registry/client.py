"""Asks registries for the digest and the platforms of an image, through their HTTP API (OCI distribution, version 2).

For an image with several platforms, the digest is that of the list of manifests. So each node can pull the variant for its
own platform. `sources` says which servers to ask, so that mirrors are used as for pulls.

A HEAD request gives the digest. Unlike a GET of the manifest, Docker Hub does not count it as a pull. The documents of a
digest never change, so they are cached. The requests of one lookup share a token, and lookups in quick succession
share their connections (`links`).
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
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, InternalError, PermissionDenied, SwarmError, Unavailable
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.host.tls import client_context
from swarm.http import client as http
from swarm.identity.peers import TlsFiles
from swarm.specs.images.platforms import architecture_of
from swarm.v1.types_pb2 import LoginSpec, Platform

from agent.images.messages import ImageNotFound, RegistryDenied, Unsupported, rate_limited, untrusted
from agent.images.reference import PUBLIC_HOST, PUBLIC_REGISTRY, Reference
from agent.images.registry.challenges import Challenge, parse_challenges
from agent.images.registry.links import Link, Links
from agent.images.registry.manifests import MANIFESTS, config_digest, layer_digests, platforms_of, variants_of
from agent.images.registry.proxies import proxy_for
from agent.images.registry.sources import PullSource, certificates_of
from agent.images.signatures.finding import Signature, find_signatures

MAX_BODY = 4 << 20  # bytes; registries have the same limit for manifests
MAX_REDIRECTS = 5
MAX_CONCURRENT = 8  # requests; each may hold a body and the host's CAs in memory
MAX_CACHED = 2 << 20  # bytes of manifests and configurations; about a hundred images
DOWNLOAD_IDLE_TIMEOUT = 120.0  # seconds; a caching registry may first fetch the whole layer itself
PLUGIN_CONFIG = "application/vnd.docker.plugin.v1+json"
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")

type FindLogin = Callable[[str], Awaitable[LoginSpec | None]]  # takes a registry as in image names


@dataclass(frozen=True)
class Timeouts:
    """How many seconds each kind of request to a registry may take."""

    idle: float = 10.0  # for each read from the connection
    digest: float = 60.0
    mirror: float = 2.0  # then the next server is asked
    access: float = 3.0  # then the registry counts as down, and peers may send the image
    signatures: float = 12.0  # for each server
    platforms: float = 2.5  # then the image is used without them


@dataclass(frozen=True)
class Found:
    digest: str  # sha256:…
    platforms: Sequence[Platform]  # empty if they are unknown
    config: Any = None  # the settings for containers, if they were asked for
    variants: Sequence[tuple[str, str]] = ()  # the digest and the architecture of each manifest


class Registries:
    """Looks up images."""

    def __init__(self, timeouts: Timeouts | None = None) -> None:
        self._timeouts = timeouts or Timeouts()
        self._slots = asyncio.Semaphore(MAX_CONCURRENT)
        self._documents = _Documents()
        self._links = Links()

    async def look_up(
        self,
        sources: Sequence[PullSource],
        find_login: FindLogin,
        tls: TlsFiles | None = None,
        *,
        with_config: bool = False,
    ) -> Found:
        """Asks one source after the other until one has the image. If none has it, raises the last one's error.

        `tls` is the node's certificate, for a registry that uses the cluster's CA. Raises NotFound, PermissionDenied,
        Unavailable and other SwarmErrors.
        """
        async with self.opened(sources, find_login, tls) as (client, digest):
            config = None
            if with_config:
                async with self._within(self._timeouts.digest, sources[-1]):
                    config = await client.config(digest)
            with contextlib.suppress(SwarmError):
                async with self._within(self._timeouts.platforms, sources[-1]):
                    documents = await client.documents(digest)
                    variants = [(own, str(each.get("architecture"))) for own, each in variants_of(digest, *documents)]
                    return Found(digest, platforms_of(*documents), config, variants)
            return Found(digest, (), config)

    async def variants(
        self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None = None
    ) -> list[tuple[str, dict[str, Any]]]:
        """Like `look_up`, but returns the manifest's digest and the platform of each variant of the image."""
        async with (
            self.opened(sources, find_login, tls) as (client, digest),
            self._within(self._timeouts.digest, sources[-1]),
        ):
            return variants_of(digest, *await client.documents(digest))

    async def signatures(
        self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None = None
    ) -> tuple[str, list[Signature]]:
        """Returns the image's digest, and the signatures of the first source that has any: a mirror may lack them."""

        async def ask(source: PullSource) -> tuple[str, list[Signature]]:
            login = await find_login(source.reference.registry)
            async with self._client(source, login, tls) as client, self._within(self._timeouts.signatures, source):
                digest = source.reference.digest or await client.digest()
                return digest, await find_signatures(client.read, digest)

        *mirrors, registry = sources
        for mirror in mirrors:
            with contextlib.suppress(SwarmError):
                digest, found = await ask(mirror)
                if found:
                    return digest, found
        return await ask(registry)

    @contextlib.asynccontextmanager
    async def opened(
        self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None = None
    ) -> AsyncIterator[tuple[Client, str]]:
        """Yields a client for the first source that has the image, and the image's digest."""
        async with contextlib.AsyncExitStack() as clients:
            yield await self._first(sources, find_login, tls, clients)

    async def download_plugin(
        self, directory: Path, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None = None
    ) -> list[Path]:
        """Writes the layers of a plugin into `directory`, and returns their files. The sources name it by its digest."""
        wanted, architecture = sources[-1].reference, architecture_of(os.uname().machine)
        async with self.opened(sources, find_login, tls) as (client, _):
            manifest, _ = await client.documents(wanted.digest)
            for own, platform in variants_of(wanted.digest, manifest, None):
                if platform.get("architecture") == architecture and _DIGEST.fullmatch(own):
                    manifest, _ = await client.documents(own)
            layers = layer_digests(manifest)
            if not layers or not all(map(_DIGEST.fullmatch, layers)):
                raise FailedPrecondition(f"image {wanted} is not a plugin for {architecture}")
            for layer in dict.fromkeys(layers):
                await client.download(layer, directory / layer)
            return [directory / layer for layer in layers]

    async def refuses(self, source: PullSource, login: LoginSpec | None) -> bool:
        """Whether the registry denies these credentials the image. False if it does not answer quickly."""
        try:
            async with self._client(source, login, None) as client, self._within(self._timeouts.access, source):
                await client.digest()
        except SwarmError as error:
            return isinstance(error, PermissionDenied)
        return False

    async def current_digest(self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None) -> str:
        """What the image's name means at this moment. Empty unless a source tells quickly."""
        with contextlib.suppress(SwarmError, TimeoutError):
            async with asyncio.timeout(self._timeouts.access), self.opened(sources, find_login, tls) as (_, digest):
                return digest
        return ""

    async def manifest_size(self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None) -> int:
        """The size of the image's manifest in bytes, or 0 unless the registry itself tells quickly."""
        with contextlib.suppress(SwarmError, TimeoutError):
            async with (
                asyncio.timeout(self._timeouts.access),
                self.opened(sources[-1:], find_login, tls) as (client, _),
            ):
                return client.manifest_size
        return 0

    async def _first(
        self,
        sources: Sequence[PullSource],
        find_login: FindLogin,
        tls: TlsFiles | None,
        clients: contextlib.AsyncExitStack,
    ) -> tuple[Client, str]:
        """Returns a client for the first source that has the image, and the image's digest."""

        async def ask(source: PullSource, timeout: float) -> tuple[Client, str]:
            login = await find_login(source.reference.registry)
            client = await clients.enter_async_context(self._client(source, login, tls))
            async with self._within(timeout, source):
                return client, await client.digest()

        *mirrors, registry = sources
        for mirror in mirrors:
            with contextlib.suppress(SwarmError):
                return await ask(mirror, self._timeouts.mirror)
        return await ask(registry, self._timeouts.digest)

    @contextlib.asynccontextmanager
    async def _client(self, source: PullSource, login: LoginSpec | None, tls: TlsFiles | None) -> AsyncIterator[Client]:
        async with self._links.to(source, tls) as link:
            yield Client(source, login, tls, self._timeouts.idle, self._documents, link=link)

    @contextlib.asynccontextmanager
    async def _within(self, timeout: float, source: PullSource) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(timeout), self._slots:
                yield
        except TimeoutError:
            raise Unavailable(f"image {source.reference}: the registry did not answer within {timeout:g} s") from None


class _Documents:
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
        documents: _Documents,
        *,
        link: Link,
    ) -> None:
        self._documents, self._link = documents, link
        self._idle_timeout = idle_timeout
        self._reference = source.reference
        self._subject = f"image {source.reference}"
        self._login = login
        self._tls = tls
        host = PUBLIC_HOST if self._reference.registry == PUBLIC_REGISTRY else self._reference.registry
        self._path = f"{host}/v2/{self._reference.path}"
        self._file: Path | None = None  # takes the registry's response during a download
        self.manifest_size = 0  # in bytes, once `digest` has asked
        self._authorization = ""  # what the registry accepted
        # A registry on this host may work without TLS.
        self._insecure = source.insecure or (tls is None and self._reference.is_loopback)

    async def digest(self) -> str:
        wanted = self._reference.digest or self._reference.tag
        head = await self._request("HEAD", f"manifests/{wanted}")
        found, length = head.get("Docker-Content-Digest"), head.get("Content-Length")
        self.manifest_size = int(length) if re.fullmatch(r"[0-9]{1,9}", length) else 0
        if not _DIGEST.fullmatch(found):
            manifest = await self._request("GET", f"manifests/{wanted}")
            found = f"sha256:{hashlib.sha256(manifest.body).hexdigest()}"
        return found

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
        if own and _DIGEST.fullmatch(own[0]):
            manifest, document = await self.documents(own[0])
        if config_digest(manifest) and manifest["config"].get("mediaType") == PLUGIN_CONFIG:
            return {"Plugin": document}
        return (document.get("config") if isinstance(document, dict) else None) or {}

    async def read(self, path: str) -> bytes:
        """A document of the repository. One that `path` names by its digest must have that digest."""
        body, (kind, _, name) = (await self._request("GET", path)).body, path.partition("/")
        algorithm, is_digest, expected = name.partition(":")
        hashed = hashlib.sha512 if algorithm == "sha512" else hashlib.sha256
        if is_digest and kind != "referrers" and hashed(body).hexdigest() != expected:
            raise Unavailable(f"{self._subject}: the registry sent other content than {name[:19]}")
        return body

    async def download(self, digest: str, file: Path) -> None:
        """Like `read`, for a blob of any size."""
        self._file = file
        try:
            await self._request("GET", f"blobs/{digest}")
        finally:
            self._file = None
        with file.open("rb") as stream:
            if f"sha256:{(await asyncio.to_thread(hashlib.file_digest, stream, 'sha256')).hexdigest()}" != digest:
                raise Unavailable(f"{self._subject}: the registry sent other content than {digest[:19]}")

    async def _json(self, path: str) -> Any:
        """Reads a JSON document, from the cache if possible. `path` ends with a digest."""
        url = f"{self._path}/{path}"
        body = self._documents.get(url) or await self.read(path)
        try:
            document = json.loads(body)
        except (ValueError, RecursionError) as error:
            raise Unavailable(f"{self._subject}: the registry's response is not JSON: {error}") from error
        self._documents.add(url, body)
        return document

    # ------------------------------------------------------------------------------------------------------- requests

    async def _request(self, method: str, path: str) -> http.Response:
        """Sends a request to the registry. Logs in if the registry requires it. Raises SwarmErrors."""
        response = await self._send(method, path, self._authorization)
        if response.status == 401:
            response = await self._log_in(method, path, parse_challenges(response.all("WWW-Authenticate")))
        if response.status == 200:
            return response
        if response.status == 404:
            raise ImageNotFound(f"{self._subject} was not found; push it to that registry first, or check its name")
        if response.status in (401, 403):
            raise self._refused()
        if response.status == 429:
            raise rate_limited(self._subject, self._reference.registry)
        kind = Unsupported if response.status in (400, 405, 406, 415, 501) else Unavailable
        raise kind(f"{self._subject}: the registry answered with status {response.status}; try again later")

    async def _log_in(self, method: str, path: str, challenges: Sequence[Challenge]) -> http.Response:
        """Repeats a request with each authentication scheme that the registry offers. If none works, raises the first error."""
        problem: SwarmError | None = None
        for challenge in challenges:
            try:
                authorization = await self._authorization_for(challenge)
                response = await self._send(method, path, authorization)
                if response.status != 401:
                    self._authorization = authorization
                    return response
                raise self._refused()
            except SwarmError as error:
                problem = problem or error
        raise problem or self._refused()

    async def _send(self, method: str, path: str, authorization: str) -> http.Response:
        """Sends a request to the registry. The first one finds out whether an insecure registry speaks TLS."""
        if self._link.scheme != "http":
            try:
                response = await self._follow(method, f"https://{self._path}/{path}", authorization)
            except (http.NotTls, Unavailable) as error:
                if self._link.scheme or not self._insecure:
                    if isinstance(error, http.NotTls):
                        advice = "mark it as insecure in /etc/containers/registries.conf on all hosts"
                        raise Unavailable(f"{self._subject}: the registry does not speak TLS; {advice}") from None
                    raise
            else:
                self._link.scheme = "https"
                return response
        response = await self._follow(method, f"http://{self._path}/{path}", authorization)
        self._link.scheme = "http"
        return response

    async def _follow(self, method: str, url: str, authorization: str) -> http.Response:
        """Sends a request and follows redirects. Another server gets no authorization, and cannot ask for any."""
        elsewhere = False
        for _ in range(MAX_REDIRECTS + 1):
            headers = {"Accept": MANIFESTS, **({"Authorization": authorization} if authorization else {})}
            response = await self._fetch(method, url, headers, file=self._file)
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
            if not target.startswith("https://") and not (self._insecure and target.startswith("http://")):
                raise Unavailable(f"{self._subject}: the registry redirects to an address without TLS: {target}")
            if _server(target) != _server(url):
                authorization, elsewhere = "", True
            url = target
        raise Unavailable(f"{self._subject}: the registry redirects more than {MAX_REDIRECTS} times")

    async def _fetch(
        self, method: str, url: str, headers: dict[str, str], body: bytes | None = None, *, file: Path | None = None
    ) -> http.Response:
        """Sends one HTTP request. Raises `http.NotTls` and SwarmErrors."""
        try:
            unverified = self._is_insecure(url)
            tls = self._link.contexts.get(unverified) or await asyncio.to_thread(
                self._ssl_context, unverified=unverified
            )
            proxy = proxy_for(url, os.environ)
            return await http.fetch(
                method,
                url,
                headers,
                body,
                max_body=MAX_BODY,
                file=file,
                idle_timeout=DOWNLOAD_IDLE_TIMEOUT if file else self._idle_timeout,
                tls=tls,
                proxy=proxy,
                connections=self._link.connections,
            )
        except http.NotTls:
            raise
        except http.TooLarge:
            raise Unavailable(f"{self._subject}: the registry's response has more than {MAX_BODY >> 20} MiB") from None
        except (http.HttpError, OSError, ValueError) as error:  # ValueError: a malformed URL
            if isinstance(error, http.BadCertificate) and self._link.only_cluster:
                self._link.only_cluster, self._link.contexts = False, {}
                return await self._fetch(method, url, headers, body, file=file)
            if isinstance(error, http.UnknownAuthority):
                raise Unavailable(f"{self._subject}: {untrusted(self._reference.registry)}") from error
            raise Unavailable(f"{self._subject}: the registry cannot be reached: {error}") from error

    # ----------------------------------------------------------------------------------------------------------- TLS

    def _is_insecure(self, url: str) -> bool:
        """Whether a URL is on the host of an insecure registry, so that TLS is optional.

        The registry may use a token service on another host. That service gets the password and must use TLS.
        """
        try:
            host, registry = urllib.parse.urlsplit(url), urllib.parse.urlsplit(f"//{self._path}")
            same = host.hostname == registry.hostname
        except ValueError:  # an invalid URL; the request will fail
            return self._insecure
        return self._insecure and (
            same or (self._reference.is_loopback and Reference(host.netloc, "", "", "").is_loopback)
        )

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

    async def _authorization_for(self, challenge: Challenge) -> str:
        """Returns the Authorization header for a challenge. Raises PermissionDenied if there are no credentials for it."""
        if challenge.scheme == "bearer" and "realm" in challenge.parameters:
            return f"Bearer {await self._token(challenge.parameters)}"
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

    async def _token(self, parameters: dict[str, str]) -> str:
        """Asks the registry's token service, which gets the credentials."""
        realm = parameters["realm"]
        if not realm.startswith("https://") and not (self._is_insecure(realm) and realm.startswith("http://")):
            raise Unavailable(f"{self._subject}: the registry names a token service without TLS: {realm}")
        query = {"service": parameters.get("service", "")}
        query["scope"] = parameters.get("scope", f"repository:{self._reference.path}:pull")
        try:
            if self._login is not None and self._login.username == IDENTITY_TOKEN:
                query |= {"grant_type": "refresh_token", "refresh_token": self._login.password, "client_id": "swarmctl"}
                form = {"Content-Type": "application/x-www-form-urlencoded"}
                response = await self._fetch("POST", realm, form, urllib.parse.urlencode(query).encode())
            else:
                url = f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(query)}"
                response = await self._fetch("GET", url, {"Authorization": self._basic()} if self._basic() else {})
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
