"""Chooses the server for a question about an image, and limits how long it may take. `client` then asks that server.

For an image with several platforms, the digest is that of the list of manifests. So each node can pull the variant for its
own platform. `sources` says which servers to ask. Questions in quick succession share their connections (`links`).
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.basics.errors import FailedPrecondition, PermissionDenied, SwarmError, Unavailable
from swarm.identity.peers import TlsFiles
from swarm.specs.images.platforms import architecture_of
from swarm.specs.images.references import ImageReference
from swarm.v1.types_pb2 import LoginSpec, Platform

from agent.images.messages import ImageNotFound, Unsupported, login_error
from agent.images.registry.blobs import BlobFile
from agent.images.registry.client import DOWNLOAD_IDLE_TIMEOUT, Client, Documents
from agent.images.registry.links import Links
from agent.images.registry.manifests import SHA256, layer_digests, platforms_of, variants_of
from agent.images.registry.sources import PullSource
from agent.images.signatures.finding import Signature, find_signatures

MAX_CONCURRENT = 8  # requests; each may hold a body and the host's CAs in memory

type FindLogin = Callable[[ImageReference], Awaitable[LoginSpec | None]]


@dataclass(frozen=True)
class Timeouts:
    """How many seconds each kind of request to a registry may take."""

    idle: float = 10.0  # for each read from the connection
    pull: float = 30.0  # the same in a pull, which waits for a slow mirror because it may be the only way
    digest: float = 60.0
    login: float = 20.0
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
    """Asks registries and their mirrors."""

    def __init__(self, timeouts: Timeouts | None = None) -> None:
        self._timeouts = timeouts or Timeouts()
        self._slots = asyncio.Semaphore(MAX_CONCURRENT)
        self._documents = Documents()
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
            login = await find_login(source.reference)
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

    @contextlib.asynccontextmanager
    async def pulling(
        self, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None
    ) -> AsyncIterator[tuple[Client, bytes]]:
        """Yields a client for the first source that has the image, and the image's index or manifest."""
        *mirrors, registry = sources
        async with contextlib.AsyncExitStack() as clients:

            async def ask(source: PullSource) -> tuple[Client, bytes]:
                login = await find_login(source.reference)
                client = await clients.enter_async_context(self._client(source, login, tls, self._timeouts.pull))
                return client, await client.manifest()

            yield await _first_answer(ask, mirrors) or await ask(registry)

    async def check_login(self, source: PullSource, login: LoginSpec, tls: TlsFiles | None) -> None:
        """Raises PermissionDenied if the registry refuses the login, and FailedPrecondition if it does not tell."""
        try:
            async with self._client(source, login, tls) as client, self._within(self._timeouts.login, source):
                await client.check_login()
        except SwarmError as error:
            raise login_error(source.reference, error) from error

    async def tag(
        self, source: PullSource, login: LoginSpec | None, tls: TlsFiles | None, digests: Sequence[str]
    ) -> bytes | None:
        """Points the source's tag at the first of these manifests that its repository has, and returns that one.

        This needs the right to push, even if the tag points there already. Returns None if the registry shows none."""
        async with self._client(source, login, tls) as client, self._within(self._timeouts.digest, source):
            manifest = await _first_answer(lambda digest: client.read(f"manifests/{digest}"), digests)
            if manifest is not None:
                with contextlib.suppress(Unsupported, ImageNotFound):  # how registries say that a blob is missing
                    await client.put_manifest(manifest)
                    return manifest
            return None

    def pushing(
        self, source: PullSource, login: LoginSpec | None, tls: TlsFiles | None
    ) -> contextlib.AbstractAsyncContextManager[Client]:
        """A client that waits while the registry stores a large blob."""
        return self._client(source, login, tls, DOWNLOAD_IDLE_TIMEOUT)

    async def download_plugin(
        self, directory: Path, sources: Sequence[PullSource], find_login: FindLogin, tls: TlsFiles | None = None
    ) -> list[Path]:
        """Writes the layers of a plugin into `directory`, and returns their files. The sources name it by its digest."""
        wanted, architecture = sources[-1].reference, architecture_of(os.uname().machine)
        async with self.opened(sources, find_login, tls) as (client, _):
            manifest, _ = await client.documents(wanted.digest)
            for own, platform in variants_of(wanted.digest, manifest, None):
                if platform.get("architecture") == architecture and SHA256.fullmatch(own):
                    manifest, _ = await client.documents(own)
            layers = layer_digests(manifest)
            if not layers or not all(map(SHA256.fullmatch, layers)):
                raise FailedPrecondition(f"image {wanted} is not a plugin for {architecture}")
            for layer in dict.fromkeys(layers):
                await client.download(BlobFile(layer, directory / layer))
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

        async def ask(source: PullSource, timeout: float = self._timeouts.mirror) -> tuple[Client, str]:
            login = await find_login(source.reference)
            client = await clients.enter_async_context(self._client(source, login, tls))
            async with self._within(timeout, source):
                return client, await client.digest()

        *mirrors, registry = sources
        return await _first_answer(ask, mirrors) or await ask(registry, self._timeouts.digest)

    @contextlib.asynccontextmanager
    async def _client(
        self, source: PullSource, login: LoginSpec | None, tls: TlsFiles | None, idle_timeout: float = 0.0
    ) -> AsyncIterator[Client]:
        async with self._links.to(source, tls) as link:
            yield Client(source, login, tls, idle_timeout or self._timeouts.idle, self._documents, link=link)

    @contextlib.asynccontextmanager
    async def _within(self, timeout: float, source: PullSource) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(timeout), self._slots:
                yield
        except TimeoutError:
            raise Unavailable(f"image {source.reference}: the registry did not answer within {timeout:g} s") from None


async def _first_answer[Q, A](ask: Callable[[Q], Awaitable[A]], candidates: Sequence[Q]) -> A | None:
    """Tries one after the other. Returns None if each raises a SwarmError."""
    for candidate in candidates:
        with contextlib.suppress(SwarmError):
            return await ask(candidate)
    return None
