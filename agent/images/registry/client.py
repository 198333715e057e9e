"""Asks registries for the digest and the platforms of an image, through their HTTP API (OCI distribution, version 2).

For an image with several platforms, the digest is that of the list of manifests. So each node can pull the variant for its
own platform. `sources` says which servers to ask, so that mirrors are used as for pulls.

A HEAD request gives the digest. Unlike a GET of the manifest, Docker Hub does not count it as a pull. The platforms of a
digest never change, so they are read once.

The requests run in threads, because the standard library's HTTP client blocks. The threads import urllib and ssl at the
first use.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import json
import os
import re
import threading
import urllib.parse
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, TypeVar

from swarm.errors import FailedPrecondition, InternalError, NotFound, PermissionDenied, SwarmError, Unavailable
from swarm.host.docker_logins import IDENTITY_TOKEN
from swarm.identity.peers import TlsFiles
from swarm.v1.types_pb2 import LoginSpec, Platform

from agent.images.messages import untrusted
from agent.images.reference import PUBLIC_HOST, PUBLIC_REGISTRY, Reference
from agent.images.registry.challenges import Challenge, parse_challenges
from agent.images.registry.manifests import MANIFESTS, platforms_of
from agent.images.registry.proxies import goes_directly
from agent.images.registry.sources import Source, certificates_of

if TYPE_CHECKING:
    import ssl
    from email.message import Message

TIMEOUT = 10.0  # seconds for each read from the connection
DEADLINE = 60.0  # seconds for the digest
MIRROR_DEADLINE = 2.0  # seconds; then the next server is asked
PLATFORMS_DEADLINE = 2.5  # seconds; then the image is used without
MAX_BODY = 4 << 20  # bytes; registries have the same limit for manifests
MAX_REDIRECTS = 5
MAX_KNOWN = 1000  # images of which the platforms are remembered
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
# OpenSSL's error codes, in different versions, for a server that does not speak TLS
_PLAIN_TEXT = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_UNKNOWN_CA = (18, 19, 20, 21)  # OpenSSL's codes for a certificate that no known CA has signed

T = TypeVar("T")
FindLogin = Callable[[str], Awaitable[LoginSpec | None]]  # takes a registry as in image names


class _Threads:
    """Threads for registry requests only, because a very slow registry can block a thread for hours.

    They are daemon threads, so that the process does not wait for them when it exits. `ThreadPoolExecutor` would wait.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._started = 0
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = SimpleQueue()

    async def run(self, job: Callable[[], T]) -> T:
        future: Future[T] = Future()
        self._jobs.put((future, job))
        if self._started < self._limit:
            threading.Thread(target=self._work, name=f"registry-{self._started}", daemon=True).start()
            self._started += 1
        return await asyncio.wrap_future(future)

    def _work(self) -> None:
        while True:
            future, job = self._jobs.get()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(job())
                except BaseException as error:  # noqa: BLE001 – raised where it is waited for
                    future.set_exception(error)


_threads = _Threads(4)


@dataclass(frozen=True)
class Found:
    digest: str  # sha256:…
    platforms: Sequence[Platform]  # empty if they are unknown


class Registries:
    """Looks up images. Remembers platforms."""

    def __init__(self) -> None:
        self._platforms: dict[str, Sequence[Platform]] = {}  # by digest

    async def look_up(self, sources: Sequence[Source], find_login: FindLogin, tls: TlsFiles | None = None) -> Found:
        """Asks one source after the other until one has the image. If none has it, raises the last one's error.

        `tls` is the node's certificate, for a registry that uses the cluster's CA. Raises NotFound, PermissionDenied,
        Unavailable and other SwarmErrors.
        """
        *mirrors, registry = sources
        for mirror in mirrors:
            with contextlib.suppress(SwarmError):
                return await self._ask(mirror, find_login, tls, MIRROR_DEADLINE)
        return await self._ask(registry, find_login, tls, DEADLINE)

    async def _ask(self, source: Source, find_login: FindLogin, tls: TlsFiles | None, deadline: float) -> Found:
        client = _Client(source, await find_login(source.reference.registry), tls)
        try:
            async with asyncio.timeout(deadline):
                digest = await _threads.run(client.digest)
        except TimeoutError:
            raise Unavailable(f"image {source.reference}: the registry did not answer within {deadline:g} s") from None
        if digest not in self._platforms:
            with contextlib.suppress(SwarmError, TimeoutError):
                async with asyncio.timeout(PLATFORMS_DEADLINE):
                    known = await _threads.run(partial(client.platforms, digest))
                while len(self._platforms) >= MAX_KNOWN:
                    del self._platforms[next(iter(self._platforms))]
                self._platforms[digest] = known
        return Found(digest, self._platforms.get(digest, ()))


@dataclass(frozen=True)
class Answer:
    status: int
    headers: Message
    body: bytes


class _Client:
    """Asks one registry about one image. Only the registry itself and its token service get the login."""

    def __init__(self, source: Source, login: LoginSpec | None, tls: TlsFiles | None) -> None:
        self._reference = source.reference
        self._subject = f"image {source.reference}"
        self._login = login
        self._tls = tls
        host = PUBLIC_HOST if self._reference.registry == PUBLIC_REGISTRY else self._reference.registry
        self._path = f"{host}/v2/{self._reference.path}"
        self._scheme = ""  # unknown before the first answer
        self._authorization = ""  # what the registry accepted
        self._contexts: dict[bool, ssl.SSLContext] = {}  # key: whether the server's certificate is accepted unchecked
        # Trust only the cluster's CA until the registry shows another certificate, unless the host has some for it.
        self._only_cluster = tls is not None and certificates_of(self._reference.registry) is None
        # A registry on this host may work without TLS.
        self._insecure = source.insecure or (tls is None and self._reference.is_loopback)

    def digest(self) -> str:
        wanted = self._reference.digest or self._reference.tag
        found = self._ask("HEAD", f"manifests/{wanted}").headers.get("Docker-Content-Digest", "")
        if not _DIGEST.fullmatch(found):
            found = f"sha256:{hashlib.sha256(self._ask('GET', f'manifests/{wanted}').body).hexdigest()}"
        return found

    def platforms(self, digest: str) -> Sequence[Platform]:
        return platforms_of(self._json(f"manifests/{digest}"), lambda config: self._json(f"blobs/{config}"))

    def _json(self, path: str) -> Any:
        try:
            return json.loads(self._ask("GET", path).body)
        except (ValueError, RecursionError) as error:
            raise Unavailable(f"{self._subject}: the registry's answer is no JSON: {error}") from error

    # ------------------------------------------------------------------------------------------------------- requests

    def _ask(self, method: str, path: str) -> Answer:
        """Sends a request to the registry. Logs in if the registry requires it. Raises SwarmErrors."""
        answer = self._send(method, path, self._authorization)
        if answer.status == 401:
            answer = self._log_in(method, path, parse_challenges(answer.headers.get_all("WWW-Authenticate", [])))
        if answer.status == 200:
            return answer
        if answer.status == 404:
            raise NotFound(f"{self._subject} was not found; push it to that registry first, or check its name")
        if answer.status in (401, 403):
            raise self._refused()
        raise Unavailable(f"{self._subject}: the registry answered with status {answer.status}; try again later")

    def _log_in(self, method: str, path: str, challenges: Sequence[Challenge]) -> Answer:
        """Repeats a request with each kind of login that the registry offers. If none works, raises the first error."""
        problem: SwarmError | None = None
        for challenge in challenges:
            try:
                authorization = self._answer_to(challenge)
                answer = self._send(method, path, authorization)
                if answer.status != 401:
                    self._authorization = authorization
                    return answer
                raise self._refused()
            except SwarmError as error:
                problem = problem or error
        raise problem or self._refused()

    def _send(self, method: str, path: str, authorization: str) -> Answer:
        """Sends a request to the registry. The first one finds out whether an insecure registry speaks TLS."""
        if self._scheme != "http":
            try:
                answer = self._follow(method, f"https://{self._path}/{path}", authorization)
            except (_Unencrypted, Unavailable) as error:
                if self._scheme or not self._insecure:
                    if isinstance(error, _Unencrypted):
                        raise Unavailable(f"{self._subject}: the registry does not speak TLS") from None
                    raise
            else:
                self._scheme = "https"
                return answer
        answer = self._follow(method, f"http://{self._path}/{path}", authorization)
        self._scheme = "http"
        return answer

    def _follow(self, method: str, url: str, authorization: str) -> Answer:
        """Sends a request and follows redirects. Another server gets no authorization, and cannot ask for any."""
        elsewhere = False
        for _ in range(MAX_REDIRECTS + 1):
            headers = {"Accept": MANIFESTS, **({"Authorization": authorization} if authorization else {})}
            answer = self._fetch(method, url, headers)
            if answer.status == 401 and elsewhere:
                raise PermissionDenied(
                    f"{self._subject}: {_server(url)[1]}, where the registry redirects to, refused access"
                )
            if answer.status not in (301, 302, 303, 307, 308):
                return answer
            target = urllib.parse.urljoin(url, answer.headers.get("Location", ""))
            if not target.startswith("https://") and not (self._insecure and target.startswith("http://")):
                raise Unavailable(f"{self._subject}: the registry redirects to an address without TLS: {target}")
            if _server(target) != _server(url):
                authorization, elsewhere = "", True
            url = target
        raise Unavailable(f"{self._subject}: the registry redirects more than {MAX_REDIRECTS} times")

    def _fetch(self, method: str, url: str, headers: dict[str, str], body: bytes | None = None) -> Answer:
        import http.client
        import ssl
        import urllib.error
        import urllib.request

        class NoRedirects(urllib.request.HTTPRedirectHandler):
            def redirect_request(self, *_: Any) -> None:
                """Leaves redirects to `_follow`."""

        try:
            tls = urllib.request.HTTPSHandler(context=self._ssl_context(trusting=self._trusts(url)))
            request = urllib.request.Request(url, body, headers, method=method)
            directly = goes_directly(urllib.parse.urlsplit(url).hostname or "", os.environ)
            proxies = urllib.request.ProxyHandler({} if directly else None)
            with urllib.request.build_opener(tls, proxies, NoRedirects).open(request, timeout=TIMEOUT) as answer:
                content = answer.read(MAX_BODY + 1)
                if len(content) > MAX_BODY:
                    raise Unavailable(f"{self._subject}: the registry's answer has more than {MAX_BODY >> 20} MiB")
                return Answer(answer.status, answer.headers, content)
        except urllib.error.HTTPError as error:
            with error:
                return Answer(error.code, error.headers, b"")
        except (OSError, http.client.HTTPException, ValueError, OverflowError) as error:  # or a malformed URL
            reason = error.reason if isinstance(error, urllib.error.URLError) else error
            if isinstance(reason, ssl.SSLCertVerificationError) and self._only_cluster:
                self._only_cluster, self._contexts = False, {}
                return self._fetch(method, url, headers, body)
            if isinstance(reason, ssl.SSLError) and reason.reason in _PLAIN_TEXT:
                raise _Unencrypted from error
            if isinstance(reason, ssl.SSLCertVerificationError) and reason.verify_code in _UNKNOWN_CA:
                raise Unavailable(f"{self._subject}: {untrusted(self._reference.registry)}") from error
            raise Unavailable(f"{self._subject}: the registry cannot be reached: {reason}") from error

    # ----------------------------------------------------------------------------------------------------------- TLS

    def _trusts(self, url: str) -> bool:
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

    def _ssl_context(self, *, trusting: bool) -> ssl.SSLContext:
        """Returns the TLS settings. With `trusting`, any server certificate is accepted.

        For the default registry, only the cluster's CA is loaded at first. Loading the host's CAs takes 5 MB and 20 ms
        per query.
        """
        import ssl

        from swarm.host.tls import client_context

        context = self._contexts.get(trusting)
        if context is None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if trusting or self._only_cluster else client_context()
            if trusting:
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
            if self._tls is not None:
                try:
                    context.load_verify_locations(self._tls.ca)
                    context.load_cert_chain(self._tls.certificate, self._tls.key)
                except (OSError, ssl.SSLError) as error:
                    raise InternalError(f"the node's certificate cannot be used for the registry: {error}") from error
            if not self._only_cluster and (directory := certificates_of(self._reference.registry)) is not None:
                _load_certificates(context, directory)
            self._contexts[trusting] = context
        return context

    # --------------------------------------------------------------------------------------------------------- logins

    def _answer_to(self, challenge: Challenge) -> str:
        """Returns the Authorization header for a challenge. Raises PermissionDenied if there is no login for it."""
        if challenge.scheme == "bearer" and "realm" in challenge.parameters:
            return f"Bearer {self._token(challenge.parameters)}"
        if challenge.scheme == "basic" and self._basic():
            return self._basic()
        raise self._refused()

    def _refused(self) -> SwarmError:
        return PermissionDenied(
            f"{self._subject}: the registry refused access; log in with `swarmctl login {self._reference.registry}`, or "
            "check the image's name"
        )

    def _basic(self) -> str:
        if self._login is None or self._login.username == IDENTITY_TOKEN:
            return ""
        return "Basic " + base64.b64encode(f"{self._login.username}:{self._login.password}".encode()).decode()

    def _token(self, parameters: dict[str, str]) -> str:
        """Asks the registry's token service, which gets the login."""
        realm = parameters["realm"]
        if not realm.startswith("https://") and not (self._trusts(realm) and realm.startswith("http://")):
            raise Unavailable(f"{self._subject}: the registry names a token service without TLS: {realm}")
        query = {"service": parameters.get("service", "")}
        query["scope"] = parameters.get("scope", f"repository:{self._reference.path}:pull")
        try:
            if self._login is not None and self._login.username == IDENTITY_TOKEN:
                query |= {"grant_type": "refresh_token", "refresh_token": self._login.password, "client_id": "swarmctl"}
                answer = self._fetch("POST", realm, {}, urllib.parse.urlencode(query).encode())
            else:
                url = f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(query)}"
                answer = self._fetch("GET", url, {"Authorization": self._basic()} if self._basic() else {})
        except _Unencrypted:
            raise Unavailable(f"{self._subject}: the registry's token service does not speak TLS: {realm}") from None
        if answer.status in (401, 403):
            raise self._refused()
        with contextlib.suppress(ValueError, AttributeError, RecursionError):  # the response is untrusted
            fields = json.loads(answer.body)
            token = fields.get("token") or fields.get("access_token")
            if isinstance(token, str) and token.isascii() and token.isprintable():
                return token
        raise Unavailable(f"{self._subject}: the registry's token service gave no token (status {answer.status})")


class _Unencrypted(Exception):
    """The server does not speak TLS."""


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
